-- Runs REINDEX or ANALYZE on a relation. PostgreSQL runs them with an empty search_path, in which many functions of indexes
-- fail. Those functions then get the app's search_path for a second attempt. They run as the owner of the table, so the tables of
-- a superuser get no second attempt.
create procedure pg_temp.maintain(command text, relation regclass) language plpgsql as $$
declare
    path text;
    functions oid[];
begin
    execute format('%s %s', command, relation);
exception when syntax_error_or_access_rule_violation or invalid_schema_name then
    functions := array(
        select distinct pg_proc.oid
        from pg_index
        join pg_class on pg_class.oid = indrelid
        join pg_roles on pg_roles.oid = relowner
        join pg_depend on classid = 'pg_class'::regclass and objid = indexrelid and refclassid = 'pg_proc'::regclass
        join pg_proc on pg_proc.oid = refobjid
        where relation in (indexrelid, indrelid) and not rolsuper
            and not exists (select from unnest(proconfig) entry where entry ^@ 'search_path=')
    );

    select entry into path from pg_db_role_setting, unnest(setconfig) entry
    where entry ^@ 'search_path=' and setrole in (0, to_regrole('app'))
        and setdatabase in (0, (select oid from pg_database where datname = current_database()))
    order by setrole desc, setdatabase desc;
    path := coalesce(path, 'search_path="$user", public');

    update pg_proc set proconfig = proconfig || path where oid = any (functions);
    execute format('%s %s', command, relation);
    update pg_proc set proconfig = nullif(array_remove(proconfig, path), '{}') where oid = any (functions);
end
$$;
