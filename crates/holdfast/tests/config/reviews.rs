//! Changes that others review, from the first word to the last.

use crate::config::scene::{OWNER, Scene};

/// A namespace that wants another's approval, and two who may give it.
fn scene() -> Scene {
    let scene = Scene::new();
    scene.member("ann", "admin");
    scene.member("bob", "admin");
    let settings = "--direct no --approvals 1 --four-eyes yes --reviewer ann --reviewer bob";
    scene.owner(&format!("config namespaces create shop {settings}")).done();
    scene
}

/// The id of the change that was drafted.
fn drafted(said: &str) -> String {
    let id = said.split_whitespace().find(|word| word.starts_with("chg_")).expect("its id is told");
    id.to_owned()
}

#[test]
fn a_value_is_drafted_as_set_says_approved_by_another_and_published() {
    let scene = scene();
    let told = scene.run("ann", &["config", "set", "shop", "db/pool=20", "--note", "more connections"], b"");
    let told = told.refused(5);
    let draft = told.lines().find_map(|line| line.trim().strip_prefix("next: holdfast ")).expect("a way on");
    assert_eq!(draft, "config draft shop db/pool=20 --title 'more connections'");
    let draft: Vec<&str> = draft
        .split('\'')
        .flat_map(|part| match part {
            "more connections" => vec![part],
            part => part.split_whitespace().collect(),
        })
        .collect();
    let change = drafted(&scene.run("ann", &draft, b"").done().out);

    assert!(scene.says("bob", "config changes --mine").done().err.contains("no change waits"));
    scene.says("ann", "config submit --yes").done();
    let waiting = scene.says("bob", "config changes --mine").done().out;
    assert!(waiting.contains(&change) && waiting.contains("in review, 0 of 1"), "{waiting}");
    let own = scene.says("ann", &format!("config approve {change} --yes")).refused(5);
    assert!(own.contains("next: "), "{own}");
    let early = scene.says("ann", &format!("config publish {change}")).refused(5);
    assert!(early.contains("config approve"), "{early}");

    scene.says("bob", &format!("config comment {} looks good", &change[26..])).done();
    let unasked = scene.says("bob", "config approve").refused(5);
    assert!(unasked.contains("+ db/pool = 20") && unasked.contains("--yes"), "{unasked}");
    scene.says("bob", "config approve --yes").done();
    let unasked = scene.says("ann", "config publish").refused(5);
    for said in ["+ db/pool = 20", "shop", &change, "--yes"] {
        assert!(unasked.contains(said), "{said}: {unasked}");
    }
    scene.says("ann", "config get shop db/pool").refused(4);
    scene.says("ann", "config publish --yes").done();
    assert_eq!(scene.says("ann", "config get shop db/pool").done().out, "20");
    let shown = scene.says("ann", &format!("config change show {change}")).done().out;
    for said in ["release 1", "bob  commented: looks good", "bob  approved", "published"] {
        assert!(shown.contains(said), "{said}: {shown}");
    }
}

#[test]
fn what_a_stricter_rule_leaves_short_of_approvals_waits_for_whoever_may_give_one() {
    let scene = scene();
    scene.member("cid", "admin");
    let change = drafted(&scene.says("ann", "config draft shop a=1 --submit").done().out);
    scene.says("bob", &format!("config approve {change} --yes")).done();
    let stricter = "--approvals 2 --reviewer ann --reviewer bob --reviewer cid";
    scene.owner(&format!("config namespaces set shop {stricter}")).done();
    let waiting = scene.says("cid", "config changes --mine").done().out;
    assert!(waiting.contains(&change) && waiting.contains("approved, 1 of 2"), "{waiting}");
    scene.says("cid", "config approve --yes").done();
    scene.says("bob", &format!("config publish {change}")).done();
}

