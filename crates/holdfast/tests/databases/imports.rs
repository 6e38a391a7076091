//! `db import`, with real dumps. `crates/model/dump/tests` has its decisions one by one.

use super::fixture::{Shop as _, without_backups};
use crate::volumes::volume_cluster::{VolumeCluster, assert_contains, assert_refused};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use holdfast_os::{OsRandom, Random as _};
use holdfast_testkit::{Cli, Outcome};
use std::fs;

const AS_IT_WAS: &str = "The database is as it was";

/// The options of `pg_dump` for each of its forms that is one file.
const FORMS: [&[&str]; 9] = [
    &["--format=plain"],
    &["--format=custom"],
    &["--format=tar"],
    &["--format=custom", "--compress=0"],
    &["--compress=gzip"],
    &["--column-inserts"],
    &["--clean"],
    &["--clean", "--if-exists", "--create"],
    &["--use-set-session-authorization", "--quote-all-identifiers"],
];

/// A small database with what is easily lost on the way.
const SMALL_SAMPLE: &str = r"
create type mood as enum ('good', 'bad');
create table orders (id int generated always as identity primary key, note text, mood mood, data bytea);
insert into orders (note, mood, data)
select E'Run:\nALTER TABLE orders OWNER TO shop;\n\\.\nä' || n, 'good', sha256(n::text::bytea) from generate_series(1, 200) n;
create function twice(n int) returns int language sql begin atomic select 2 * n; end;
create materialized view totals as select twice(count(*)::int) from orders;
select lo_from_bytea(7, 'large');
";

fn import(cluster: &VolumeCluster, dump: impl AsRef<[u8]>, flags: &[&str]) -> Outcome<Cli> {
    fs::write(cluster.hosts.dir().join("dump"), dump).expect("written");
    cluster.hosts.cli(&[&["db", "import", "dump", "--yes"], flags].concat())
}

/// Runs a program in the instance of the database, and returns what it prints.
fn output_of(cluster: &VolumeCluster, command: &[&str]) -> Outcome<Vec<u8>> {
    let script = format!("({}) | base64 -w0", command.join(" "));
    let encoded = cluster.run(&["exec", "db", "--", "sh", "-c", &script])?;
    Ok(BASE64_STANDARD.decode(encoded.trim()).expect("base64"))
}

/// All that the app's database holds, as comparable text.
fn content(cluster: &VolumeCluster) -> Outcome<String> {
    cluster.run(&["db", "export", "--", "--restrict-key=same"])
}

#[test]
fn dumps_of_other_platforms_are_imported_and_incomplete_ones_are_not() -> Outcome {
    let cluster = VolumeCluster::without_disk()?;
    cluster.hosts.deploy(&(without_backups(18) + "memory = '256Mi'\nextensions = ['vector']\n"))?;
    cluster.sql("prod", "alter database app set work_mem = '5MB'")?;

    let imported = import(&cluster, include_str!("dumps/platform.sql"), &[])?.executed()?;
    let report = [
        "1 table with 1 row\n  1  public.users",
        "Settings from the dump: TimeZone, search_path",
        "Settings kept from before the import: work_mem",
        "without a login or grants: authenticated",
        "sv_SE.UTF-8",
        "the schema _heroku",
        "1 row of vault.secrets",
        "the extension pg_graphql",
        "the settings of the role u1",
        "the publication supabase_realtime",
        "the event trigger extension_before_drop",
        "the setting app.settings.jwt_secret: permission denied",
    ];
    assert_contains(&imported.stdout, &report);

    let as_user = "grant select on users to authenticated; show work_mem; set role authenticated; select note from users";
    let expected = "5MB\nRun:\nALTER TABLE orders OWNER TO shop;\nThen restart.";
    assert_eq!(cluster.sql("prod", as_user)?, expected);
    assert_eq!(cluster.sql("prod", "select 'A'::citext = 'a', count(*) from users")?, "t|0");

    assert_eq!(cluster.sql("prod", "table daily_users")?, "2026-01-02|1");
    let export = cluster.hosts.cli(&["db", "export"])?.executed()?;
    assert_contains(&export.stderr, &["TimeZone", "FILE.dump"]);

    let open = import(&cluster, "begin;\ncreate table t ();\n", &["--assume-complete"])?;
    assert_refused(&open, &["a transaction that it does not commit", AS_IT_WAS]);
    let unproven = import(&cluster, "create table t as select 1;\n", &[])?;
    assert_refused(&unproven, &["1  public.t", "--assume-complete", AS_IT_WAS]);
    assert_eq!(cluster.sql("prod", "select to_regclass('users')")?, "users");

    check_forms(&cluster, SMALL_SAMPLE, &FORMS[1..2], 2)
}

