-- An earlier dump may have changed the role that restored it.
alter role app_import reset all;

-- The app goes on running, and may have taken all other connections.
grant pg_use_reserved_connections to app_import;

-- The app must not get in, and plant something, before the superuser has created the extensions.
create database app_import owner app_import template template0 connection limit 0;
revoke connect on database app_import from public;
alter database app_import connection limit -1;

-- The settings of the app's database are kept, unless the dump has others.
insert into pg_db_role_setting
select new.oid, setrole, setconfig from pg_db_role_setting, pg_database old, pg_database new
where setdatabase = old.oid and old.datname = 'app' and new.datname = 'app_import';
