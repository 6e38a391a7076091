drop database if exists app_before_import with (force);

-- The app may have dropped its database, or have been interrupted while it did.
select 'drop database app' from pg_database where datname = 'app' and datconnlimit = -2 \gexec
select 'create database app owner app' where not exists (select from pg_database where datname = 'app') \gexec

-- A rename keeps new sessions out, and waits up to 5 seconds for the open ones.
set application_name = holdfast_exchange;
begin;
alter database app rename to app_before_import;
alter database app_import rename to app;
commit;
