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

select json_build_object(
    'of_dump', array(select json_build_object('name', name, 'error', error) from settings order by name),
    'kept', array(
        select split_part(setting, '=', 1)
        from pg_db_role_setting join pg_database on pg_database.oid = setdatabase, unnest(setconfig) setting
        where datname = 'app_import' and setrole = 0
        except select name from settings where error is null
        order by 1
    )
);
