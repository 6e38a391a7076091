-- Counts the unlogged tables that may have rows, and the unlogged sequences, in all databases. Each has a file from which it
-- is reset. That of a table is empty. That of a sequence is one page, which ends with the magic number 0x1717. Whether a
-- sequence was used may be known only in memory.
select count(*)
from pg_database, concat('base/', oid, '/') directory, pg_ls_dir(directory, true, false) file
where case when file like '%\_init' then
    case (pg_stat_file(directory || file, true)).size
        when 0 then (pg_stat_file(directory || left(file, -5), true)).size > 0
        when 8192 then pg_read_binary_file(directory || file, 8184, 4, true) = '\x17170000'::bytea
    end
end
