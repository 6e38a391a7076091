//! Changes that others review, from the first word to the last.

use crate::config::config_server::{ConfigServer, OWNER};

/// A namespace that wants another's approval, and two who may give it.
fn server() -> ConfigServer {
    let server = ConfigServer::new();
    server.member("ann", "admin");
    server.member("bob", "admin");
    let settings = "--direct no --approvals 1 --four-eyes yes --reviewer ann --reviewer bob";
    server.owner(&format!("config namespaces create shop {settings}")).done();
    server
}

/// The id of the change that was drafted.
fn drafted(output: &str) -> String {
    let id = output.split_whitespace().find(|word| word.starts_with("chg_")).expect("its id is told");
    id.to_owned()
}

#[test]
fn change_is_drafted_approved_and_published() {
    let server = server();
    let output =
        server.run("ann", &["config", "set", "shop", "db/pool=20", "--note", "more connections"], b"");
    let output = output.refused(5);
    let draft =
        output.lines().find_map(|line| line.trim().strip_prefix("next: holdfast ")).expect("a way on");
    assert_eq!(draft, "config draft shop db/pool=20 --title 'more connections'");
    let draft: Vec<&str> = draft
        .split('\'')
        .flat_map(|part| match part {
            "more connections" => vec![part],
            part => part.split_whitespace().collect(),
        })
        .collect();
    let change = drafted(&server.run("ann", &draft, b"").done().out);

    assert!(server.says("bob", "config changes --mine").done().err.contains("no change waits"));
    server.says("ann", "config submit --yes").done();
    let waiting = server.says("bob", "config changes --mine").done().out;
    assert!(waiting.contains(&change) && waiting.contains("in review, 0 of 1"), "{waiting}");
    let own = server.says("ann", &format!("config approve {change} --yes")).refused(5);
    assert!(own.contains("next: "), "{own}");
    let early = server.says("ann", &format!("config publish {change}")).refused(5);
    assert!(early.contains("config approve"), "{early}");

    server.says("bob", &format!("config comment {} looks good", &change[26..])).done();
    let unasked = server.says("bob", "config approve").refused(5);
    assert!(unasked.contains("+ db/pool = 20") && unasked.contains("--yes"), "{unasked}");
    server.says("bob", "config approve --yes").done();
    let unasked = server.says("ann", "config publish").refused(5);
    for expected in ["+ db/pool = 20", "shop", &change, "--yes"] {
        assert!(unasked.contains(expected), "{expected}: {unasked}");
    }
    server.says("ann", "config get shop db/pool").refused(4);
    server.says("ann", "config publish --yes").done();
    assert_eq!(server.says("ann", "config get shop db/pool").done().out, "20");
    let shown = server.says("ann", &format!("config change show {change}")).done().out;
    for expected in ["release 1", "bob  commented: looks good", "bob  approved", "published"] {
        assert!(shown.contains(expected), "{expected}: {shown}");
    }
}

#[test]
fn stricter_rule_requires_more_approvals() {
    let server = server();
    server.member("cid", "admin");
    let change = drafted(&server.says("ann", "config draft shop a=1 --submit").done().out);
    server.says("bob", &format!("config approve {change} --yes")).done();
    let stricter = "--approvals 2 --reviewer ann --reviewer bob --reviewer cid";
    server.owner(&format!("config namespaces set shop {stricter}")).done();
    let waiting = server.says("cid", "config changes --mine").done().out;
    assert!(waiting.contains(&change) && waiting.contains("approved, 1 of 2"), "{waiting}");
    server.says("cid", "config approve --yes").done();
    server.says("bob", &format!("config publish {change}")).done();
}

