-- The entries. The hash chain of each covers all before it.
CREATE TABLE holdfast_log (index bigint PRIMARY KEY, chain bytea NOT NULL, entry bytea NOT NULL);
-- Compression doubles the CPU time of an append.
ALTER TABLE holdfast_log ALTER entry SET STORAGE EXTERNAL;

CREATE FUNCTION holdfast_append_only() RETURNS trigger LANGUAGE plpgsql
    AS $$ BEGIN RAISE 'holdfast_log is append-only'; END $$;
CREATE TRIGGER append_only BEFORE UPDATE OR DELETE OR TRUNCATE ON holdfast_log
    EXECUTE FUNCTION holdfast_append_only();
REVOKE UPDATE, DELETE, TRUNCATE ON holdfast_log FROM CURRENT_USER;

-- One row. Servers write only while it is open; `copied` lists those that have moved their log here.
CREATE TABLE holdfast_cluster (version integer NOT NULL, id text NOT NULL, is_open boolean NOT NULL, copied text[] NOT NULL,
    created timestamptz NOT NULL DEFAULT now());
INSERT INTO holdfast_cluster VALUES (0, '', false, '{}');

-- One row. Entries up to `proven` survive a failover to a synchronous standby.
CREATE TABLE holdfast_heartbeat (beats bigint NOT NULL, proven bigint NOT NULL);
INSERT INTO holdfast_heartbeat VALUES (0, 0);

-- A database that publishes all tables for logical replication refuses updates of tables without this.
ALTER TABLE holdfast_cluster REPLICA IDENTITY FULL;
ALTER TABLE holdfast_heartbeat REPLICA IDENTITY FULL;

-- Default privileges may have opened the tables to other roles, at some providers even to anonymous ones.
DO $$ DECLARE granted record; BEGIN
    FOR granted IN SELECT DISTINCT oid::regclass AS name, grantee FROM pg_class, aclexplode(relacl)
        WHERE oid IN ('holdfast_log'::regclass, 'holdfast_cluster'::regclass, 'holdfast_heartbeat'::regclass)
        AND grantee <> relowner
    LOOP
        EXECUTE format('REVOKE ALL ON %s FROM %s', granted.name,
            coalesce(nullif(granted.grantee, 0)::regrole::text, 'PUBLIC'));
    END LOOP;
END $$;
