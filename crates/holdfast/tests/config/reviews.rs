//! The review workflow, from draft to release.

use crate::config::config_server::{ConfigServer, OWNER};
use crate::support::{CliExt, find_word, line_with, next_step, run};
use holdfast_api::Code;
use holdfast_golden::assert_wording;
use serde_json::json;

/// A namespace that requires four-eyes approval, with two reviewers.
fn server() -> ConfigServer {
    let server = ConfigServer::new();
    server.add_user("ann", "admin");
    server.add_user("bob", "admin");
    let settings = "--direct no --approvals 1 --four-eyes yes --reviewer ann --reviewer bob";
    server.owner(&format!("config namespaces create shop {settings}")).success();
    server
}

/// Runs `config draft` as a user, and returns the ID of the change.
#[track_caller]
fn draft(server: &ConfigServer, user: &str, args: &str) -> String {
    find_word(&server.run_as(user, &format!("config draft {args}")).success().stdout, "chg_")
}

#[test]
fn change_is_drafted_approved_and_published() {
    let server = server();
    let set = ["config", "set", "shop", "db/pool=20", "--note", "more connections"];
    let stderr = server.run("ann", &set, "").exits(5).stderr;
    assert_eq!(next_step(&stderr), "config draft shop db/pool=20 --title 'more connections'");
    let suggested = ["config", "draft", "shop", "db/pool=20", "--title", "more connections"];
    let change = find_word(&server.run("ann", &suggested, "").success().stdout, "chg_");

    assert_wording!("no change to review", server.run_as("bob", "config changes --mine").success().stderr);
    server.run_as("ann", "config submit --yes").success();
    server.run_as("bob", "config changes --mine").success().stdout_has(&[&change, "in review, 0 of 1"]);

    server.run_as("bob", &format!("config comment {} looks good", &change[26..])).success();
    server.run_as("bob", "config approve").fails(5, &["+ db/pool = 20", "--yes"]);
    server.run_as("bob", "config approve --yes").success();
    server.run_as("ann", "config publish").fails(5, &["+ db/pool = 20", "shop", &change, "--yes"]);
    server.run_as("ann", "config get shop db/pool").exits(4);
    server.run_as("ann", "config publish --yes").success();
    assert_eq!(server.run_as("ann", "config get shop db/pool").success().stdout, "20");
    let shown = server.run_as("ann", &format!("config change show {change}")).success();
    shown.stdout_has(&["release 1", "bob  commented: looks good", "bob  approved", "published"]);
}

