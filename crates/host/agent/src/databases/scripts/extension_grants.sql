-- Lets the app use the extensions that are closed to it at first. pg_cron lets a role that is no superuser see, change and run
-- only its own jobs.
select 'grant usage on schema cron to app' from pg_extension where extname = 'pg_cron' \gexec

select format('grant execute on function %s to app', pg_proc.oid::regprocedure)
from pg_proc
join pg_depend on classid = 'pg_proc'::regclass and objid = pg_proc.oid and deptype = 'e'
join pg_extension on pg_extension.oid = refobjid
where extname = 'pg_cron' and proname in ('alter_job', 'schedule_in_database') \gexec
