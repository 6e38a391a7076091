-- Gives the app what an ordinary role has. It runs in the database postgres, and may run again.
--
-- The app logs in as app_a or app_b and then acts as app, so PostgreSQL does not take its sessions for its own. Neither of
-- these two grants lets it signal a superuser, and Holdfast's own sessions publish no statements.
grant pg_read_all_stats, pg_signal_backend to app;

-- The app can create nothing there, and Holdfast's sessions look only at pg_catalog.
grant connect on database postgres to app;

-- The role of `holdfast db shell`. The login roles would inherit the reserved connections from app, so it is a role of its own.
-- It has expired, so no password opens it to the network.
select 'create role app_shell login in role app, pg_use_reserved_connections valid until ''-infinity'''
where to_regrole('app_shell') is null \gexec
