-- What the throw-away server holds after the load, as JSON. The view own_names has the names of the dump's database.
with settings as (
    select setrole, setconfig from pg_db_role_setting left join pg_database on pg_database.oid = setdatabase
    where datname::text in (table own_names) or setdatabase = 0
)
select json_build_object(
    'schemas', array(select nspname from pg_namespace),
    'tables', array(
        select json_build_object('schema', schema, 'name', name, 'rows', pg_temp.rows_of(oid, ''))
        from app_tables order by schema, name
    ),
    -- An extension is created after those that it requires.
    'extensions', array(
        select json_build_object('name', extname, 'schema', nspname, 'schema_oid', extnamespace::bigint, 'tables', array(
            select json_build_object(
                'schema', (select nspname from pg_namespace where oid = relnamespace),
                'name', relname,
                'rows', case relkind when 'r' then pg_temp.rows_of(relation, condition) else 0 end
            )
            from unnest(extconfig, extcondition) as config(relation, condition) join pg_class on pg_class.oid = relation
        ))
        from pg_extension join pg_namespace on pg_namespace.oid = extnamespace
        where extname <> 'plpgsql' order by pg_extension.oid
    ),
    'policy_roles', array(
        select json_build_object('schema', schemaname, 'role', role)
        from pg_policies, unnest(roles) role where role <> 'public' group by schemaname, role
    ),
    'settings', array(select unnest(setconfig) from settings where setrole = 0),
    'roles_with_settings', array(select distinct pg_get_userbyid(setrole) from settings where setrole <> 0)
);