#[test]
fn who_comes_next_is_told_as_the_rules_are() {
    let scene = scene();
    scene.owner("config namespaces set shop --approvals 2").done();
    scene.member("cid", "developer");
    let change = drafted(&scene.says("cid", "config draft shop a=1 --submit").done().out);
    let approve = format!("config approve {change}");
    let first = scene.says("bob", &format!("{approve} --yes")).done().err;
    assert!(first.contains(&format!("next: a reviewer says: holdfast {approve}")), "{first}");
    let again = scene.says("bob", &format!("{approve} --yes")).done().err;
    assert!(!again.contains("next: "), "{again}");
    scene.owner("config namespaces set shop --approvals 1").done();
    scene.says("bob", "config publish --yes").done();

    scene.owner("config namespaces create free").done();
    let own = scene.says("cid", "config draft free a=1 --submit").done();
    assert!(own.err.contains("next: holdfast config publish chg_"), "{}", own.err);
    let schema = scene.file("schema.json", r#"{"properties": {"b": {"type": "integer"}}}"#);
    scene.owner(&format!("config schema free --set {schema}")).done();
    let broken = scene.says("cid", "config draft free b=x --submit").refused(5);
    assert!(broken.contains("next: holdfast config edit chg_"), "{broken}");
}

#[test]
fn a_base_that_moved_is_shown_and_taken_by_a_rebase() {
    let scene = scene();
    let first = drafted(&scene.says("ann", "config draft shop db/pool=20 --submit").done().out);
    let second = drafted(&scene.says("ann", "config draft shop db/pool=30 --submit").done().out);
    for change in [&first, &second] {
        scene.says("bob", &format!("config approve {change} --yes")).done();
    }
    scene.says("ann", &format!("config publish {first}")).done();
    let moved = scene.says("ann", &format!("config publish {second}")).refused(5);
    assert!(moved.contains("next: "), "{moved}");
    let shown = scene.says("ann", &format!("config diff {second}")).done().out;
    assert!(shown.contains("~ db/pool = 20 → 30"), "{shown}");
    assert!(shown.contains("! drafted on no value; version 1 has been published since"), "{shown}");
    scene.says("ann", &format!("config edit {second} --rebase --submit")).done();
    scene.says("bob", &format!("config approve {second} --yes")).done();
    scene.says("ann", &format!("config publish {second}")).done();
    assert_eq!(scene.says("ann", "config get shop db/pool").done().out, "30");
}

#[test]
fn the_only_open_change_is_edited_without_its_id_and_of_several_each_is_listed() {
    let scene = scene();
    let none = scene.says("ann", "config edit a=1").refused(4);
    assert!(none.contains("no change is open"), "{none}");
    let first = drafted(&scene.says("ann", "config draft shop a=once").done().out);
    let unasked = scene.says("ann", "config edit a=twice b=thrice").refused(5);
    assert!(unasked.contains("+ a = once") && unasked.contains("--yes"), "{unasked}");
    let edited = scene.says("ann", "config edit a=twice b=thrice --yes").done();
    assert!(edited.err.contains(&first), "{}", edited.err);
    let shown = scene.says("ann", &format!("config diff {first}")).done().out;
    assert!(shown.contains("twice") && shown.contains("thrice"), "{shown}");
    let nothing = scene.says("ann", &format!("config edit {first} --submit")).refused(2);
    assert!(nothing.contains(&format!("next: holdfast config submit {first}")), "{nothing}");
    let second = drafted(&scene.says("ann", "config draft shop c=1").done().out);
    let which = scene.says("ann", "config edit a=1").refused(2);
    assert!(which.contains(&first) && which.contains(&second), "{which}");
}

#[test]
fn a_change_is_rejected_edited_scheduled_and_given_up() {
    let scene = scene();
    let change = drafted(&scene.says("ann", "config draft shop a=1 b=1 --submit").done().out);
    let unasked = scene.says("bob", "config reject --reason too-much").refused(5);
    assert!(unasked.contains(&change), "{unasked}");
    scene.says("bob", "config reject --reason too-much --yes").done();
    scene.says("ann", &format!("config edit {change} a=2 --drop b --submit")).done();
    scene.says("bob", &format!("config approve {change} --yes")).done();
    assert!(scene.says("ann", "config schedule --at 2h").refused(5).contains(&change));
    let later = scene.says("ann", &format!("config schedule {change} --at 2h")).done();
    assert!(later.err.contains("it is published at "), "{}", later.err);
    assert!(scene.says("ann", "config changes").done().out.contains("approved, due "));
    scene.says("ann", &format!("config schedule {change} --never")).done();
    scene.says("ann", &format!("config withdraw {change} --reason over")).done();
    assert!(scene.says("ann", "config changes").done().err.contains("no change is open"));
    assert!(scene.says("ann", "config changes --all").done().out.contains("withdrawn"));
}

#[test]
fn glass_is_broken_with_a_reason_and_a_confirmation_only() {
    let scene = scene();
    let change = drafted(&scene.says("ann", "config draft shop a=1 --submit").done().out);
    let explained = scene.run(OWNER, &["config", "break-glass", &change, "--reason", "outage", "--yes"], b"");
    assert_eq!(explained.code, 5, "{explained:?}");
    assert!(scene.owner("config history shop").done().err.contains("no release yet"));
    let token = explained.err.split_whitespace().find(|word| word.starts_with("act_")).expect("a token");
    let confirmed = ["config", "break-glass", &change, "--reason", "outage", "--confirm", token];
    let typed = ["--acknowledge", "shop without review"];
    scene.run(OWNER, &[&confirmed[..], &typed].concat(), b"").done();
    assert_eq!(scene.owner("config get shop a").done().out, "1");
    let history = scene.owner("config history shop").done().out;
    assert!(history.contains("not approved: outage"), "{history}");
}

#[test]
fn a_namespace_is_written_by_those_whom_it_names() {
    let scene = Scene::new();
    scene.member("ann", "developer");
    scene.member("bob", "developer");
    scene.owner("config namespaces create shop --writer ann --writer-role owner").done();
    scene.says("ann", "config set shop a=1").done();
    let refused = scene.says("bob", "config set shop a=2").refused(3);
    assert!(refused.contains("only writers of shop may write values: the role owner, ann"), "{refused}");
    let shown = scene.says("bob", "config namespaces show shop").done().out;
    let row = shown.lines().find(|line| line.starts_with("writers")).expect("a row");
    assert!(row.contains("owner, ann") && row.contains("its own"), "{row}");
    assert!(!shown.contains("inherited"), "it inherits from nothing: {shown}");
    let stranger = scene.owner("config namespaces create shop/eu --reviewer nobody").refused(4);
    assert!(stranger.contains("next: holdfast members"), "{stranger}");
    scene.owner("config namespaces set shop --reset writers").done();
    scene.says("bob", "config set shop a=2").done();
}
