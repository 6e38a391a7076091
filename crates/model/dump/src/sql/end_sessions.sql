-- Ends the sessions that a rename waits for. Sessions of the new database are safe once it has the name app.
do $$
declare
    deadline timestamptz := clock_timestamp() + interval '10 seconds';
begin
    while clock_timestamp() < deadline and exists (select from pg_database where datname = 'app_import') loop
        perform pg_stat_clear_snapshot();
        perform pg_terminate_backend(pid) from pg_stat_activity
        where datname in ('app', 'app_import')
            and exists (select from pg_database where datname = 'app_import')
            and exists (select from pg_stat_activity where application_name = 'holdfast_exchange' and usename = 'postgres');
        perform pg_sleep(0.02);
    end loop;
end $$;
