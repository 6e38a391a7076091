-- Counts the unlogged tables that may have rows, in all databases. Only a table has an empty file from which it is reset.
select count(*)
from pg_database, concat('base/', oid, '/') directory, pg_ls_dir(directory, true, false) file
where file like '%\_init'
    and (pg_stat_file(directory || file, true)).size = 0
    and (pg_stat_file(directory || left(file, -5), true)).size > 0