#[test]
#[ignore = "a long run"]
fn dump_gets_no_rights_in_the_serving_database() -> Outcome {
    let cluster = VolumeCluster::without_disk()?;
    cluster.hosts.deploy(&(without_backups(17) + "extensions = ['pg_cron']\n"))?;
    cluster.sql("prod", "create table kept as select 7")?;
    let import_script = |sql: &str| import(&cluster, sql, &["--assume-complete"]);

    let privileged = "create function f(int) returns int language internal as 'int4abs';
        create table t (); create policy p on t to stranger;";
    assert_refused(&import_script(privileged)?, &["permission denied for language internal", AS_IT_WAS]);
    assert_refused(&import_script("create extension dblink;")?, &["does not declare", AS_IT_WAS]);
    assert_refused(
        &import_script("create extension absent;")?,
        &["the image of the database lacks", AS_IT_WAS],
    );
    let leftovers = "table kept; select datname from pg_database where datname = 'app_import';
        select rolname from pg_roles where rolname = 'stranger'";
    assert_eq!(cluster.sql("prod", leftovers)?, "7");

    let surroundings = "create table seen (name text);
        copy seen from program 'ls -I data /var/lib/postgresql; grep -o \"[a-z0-9]*:\" /proc/net/dev; env | grep -c PASSWORD || :';";
    import_script(surroundings)?.executed()?;
    assert_eq!(cluster.sql("prod", "table seen")?, "dump\nthrowaway\nlo:\n0");

    cluster.sql("prod", "select cron.schedule('0 0 1 1 *', 'delete from seen')")?;
    let with_job = output_of(&cluster, &["pg_dump"])?;
    assert_contains(&import(&cluster, with_job, &[])?.executed()?.stdout, &["1 row of cron.job"]);
    assert_eq!(cluster.sql("prod", "select count(*) from cron.job")?, "0");

    cluster.sql("prod", "create database other")?;
    output_of(&cluster, &["psql", "other", "-c", "'create table second as select 2'"])?;
    let all = String::from_utf8(output_of(&cluster, &["pg_dumpall", "--clean"])?).expect("SQL");
    let foreign = all.replace("LOCALE = 'C.UTF-8'", "LOCALE = 'sv_SE.UTF-8'");
    assert_ne!(foreign, all);
    let all = foreign;
    assert_refused(&import(&cluster, &all, &[])?, &["app, app_before_import, other", "--source-database"]);
    import(&cluster, &all, &["--source-database", "other"])?.executed()?;
    assert_eq!(cluster.sql("prod", "table second")?, "2");
    Ok(())
}

#[test]
#[ignore = "a long run"]
fn dump_is_imported_in_a_microvm() -> Outcome {
    let cluster = VolumeCluster::with_microvms()?;
    cluster.hosts.deploy(&(without_backups(18) + "runtime = 'microvm'\n"))?;
    check_forms(&cluster, SMALL_SAMPLE, &FORMS[1..2], 0)
}

/// `HOLDFAST_CUTS` is the number of cuts of each sample. `HOLDFAST_SAMPLES` names a directory with further samples, as SQL.
#[test]
#[ignore = "a long run"]
fn sample_databases_are_equal_in_each_form_and_refused_when_cut() -> Outcome {
    let cuts = std::env::var("HOLDFAST_CUTS").map_or(FORMS.len(), |count| count.parse().expect("a number"));
    let cluster = VolumeCluster::without_disk()?;
    cluster.hosts.deploy(&(without_backups(18) + "extensions = ['vector']\n"))?;

    let mut samples = vec![SMALL_SAMPLE.to_owned()];
    if let Some(directory) = std::env::var_os("HOLDFAST_SAMPLES") {
        for entry in fs::read_dir(directory).expect("the samples") {
            samples.push(fs::read_to_string(entry.expect("a file").path()).expect("SQL"));
        }
    }

    for sample in samples {
        check_forms(&cluster, &sample, &FORMS, cuts)?;
        check_directory_form(&cluster)?;
    }
    Ok(())
}

/// Loads a sample with psql alone. Then imports its dump in each form, and dumps that are cut at random places.
fn check_forms(cluster: &VolumeCluster, sample: &str, forms: &[&[&str]], cuts: usize) -> Outcome {
    let recreate = ["-c", "drop database app with (force)", "-c", "create database app owner app"];
    cluster.run(&[&["exec", "db", "--", "psql", "postgres"], &recreate[..]].concat())?;
    let mut psql = cluster.hosts.program(0, holdfast_testkit::program());
    psql.args(["exec", "db", "--", "psql", "--quiet", "--set=ON_ERROR_STOP=1"]);
    Cli::run(&mut psql, sample)?.executed()?;
    let original = content(cluster)?;

    let mut dumps = Vec::new();
    for options in forms {
        dumps.push(output_of(cluster, &[&["pg_dump"], *options].concat())?);
    }

    for (dump, options) in dumps.iter().zip(forms) {
        cluster.sql("prod", "create table replaced ()")?;
        import(cluster, dump, &[])?.executed()?;
        assert!(content(cluster)? == original, "the content differs after {options:?}");
    }

    for (dump, options) in dumps.iter().zip(forms).cycle().take(cuts) {
        let length = (OsRandom.u128() % dump.len() as u128) as usize;
        let result = import(cluster, &dump[..length], &[])?;
        // A cut that takes only padding or a last comment leaves a whole dump.
        assert!(result.code == 0 || result.stderr.contains(AS_IT_WAS), "{}", result.stderr);
        assert!(
            content(cluster)? == original,
            "{options:?}, cut after {length} bytes, has changed the content"
        );
    }
    Ok(())
}

fn check_directory_form(cluster: &VolumeCluster) -> Outcome {
    let original = content(cluster)?;
    let script = "cd /tmp && pg_dump --format=directory --file=files && tar -c files && rm -r files";
    let archive = output_of(cluster, &[script])?;
    let directory = tempfile::tempdir_in(cluster.hosts.dir()).expect("a directory");
    tar::Archive::new(&archive[..]).unpack(directory.path()).expect("unpacked");

    cluster.sql("prod", "create table replaced ()")?;
    cluster.run(&["db", "import", &directory.path().join("files").to_string_lossy(), "--yes"])?;
    assert!(content(cluster)? == original, "the content differs after the directory format");
    Ok(())
}
