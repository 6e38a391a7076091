//! What is brought over from the throw-away server, whatever that server says.

use crate::{outline, try_outline};
use holdfast_dump::{LeftOut, Plan, Refusal, Table, staging::AppliedSettings};
use serde_json::{Value, json};

fn plan(sql: &str, declared_extensions: &[&str], inventory: Value) -> Result<Plan, Refusal> {
    let target = json!({
        "roles": ["app", "postgres"],
        "extensions": {
            "citext": { "is_trusted": true, "requires": [] },
            "dblink": { "is_trusted": false, "requires": [] },
            "pg_cron": { "is_trusted": false, "requires": [] },
            "postgis": { "is_trusted": false, "requires": [] },
            "postgis_tiger_geocoder": { "is_trusted": false, "requires": ["postgis"] },
            "postgis_topology": { "is_trusted": false, "requires": ["postgis"] },
        },
    });
    let outline = try_outline(sql, declared_extensions)?;
    let inventory = serde_json::from_value(inventory).expect("an inventory");
    Plan::new(outline.source("postgres")?, inventory, &serde_json::from_value(target).expect("a target"))
}

fn plan_extension(name: &str, schema: &str, declared: &[&str], rows: u64) -> Result<Plan, Refusal> {
    let tables = [json!({ "schema": schema, "name": "config", "rows": rows })];
    let extension = json!({ "name": name, "schema": schema, "schema_oid": 16400, "tables": tables });
    plan("CREATE TABLE t ();", declared, json!({ "extensions": [extension] }))
}

fn plan_policy(role: &str) -> Result<Plan, Refusal> {
    plan("CREATE TABLE t ();", &[], json!({ "policy_roles": [{ "schema": "public", "role": role }] }))
}

#[test]
fn superuser_creates_only_what_the_manifest_declares() {
    let required = plan_extension("postgis", "gis", &["postgis_topology"], 1).expect("it is required");
    assert!(
        required
            .create_extensions()
            .contains(r#"set role none; create extension if not exists "postgis" schema "gis""#)
    );

    let trusted = plan_extension("citext", "heroku_ext", &[], 0).expect("it is trusted");
    assert!(
        trusted
            .create_extensions()
            .contains(r#"set role app_import; create extension if not exists "citext""#)
    );

    assert_eq!(
        plan_extension("dblink", "public", &[], 0).err(),
        Some(Refusal::UndeclaredExtension("dblink".into()))
    );
    assert_eq!(
        plan_extension("other", "public", &[], 0).err(),
        Some(Refusal::MissingExtension("other".into()))
    );
    for schema in ["it's", "a$b", "pg_temp", ""] {
        assert_eq!(plan_extension("citext", schema, &[], 0).err(), Some(Refusal::UnusualName(schema.into())));
    }
}

#[test]
fn rows_of_extensions_are_never_dropped_in_silence() {
    let refusal = plan_extension("dblink", "public", &["dblink"], 1).err();
    assert!(matches!(refusal, Some(Refusal::ExtensionRows { .. })), "{refusal:?}");

    let postgis = plan_extension("postgis", "public", &["postgis"], 1).expect("the app may add those");
    assert!(postgis.dump_options.is_empty());

    let cron = plan_extension("pg_cron", "cron", &["pg_cron"], 2).expect("its jobs are left out");
    assert_eq!(cron.dump_options, [r#"--exclude-table-data="cron"."config""#]);
    assert!(!cron.create_extensions().contains("pg_cron"));
    let report = cron.report(Vec::new(), AppliedSettings::default(), Vec::new());
    assert!(report.lines().contains(&"  2 rows of cron.config".to_owned()));
}

#[test]
fn app_gets_no_role_that_existed() {
    assert!(!plan_policy("postgres").expect("it exists").create_database().contains("to app "));
    assert!(
        plan_policy("anon").expect("it is new").create_database().contains(r#"create role "anon" nologin"#)
    );
    for role in ["app_b", "pg_anything", "a\"b"] {
        assert_eq!(plan_policy(role).err(), Some(Refusal::UnusualName(role.into())));
    }
}

#[test]
fn roles_of_a_dump_exist_before_it_is_loaded() {
    let outline = outline(
        "CREATE POLICY p ON t FOR SELECT TO anon, \"Staff\" USING (true);\nALTER TABLE t OWNER TO shop;
        REVOKE ALL ON t FROM PUBLIC;\nGRANT pg_monitor TO pg_database_owner;\nSET SESSION AUTHORIZATION 'ann';",
    );
    let sql = outline.source("postgres").expect("the only one").prepare_server();
    assert!(sql.contains("array[E'Staff', E'ann', E'anon', E'shop']"), "{sql}");
}

#[test]
fn table_of_contents_loses_only_what_is_named_or_exists() {
    let contents = "; Archive created
7; 2615 16400 SCHEMA - heroku_ext shop
8; 2615 16401 SCHEMA - sales shop
2; 3079 16402 EXTENSION - citext 
9; 0 0 COMMENT - EXTENSION citext 
10; 1259 16500 TABLE public EXTENSION shop
11; 0 16500 TABLE DATA public EXTENSION shop
12; 6104 16600 PUBLICATION - feed shop
13; 6106 16601 PUBLICATION TABLE public feed orders shop
14; 3466 16700 EVENT TRIGGER - watch all shop
15; 0 0 COMMENT - EVENT TRIGGER \"watch all\" shop
16; 0 16500 ROW SECURITY public orders shop
17; 0 16800 MATERIALIZED VIEW DATA public totals shop
";
    let plan = plan_extension("citext", "heroku_ext", &[], 0).expect("it is trusted");
    let selection = plan.select(contents).expect("it is readable");

    assert_eq!(selection.objects, "8;\n10;\n11;\n");
    assert_eq!(selection.row_security, "16;\n");
    assert_eq!(selection.view_rows, "17;\n");
    let left_out: Vec<String> = selection.left_out.iter().map(LeftOut::to_string).collect();
    assert_eq!(left_out, ["the publication feed", "the event trigger watch all"]);
    assert_eq!(plan.select("anything else").err(), Some(Refusal::UnreadableAnswer));
}

#[test]
fn every_table_must_arrive_with_all_its_rows() {
    let table = |schema: &str, rows| Table { schema: schema.into(), name: "t".into(), rows };
    let inventory = json!({ "schemas": ["_heroku"], "tables": [table("public", 0), table("_heroku", 3)] });
    let plan = plan("CREATE TABLE t ();", &[], inventory).expect("a plan");

    assert_eq!(plan.dump_options, [r#"--exclude-schema="_heroku""#]);
    assert_eq!(plan.check_rows(&[table("public", 0)]), Ok(()));
    assert!(plan.check_rows(&[table("public", 1)]).is_err());
    assert!(plan.check_rows(&[]).is_err());
}

#[test]
fn second_schema_of_an_extension_is_created_once() {
    let geocoder = "postgis_tiger_geocoder";
    let plan = plan_extension(geocoder, "tiger", &[geocoder], 0).expect("it is declared");

    assert!(plan.create_extensions().contains("tiger_data authorization app_import"));
    assert_eq!(plan.select("8; 2615 16401 SCHEMA - tiger_data shop").expect("it is readable").objects, "");
}

#[test]
fn dump_of_roles_alone_does_not_empty_the_database() {
    assert_eq!(plan("CREATE ROLE shop;", &[], json!({})).err(), Some(Refusal::NoContent));
}
