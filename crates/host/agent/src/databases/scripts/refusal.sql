-- Why PostgreSQL would refuse a new client of the app now: a cause, the open connections and their limit. There is no row if it
-- would admit one. `Client::refusal` names the causes. The rules are those of InitPostgres, in the order in which they matter.
with sessions as materialized (
    select pid, datid, usesysid, client_addr from pg_stat_get_activity(null) where backend_type = 'client backend'
), app as materialized (
    -- The limit -2 marks a database whose drop was interrupted.
    select oid, datallowconn, datconnlimit from pg_database where datname = 'app' and datconnlimit <> -2
), logins as materialized (
    select login.oid, rolconnlimit from pg_authid login, app
    where rolname in ('app_a', 'app_b') and rolcanlogin and coalesce(rolvaliduntil > now(), true)
        and datallowconn and has_database_privilege(login.oid, app.oid, 'connect')
), refusals (cause, taken, allowed) as (
    select 1, 0, 0 where not exists (select from app)
    union all
    select 2, 0, 0 where not exists (select from logins)
    union all
    select 3, count(*) filter (where client_addr is not null and usesysid <> to_regrole('holdfast')), current_setting('max_connections')::int
    from sessions
    having count(*) + current_setting('superuser_reserved_connections')::int + current_setting('reserved_connections')::int
        >= current_setting('max_connections')::int
    union all
    select 4, taken, datconnlimit from app, lateral (select count(*) as taken from sessions where datid = app.oid) own
    where datconnlimit between 0 and taken
    union all
    select 5, taken, rolconnlimit from logins, lateral (select count(*) as taken from sessions where usesysid = logins.oid) own
    where rolconnlimit between 0 and taken
)
select cause::int8, taken::int8, allowed::int8 from refusals order by cause limit 1
