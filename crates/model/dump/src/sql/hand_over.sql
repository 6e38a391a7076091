-- These statements change catalogs only. They evaluate no expression, and fire no trigger.
set event_triggers = off;

-- The last session of the restore may still be removing its temporary tables.
select count(pg_terminate_backend(pid, 5000)) from pg_stat_activity where usename = 'app_import';
reassign owned by app_import to app;

-- This takes back the right to fill the tables of extensions.
drop owned by app_import;

alter database app_import is_template false connection limit -1;
grant connect, temporary on database app_import to public;
