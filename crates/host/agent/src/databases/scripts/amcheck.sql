-- Checks each table and each B-tree index of a copy that is discarded afterwards. It prints one line for each check that
-- fails, and findings.rs decides what they mean. pg_amcheck ends alike for damage and for a function that cannot run.
--
-- The extension may be in a schema of the app, beside the app's own functions.
drop extension if exists amcheck cascade;
create extension amcheck schema pg_catalog;

create function pg_temp.finding(step text, state text, relation regclass, message text) returns text
return format('%s %s %s', step, state,
    regexp_replace(format('%s in the database %s: %s', relation, current_database(), left(message, 300)), '[[:cntrl:]]', ' ', 'g'));

create function pg_temp.check_table(relation regclass) returns setof text language plpgsql as $$
begin
    return query select pg_temp.finding('table', 'XX001', relation, format('block %s: %s', blkno, msg))
    from verify_heapam(relation, on_error_stop => true, check_toast => true) limit 1;
exception when others then
    return next pg_temp.finding('table', sqlstate, relation, sqlerrm);
end
$$;

-- The first check runs none of the index's expressions. The second looks for each row in the index, and runs the expressions
-- as the owner of the table.
create function pg_temp.check_index(relation regclass, has_expressions boolean) returns setof text language plpgsql as $$
declare
    step text := 'index';
begin
    if has_expressions then
        perform bt_index_check(relation, heapallindexed => false);
        step := 'expression';
    end if;
    perform bt_index_check(relation, heapallindexed => true);
exception when others then
    return next pg_temp.finding(step, sqlstate, relation, sqlerrm);
end
$$;

select format('select * from pg_temp.check_table(%s)', oid) from pg_class
where relpersistence <> 't' and (relkind = 'S' or relkind in ('r', 'm', 't') and relam = (select oid from pg_am where amname = 'heap'))
\gexec

select format('select * from pg_temp.check_index(%s, %L)', indexrelid, indexprs is not null or indpred is not null)
from pg_index join pg_class on pg_class.oid = indexrelid
where relkind = 'i' and relpersistence <> 't' and indisready and indisvalid and indislive
    and relam = (select oid from pg_am where amname = 'btree')
\gexec
