-- Counts the rows of one table, without those of its children. The condition is empty, or begins with WHERE.
create function pg_temp.rows_of(relation regclass, condition text) returns bigint language plpgsql as $$
declare
    rows bigint;
begin
    execute format('select count(*) from only %s %s', relation, condition) into rows;
    return rows;
end $$;

-- The tables that hold rows and belong neither to PostgreSQL nor to an extension.
create temporary view app_tables as
select pg_class.oid, nspname as schema, relname as name
from pg_class join pg_namespace on pg_namespace.oid = relnamespace
where relkind = 'r' and nspname !~ '^pg_' and nspname <> 'information_schema' and not exists (
    select from pg_depend where classid = 'pg_class'::regclass and objid = pg_class.oid and deptype = 'e'
);
