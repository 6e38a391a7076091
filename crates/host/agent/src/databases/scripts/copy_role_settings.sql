-- Copies the settings of the role app to the roles that log in and then act as app. PostgreSQL applies only those of the role
-- that logs in. It writes nothing while all agree.
--
-- A login role's list has the copies, and then role=app. What follows that was set on the login role itself, and moves to app.
do $$
declare
    app oid := to_regrole('app');
    logins oid[] := array(select oid from pg_roles where rolname in ('app_a', 'app_b', 'app_shell'));
    own record;
    wanted record;
begin
    -- An open transaction of the app may hold one of these rows, and must not hold up the archive.
    perform set_config('lock_timeout', '100ms', true);

    for own in
        select setdatabase, entry, split_part(entry, '=', 1) || '=' as prefix
        from pg_db_role_setting join pg_roles on pg_roles.oid = setrole, unnest(setconfig) with ordinality as list (entry, place)
        where setrole = any (logins) and place > coalesce(array_position(setconfig, 'role=app'), 0) and not entry ^@ 'role='
        order by rolcanlogin
    loop
        update pg_db_role_setting
        set setconfig = array(select entry from unnest(setconfig) entry where not entry ^@ own.prefix) || own.entry
        where setrole = app and setdatabase = own.setdatabase;
        if not found then
            insert into pg_db_role_setting values (own.setdatabase, app, array[own.entry]);
        end if;
    end loop;

    delete from pg_db_role_setting
    where setrole = any (logins) and setdatabase <> 0
        and setdatabase not in (select setdatabase from pg_db_role_setting where setrole = app);

    for wanted in
        select login, scope.setdatabase, array(
            select entry from pg_db_role_setting source, unnest(source.setconfig) entry
            where source.setrole = app and source.setdatabase = scope.setdatabase and not entry ^@ 'role='
        ) || 'role=app'::text as setconfig
        from unnest(logins) login, (select setdatabase from pg_db_role_setting where setrole = app union select 0) scope
        except select setrole, setdatabase, setconfig from pg_db_role_setting
    loop
        delete from pg_db_role_setting where setrole = wanted.login and setdatabase = wanted.setdatabase;
        insert into pg_db_role_setting values (wanted.setdatabase, wanted.login, wanted.setconfig);
    end loop;
exception when lock_not_available or unique_violation or serialization_failure or deadlock_detected then
    -- The agent runs this again in a moment.
    null;
end
$$
