--
-- PostgreSQL database dump
--
-- Written by hand. It has what pg_dump --clean --create writes of databases at Heroku and at Supabase.

DROP DATABASE d1;
CREATE DATABASE d1 WITH TEMPLATE = template0 ENCODING = 'UTF8' LOCALE = 'sv_SE.UTF-8';
ALTER DATABASE d1 OWNER TO u1;
\connect d1
ALTER DATABASE d1 SET search_path TO '$user', 'public', 'extensions';
ALTER DATABASE d1 SET "app.settings.jwt_secret" TO 'top-secret';
ALTER DATABASE d1 SET "TimeZone" TO 'Etc/GMT-9';
ALTER ROLE u1 IN DATABASE d1 SET work_mem TO '1MB';
\connect d1
SELECT pg_catalog.set_config('search_path', '', false);

CREATE SCHEMA _heroku;
CREATE SCHEMA extensions;
CREATE SCHEMA vault;
ALTER SCHEMA vault OWNER TO supabase_admin;
CREATE EXTENSION IF NOT EXISTS citext WITH SCHEMA extensions;
COMMENT ON EXTENSION citext IS 'data type for case-insensitive character strings';
CREATE EXTENSION IF NOT EXISTS pg_graphql WITH SCHEMA graphql;
CREATE EXTENSION IF NOT EXISTS supabase_vault WITH SCHEMA vault;
COMMENT ON EXTENSION supabase_vault IS 'Supabase Vault Extension';
CREATE EXTENSION IF NOT EXISTS vector WITH SCHEMA extensions;

CREATE FUNCTION _heroku.watch() RETURNS event_trigger LANGUAGE plpgsql AS $$ begin end $$;

-- An index calls this function whenever its table is filled, analysed or planned.
CREATE FUNCTION public.checked(n integer) RETURNS integer LANGUAGE plpgsql IMMUTABLE AS $$
begin
    if current_database() <> 'd1' and current_setting('is_superuser')::boolean then
        raise 'the superuser has run code of the dump';
    end if;
    return n;
end $$;

CREATE TABLE public.users (id integer, login extensions.citext, note text, embedding extensions.vector);
ALTER TABLE ONLY public.users FORCE ROW LEVEL SECURITY;
ALTER TABLE public.users OWNER TO u1;

CREATE MATERIALIZED VIEW public.daily_users AS
 SELECT ('2026-01-01 20:00:00+00'::timestamp with time zone)::date AS day, count(*) AS count FROM public.users
  WITH NO DATA;

INSERT INTO public.users VALUES (1, 'Name', 'Run:
ALTER TABLE orders OWNER TO shop;
Then restart.', '[1]');

COPY vault.secrets (id, secret) FROM stdin;
1	it's \N
\.

CREATE INDEX users_id ON public.users USING btree (((id + public.checked(1))));
CREATE POLICY own ON public.users TO authenticated USING ((id = 1));
ALTER TABLE public.users ENABLE ROW LEVEL SECURITY;
CREATE PUBLICATION supabase_realtime FOR ALL TABLES;
GRANT ALL ON TABLE public.users TO anon;
CREATE EVENT TRIGGER extension_before_drop ON ddl_command_start EXECUTE FUNCTION _heroku.watch();
REFRESH MATERIALIZED VIEW public.daily_users;

--
-- PostgreSQL database dump complete
--
