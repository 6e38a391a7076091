-- The agent needs a moment to copy a new setting of the role app to the login roles (copy_role_settings.sql). This trigger gives
-- it to the sessions that begin meanwhile. It cannot replace the copies, because RESET ALL forgets what a trigger has set.
begin;

-- The settings that this session has from an outdated copy, or lacks. Only a superuser can read the server's own values.
create or replace function pg_catalog.holdfast_changed_settings() returns table (name text, value text)
language plpgsql stable security definer set search_path = pg_catalog, pg_temp as $$
#variable_conflict use_column
declare
    app oid := to_regrole('app');
    login oid := to_regrole(quote_ident(session_user));
begin
    -- Each login pays for this test, so it is kept simple.
    if array(select setdatabase::text || array_append(setconfig, 'role=app')::text from pg_db_role_setting where setrole = app)
        = array(select setdatabase::text || setconfig::text from pg_db_role_setting where setrole = login and setconfig <> '{role=app}')
    then
        return;
    end if;

    return query
    with entries as (
        select distinct on (setrole, name) setrole, lower(split_part(entry, '=', 1)) as name,
            substr(entry, strpos(entry, '=') + 1) as value, place < array_position(setconfig, 'role=app') as is_copy
        from pg_db_role_setting, unnest(setconfig) with ordinality as list (entry, place)
        where setdatabase in (0, (select oid from pg_database where datname = current_database())) and not entry ^@ 'role='
        order by setrole, name, setdatabase desc
    )
    select name, coalesce(
        wanted.value,
        (select general.value from entries general where general.setrole = 0 and general.name = loaded.name),
        (select setting from pg_file_settings file where applied and lower(file.name) = loaded.name),
        (select boot_val from pg_settings known where lower(known.name) = loaded.name),
        ''
    )
    from (select * from entries where setrole = app) wanted full join (select * from entries where setrole = login) loaded using (name)
    where wanted.value is distinct from loaded.value and (loaded.name is null or loaded.is_copy);
end
$$;

-- This runs with a search_path that the app can choose. So each name and operator has its schema.
create or replace function pg_catalog.holdfast_apply_settings() returns void language plpgsql as $$
declare
    changed pg_catalog.record;
begin
    for changed in select * from pg_catalog.holdfast_changed_settings() loop
        begin
            -- What the client asks for when it connects goes before the settings of its role.
            perform pg_catalog.set_config(changed.name, changed.value, false) where not exists (
                select from pg_catalog.pg_settings
                where pg_catalog.lower(name) operator(pg_catalog.=) changed.name and source operator(pg_catalog.=) 'client'
            );
        exception when others then
            -- Some settings need a superuser, or cannot change in a transaction. They arrive with the copy.
            null;
        end;
    end loop;
exception when others then
    raise warning 'the newest settings of the role app were not applied: %', sqlerrm;
end
$$;

-- This runs for every role, also for superusers, with that search_path. So it declares nothing, and only tests the role.
create or replace function pg_catalog.holdfast_login() returns event_trigger language plpgsql as $$
begin
    if session_user operator(pg_catalog.=) any ('{app_a,app_b,app_shell}'::pg_catalog.name[]) then
        perform pg_catalog.holdfast_apply_settings();
    end if;
end
$$;

-- As a member of a built-in extension, the trigger stays out of dumps. Only a superuser could load it.
select 'create event trigger holdfast_login on login execute function pg_catalog.holdfast_login()',
    'alter extension plpgsql add event trigger holdfast_login'
where not exists (select from pg_event_trigger where evtname = 'holdfast_login') \gexec

commit;