#[test]
fn next_step_hint_follows_review_rules() {
    let server = server();
    server.owner("config namespaces set shop --approvals 2").success();
    server.add_user("cid", "developer");
    let change = draft(&server, "cid", "shop a=1 --submit");
    let approve = format!("config approve {change}");
    let first = server.run_as("bob", &format!("{approve} --yes")).success();
    first.stderr_has(&[&format!("holdfast {approve}")]);
    assert_wording!("approval missing", first.hint());
    let again = server.run_as("bob", &format!("{approve} --yes")).success().stderr;
    assert!(!again.contains("next: "), "{again}");
    server.owner("config namespaces set shop --approvals 1").success();
    server.run_as("bob", "config publish --yes").success();

    server.owner("config namespaces create free").success();
    let own = server.run_as("cid", "config draft free a=1 --submit").success();
    own.stderr_has(&["next: holdfast config publish chg_"]);
    let schema = server.file("schema.json", r#"{"properties": {"b": {"type": "integer"}}}"#);
    server.owner(&format!("config schema free --set {schema}")).success();
    server.run_as("cid", "config draft free b=x --submit").fails(5, &["next: holdfast config edit chg_"]);
}

#[test]
fn outdated_base_is_shown_and_rebased() {
    let server = server();
    let first = draft(&server, "ann", "shop db/pool=20 --submit");
    let second = draft(&server, "ann", "shop db/pool=30 --submit");
    for change in [&first, &second] {
        server.run_as("bob", &format!("config approve {change} --yes")).success();
    }
    server.run_as("ann", &format!("config publish {first}")).success();
    server.run_as("ann", &format!("config publish {second}")).fails(5, &["next: "]);
    let shown = server.run_as("ann", &format!("config diff {second}")).success();
    shown.stdout_has(&["~ db/pool = 20 → 30", "version 1"]);
    assert_wording!("outdated base", line_with(&shown.stdout, "! "));
    server.run_as("ann", &format!("config edit {second} --rebase --submit")).success();
    server.run_as("bob", &format!("config approve {second} --yes")).success();
    server.run_as("ann", &format!("config publish {second}")).success();
    assert_eq!(server.run_as("ann", "config get shop db/pool").success().stdout, "30");
}

#[test]
fn change_id_is_optional_with_one_open_change() {
    let server = server();
    assert_wording!("no change to edit", server.run_as("ann", "config edit a=1").exits(4).error());
    let first = draft(&server, "ann", "shop a=once");
    server.run_as("ann", "config edit a=twice b=thrice").fails(5, &["+ a = once", "--yes"]);
    server.run_as("ann", "config edit a=twice b=thrice --yes").success().stderr_has(&[&first]);
    server.run_as("ann", &format!("config diff {first}")).success().stdout_has(&["twice", "thrice"]);
    let nothing = server.run_as("ann", &format!("config edit {first} --submit")).exits(2);
    nothing.stderr_has(&[&format!("next: holdfast config submit {first}")]);
    let second = draft(&server, "ann", "shop c=1");
    server.run_as("ann", "config edit a=1").fails(2, &[&first, &second]);
}

#[test]
fn change_is_rejected_edited_scheduled_and_abandoned() {
    let server = server();
    let change = draft(&server, "ann", "shop a=1 b=1 --submit");
    server.run_as("bob", "config reject --reason too-much").fails(5, &[&change]);
    server.run_as("bob", "config reject --reason too-much --yes").success();
    server.run_as("ann", &format!("config edit {change} a=2 --drop b --submit")).success();
    server.run_as("bob", &format!("config approve {change} --yes")).success();
    server.run_as("ann", "config schedule --at 2h").fails(5, &[&change]);
    let later = server.run_as("ann", &format!("config schedule {change} --at 2h")).success();
    assert_wording!("scheduled", later.stderr);
    server.run_as("ann", "config changes").success().stdout_has(&["approved, due "]);
    server.run_as("ann", &format!("config schedule {change} --never")).success();
    server.run_as("ann", &format!("config withdraw {change} --reason over")).success();
    assert_eq!(server.json("config changes --json"), json!([]));
    server.run_as("ann", "config changes --all").success().stdout_has(&["withdrawn"]);
}

#[test]
fn break_glass_requires_reason_and_confirmation() {
    let server = server();
    let change = draft(&server, "ann", "shop a=1 --submit");
    let break_glass = format!("config break-glass {change} --reason outage");
    let token = find_word(&server.owner(&format!("{break_glass} --yes")).exits(5).stderr, "act_");
    assert_eq!(server.json("config history shop --json"), json!([]));
    let mut confirm = server.command(OWNER, &format!("{break_glass} --confirm {token}"));
    run(confirm.args(["--acknowledge", "shop without review"])).success();
    assert_eq!(server.stdout("config get shop a"), "1");
    server.owner("config history shop").success().stdout_has(&["not approved: outage"]);
}

#[test]
fn writers_are_set_shown_and_reset() {
    let server = ConfigServer::new();
    server.add_user("ann", "developer");
    server.add_user("bob", "developer");
    server.owner("config namespaces create shop --writer ann --writer-role owner").success();
    server.run_as("bob", "config set shop a=2").exits(3).has_code(Code::NotAWriter);
    let shown = server.run_as("bob", "config namespaces show shop").success().stdout;
    let row = shown.lines().find(|line| line.starts_with("writers")).expect("a row");
    assert!(row.contains("owner, ann") && row.contains("its own"), "{row}");
    assert!(!shown.contains("inherited"), "it inherits from nothing: {shown}");
    server.owner("config namespaces create shop/eu --reviewer nobody").fails(4, &["next: holdfast users"]);
    server.owner("config namespaces set shop --reset writers").success();
    server.run_as("bob", "config set shop a=2").success();
}
