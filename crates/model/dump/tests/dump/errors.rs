//! Which errors of a load are tolerated.

use crate::outline;
use holdfast_dump::{LeftOut, Refusal, check_load};

/// Judges an error with this code in the last line of a dump.
fn check(sql: &str, code: &str) -> Result<Vec<LeftOut>, Refusal> {
    let outline = outline(sql);
    let line = sql.lines().count();
    let stderr = format!("psql:dump:{line}: ERROR:  {code}: it failed\nLOCATION:  somewhere\n");
    check_load(outline.source(&outline.choices()[0]).expect("a choice"), &stderr)
}

#[test]
fn only_listed_errors_are_tolerated() {
    let tolerated = [
        ("ALTER TABLE public.t OWNER TO shop;", "42704"),
        ("GRANT ALL ON FUNCTION f(a int, b int) TO anon, shop;", "42883"),
        ("CREATE DATABASE shop LOCALE = 'de_DE';", "42P04"),
        ("COMMENT ON EXTENSION pg_graphql IS 'x';", "42704"),
        ("ALTER TABLE ONLY public.t DROP CONSTRAINT t_pkey;", "42P01"),
        ("DROP FUNCTION public.f(a int, b int);", "42883"),
        ("CREATE SCHEMA public;", "42P06"),
        ("SET default_tablespace = fast;", "22023"),
        ("CREATE EXTENSION supabase_vault;", "0A000"),
        ("CREATE EXTENSION supabase_vault;\nCREATE VIEW vault.v AS SELECT 1;", "42P01"),
        ("CREATE EXTENSION pg_cron;\nSELECT pg_catalog.setval('cron.jobid_seq', 1, false);", "42P01"),
    ];
    for (sql, code) in tolerated {
        assert_eq!(check(&format!("CREATE TABLE x ();\n{sql}"), code), Ok(Vec::new()), "{sql}");
    }

    let refused = [
        ("INSERT INTO t VALUES ('\nALTER TABLE t OWNER TO shop;');", "42P01"),
        ("CREATE POLICY p ON t TO anon USING (true);", "42704"),
        ("ALTER TABLE t ADD COLUMN c int, OWNER TO shop;", "42704"),
        ("ALTER TABLE t RENAME owner TO boss;", "42703"),
        ("ALTER TABLE t DROP COLUMN a, ADD COLUMN b int;", "42703"),
        ("DROP TABLE x;", "2BP01"),
        ("DROP TABLE x, y;", "42P01"),
        ("DROP TABLE y; INSERT INTO y VALUES (1);", "42P01"),
        ("INSERT INTO y VALUES (1); DROP TABLE y;", "42P01"),
        ("CREATE SCHEMA public CREATE TABLE t ();", "42P06"),
        ("INSERT INTO vault.gold VALUES (1);", "23505"),
        ("CREATE EXTENSION supabase_vault;\nCREATE VIEW v AS SELECT * FROM vault.secrets;", "42P01"),
    ];
    for (sql, code) in refused {
        let checked = check(&format!("CREATE TABLE x ();\n{sql}"), code);
        assert!(matches!(checked, Err(Refusal::Statement { .. })), "{sql}: {checked:?}");
    }
}

#[test]
fn failed_setting_is_reported() {
    let left_out = LeftOut::Statement { line: 1, error: "it failed".into() };
    assert_eq!(check("ALTER DATABASE shop SET lc_time = 'de_DE';", "22023"), Ok(vec![left_out]));
}

#[test]
fn errors_in_later_databases_do_not_count() {
    let sql = "\\connect a\nCREATE TABLE t ();\n\\connect b\nCREATE TABLE t ();";
    assert_eq!(check(sql, "42704"), Ok(Vec::new()));

    let outline = outline(sql);
    let second = outline.source("b").expect("a choice");
    let refusal = check_load(second, "psql:dump:2: ERROR:  42704: it failed").err();
    assert!(
        matches!(&refusal, Some(Refusal::EarlierDatabase { database, .. }) if database == "a"),
        "{refusal:?}"
    );
}

#[test]
fn messages_of_psql_are_told_apart() {
    let outline = outline("CREATE EXTENSION postgis;");
    let check = |stderr| check_load(outline.source("postgres").expect("the only one"), stderr);

    assert_eq!(check("psql:dump:1: NOTICE:  00000: skipping\n"), Ok(Vec::new()));
    assert_eq!(check("psql:dump:1: error: invalid command \\restrict\n"), Ok(Vec::new()));
    assert_eq!(check("ERROR:  25001: DISCARD ALL cannot run inside"), Err(Refusal::OpenTransaction));
    assert_eq!(
        check("psql:dump:1: ERROR:  0A000: extension \"postgis\" is not available"),
        Err(Refusal::MissingExtension("postgis".into()))
    );
    assert!(check("psql:dump:1: error: data.csv: No such file or directory").is_err());
    assert!(check("psql:dump:1: FATAL:  57P01: terminating connection").is_err());
    assert!(check("psql: error: connection to server failed").is_err());
}