#[test]
fn next_step_hint_follows_review_rules() {
    let server = server();
    server.owner("config namespaces set shop --approvals 2").done();
    server.member("cid", "developer");
    let change = drafted(&server.says("cid", "config draft shop a=1 --submit").done().out);
    let approve = format!("config approve {change}");
    let first = server.says("bob", &format!("{approve} --yes")).done().err;
    assert!(first.contains(&format!("next: ask a reviewer to run: holdfast {approve}")), "{first}");
    let again = server.says("bob", &format!("{approve} --yes")).done().err;
    assert!(!again.contains("next: "), "{again}");
    server.owner("config namespaces set shop --approvals 1").done();
    server.says("bob", "config publish --yes").done();

    server.owner("config namespaces create free").done();
    let own = server.says("cid", "config draft free a=1 --submit").done();
    assert!(own.err.contains("next: holdfast config publish chg_"), "{}", own.err);
    let schema = server.file("schema.json", r#"{"properties": {"b": {"type": "integer"}}}"#);
    server.owner(&format!("config schema free --set {schema}")).done();
    let broken = server.says("cid", "config draft free b=x --submit").refused(5);
    assert!(broken.contains("next: holdfast config edit chg_"), "{broken}");
}

#[test]
fn outdated_base_is_shown_and_rebased() {
    let server = server();
    let first = drafted(&server.says("ann", "config draft shop db/pool=20 --submit").done().out);
    let second = drafted(&server.says("ann", "config draft shop db/pool=30 --submit").done().out);
    for change in [&first, &second] {
        server.says("bob", &format!("config approve {change} --yes")).done();
    }
    server.says("ann", &format!("config publish {first}")).done();
    let moved = server.says("ann", &format!("config publish {second}")).refused(5);
    assert!(moved.contains("next: "), "{moved}");
    let shown = server.says("ann", &format!("config diff {second}")).done().out;
    assert!(shown.contains("~ db/pool = 20 → 30"), "{shown}");
    assert!(shown.contains("! drafted on no value; version 1 has been published since"), "{shown}");
    server.says("ann", &format!("config edit {second} --rebase --submit")).done();
    server.says("bob", &format!("config approve {second} --yes")).done();
    server.says("ann", &format!("config publish {second}")).done();
    assert_eq!(server.says("ann", "config get shop db/pool").done().out, "30");
}

#[test]
fn change_id_is_optional_with_one_open_change() {
    let server = server();
    let none = server.says("ann", "config edit a=1").refused(4);
    assert!(none.contains("no change is open"), "{none}");
    let first = drafted(&server.says("ann", "config draft shop a=once").done().out);
    let unasked = server.says("ann", "config edit a=twice b=thrice").refused(5);
    assert!(unasked.contains("+ a = once") && unasked.contains("--yes"), "{unasked}");
    let edited = server.says("ann", "config edit a=twice b=thrice --yes").done();
    assert!(edited.err.contains(&first), "{}", edited.err);
    let shown = server.says("ann", &format!("config diff {first}")).done().out;
    assert!(shown.contains("twice") && shown.contains("thrice"), "{shown}");
    let nothing = server.says("ann", &format!("config edit {first} --submit")).refused(2);
    assert!(nothing.contains(&format!("next: holdfast config submit {first}")), "{nothing}");
    let second = drafted(&server.says("ann", "config draft shop c=1").done().out);
    let which = server.says("ann", "config edit a=1").refused(2);
    assert!(which.contains(&first) && which.contains(&second), "{which}");
}

#[test]
fn change_is_rejected_edited_scheduled_and_abandoned() {
    let server = server();
    let change = drafted(&server.says("ann", "config draft shop a=1 b=1 --submit").done().out);
    let unasked = server.says("bob", "config reject --reason too-much").refused(5);
    assert!(unasked.contains(&change), "{unasked}");
    server.says("bob", "config reject --reason too-much --yes").done();
    server.says("ann", &format!("config edit {change} a=2 --drop b --submit")).done();
    server.says("bob", &format!("config approve {change} --yes")).done();
    assert!(server.says("ann", "config schedule --at 2h").refused(5).contains(&change));
    let later = server.says("ann", &format!("config schedule {change} --at 2h")).done();
    assert!(later.err.contains("it is published at "), "{}", later.err);
    assert!(server.says("ann", "config changes").done().out.contains("approved, due "));
    server.says("ann", &format!("config schedule {change} --never")).done();
    server.says("ann", &format!("config withdraw {change} --reason over")).done();
    assert!(server.says("ann", "config changes").done().err.contains("no change is open"));
    assert!(server.says("ann", "config changes --all").done().out.contains("withdrawn"));
}

#[test]
fn break_glass_requires_reason_and_confirmation() {
    let server = server();
    let change = drafted(&server.says("ann", "config draft shop a=1 --submit").done().out);
    let explained =
        server.run(OWNER, &["config", "break-glass", &change, "--reason", "outage", "--yes"], b"");
    assert_eq!(explained.code, 5, "{explained:?}");
    assert!(server.owner("config history shop").done().err.contains("no release yet"));
    let token = explained.err.split_whitespace().find(|word| word.starts_with("act_")).expect("a token");
    let confirmed = ["config", "break-glass", &change, "--reason", "outage", "--confirm", token];
    let typed = ["--acknowledge", "shop without review"];
    server.run(OWNER, &[&confirmed[..], &typed].concat(), b"").done();
    assert_eq!(server.owner("config get shop a").done().out, "1");
    let history = server.owner("config history shop").done().out;
    assert!(history.contains("not approved: outage"), "{history}");
}

#[test]
fn only_listed_writers_can_write_namespace() {
    let server = ConfigServer::new();
    server.member("ann", "developer");
    server.member("bob", "developer");
    server.owner("config namespaces create shop --writer ann --writer-role owner").done();
    server.says("ann", "config set shop a=1").done();
    let refused = server.says("bob", "config set shop a=2").refused(3);
    assert!(refused.contains("only writers of shop may write values: the role owner, ann"), "{refused}");
    let shown = server.says("bob", "config namespaces show shop").done().out;
    let row = shown.lines().find(|line| line.starts_with("writers")).expect("a row");
    assert!(row.contains("owner, ann") && row.contains("its own"), "{row}");
    assert!(!shown.contains("inherited"), "it inherits from nothing: {shown}");
    let stranger = server.owner("config namespaces create shop/eu --reviewer nobody").refused(4);
    assert!(stranger.contains("next: holdfast users"), "{stranger}");
    server.owner("config namespaces set shop --reset writers").done();
    server.says("bob", "config set shop a=2").done();
}
