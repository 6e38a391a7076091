analyze;

do $$
declare
    setting record;
begin
    for setting in select name, value from settings loop
        begin
            -- ALTER DATABASE would take the whole list for one element.
            if setting.name in ('search_path', 'temp_tablespaces', 'local_preload_libraries') then
                perform set_config(setting.name, setting.value, true);
                execute format('alter database app_import set %I from current', setting.name);
                reset search_path;
            else
                execute format('alter database app_import set %I = %L', setting.name, setting.value);
            end if;
        exception when others then
            update settings set error = sqlerrm where name = setting.name;
        end;
    end loop;
end $$;

-- A forced policy would hide rows even from the owner of its table. The rollback forces it again.
begin;
select format('alter table %s no force row level security', oid::regclass) from pg_class where relforcerowsecurity \gexec
select json_build_object(
    'tables', array(
        select json_build_object('schema', schema, 'name', name, 'rows', pg_temp.rows_of(oid, ''))
        from app_tables order by schema, name
    ),
    'settings', array(select json_build_object('name', name, 'error', error) from settings order by name)
);
rollback;
