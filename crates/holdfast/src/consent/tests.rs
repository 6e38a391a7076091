//! The rule of consent, on real folders. `PATH` serves as a variable that every test has.

use super::*;
use std::{fs, os::unix::fs::symlink};

/// A project `shop`, and a file `private/key` beside it.
struct Fixture {
    _dir: tempfile::TempDir,
    root: PathBuf,
    shop: PathBuf,
    key: PathBuf,
}

impl Fixture {
    fn new() -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let root = dir.path().canonicalize().expect("a real path");
        for name in ["shop/own", "shop/.git/config", "private/key", "private/.git/config"] {
            write_file(&root.join(name));
        }
        Self { _dir: dir, shop: root.join("shop"), key: root.join("private/key"), root }
    }

    fn consent(&self, typed: &[&Path]) -> Consent {
        let typed = typed.iter().map(|path| path.display().to_string()).collect();
        Consent::new(
            &self.shop,
            &Grants {
                typed,
                store: Some(ConsentFile::beside(&self.root.join("context.toml"))),
                is_final: false,
            },
        )
    }
}

fn write_file(path: &Path) {
    fs::create_dir_all(crate::files::parent(path)).expect("created");
    fs::write(path, "text").expect("written");
}

#[test]
fn every_path_out_of_the_project_needs_consent() {
    let fixture = Fixture::new();
    symlink("../private", fixture.shop.join("link")).expect("linked");
    for path in [Path::new("../private/key"), Path::new("link/key"), fixture.key.as_path()] {
        let consent = fixture.consent(&[]);
        consent.open(Path::new("own")).expect("opened");
        consent.open(path).expect("opened");
        assert_eq!(consent.missing(), [Thing::Path(fixture.key.clone())], "{path:?}");
    }
    let consent = fixture.consent(&[]);
    consent.register_named_file(&fixture.key);
    assert!(consent.missing().is_empty(), "the user has named this file");
    consent.register_named_file(&fixture.shop.join("link/key"));
    assert_eq!(consent.missing(), [Thing::Path(fixture.key.clone())]);
    assert!(consent.open(Path::new("/proc/self/environ")).is_err());
}

#[test]
fn allowed_folder_covers_its_files_but_not_git() {
    let fixture = Fixture::new();
    let consent = fixture.consent(&[fixture.root.join("private").as_path()]);
    assert!(consent.allows(&Thing::Path(fixture.key.clone())));
    for name in ["private/.git/config", "shop/.git/config", "private-too"] {
        assert!(!consent.allows(&Thing::Path(fixture.root.join(name))), "{name}");
    }
}

#[test]
fn flag_does_not_follow_a_link_of_the_project() {
    let fixture = Fixture::new();
    symlink("../private", fixture.shop.join("link")).expect("linked");
    let consent = fixture.consent(&[fixture.shop.join("link/").as_path()]);
    assert!(!consent.allows(&Thing::Path(fixture.key.clone())));
}

#[test]
fn project_in_the_home_directory_lacks_its_hidden_files() {
    let fixture = Fixture::new();
    let consent = Consent { user_home: Some(fixture.shop.clone()), ..fixture.consent(&[]) };
    let allows = |name: &str| consent.allows(&Thing::Path(fixture.shop.join(name)));
    assert_eq!([".ssh/id", ".netrc", ".env", "own"].map(allows), [false, false, true, true]);
}

#[test]
fn only_variables_that_are_set_need_consent() {
    let fixture = Fixture::new();
    let consent = fixture.consent(&[]);
    assert_eq!(consent.variable("NO_SHELL_HAS_THIS"), None);
    let value = consent.variable("PATH").expect("it is set");
    consent.want(Thing::Image(value));
    assert_eq!(consent.missing(), [Thing::Variable("PATH".into())], "and the value is not listed");
}

#[test]
fn consent_is_remembered_for_one_checkout() {
    let fixture = Fixture::new();
    let things = [Thing::Variable("PATH".into())];
    let [thing] = &things;
    fixture.consent(&[]).give(&things).expect("remembered");
    write_file(&fixture.shop.join("new"));
    assert!(fixture.consent(&[]).allows(thing));
    fs::write(fixture.shop.join(".git/config"), "url = https://example.com/other").expect("written");
    assert!(!fixture.consent(&[]).allows(thing), "another origin");

    fixture.consent(&[]).give(&things).expect("remembered");
    fs::rename(&fixture.shop, fixture.root.join("old")).expect("moved");
    fs::create_dir_all(fixture.shop.join(".git")).expect("created");
    fs::copy(fixture.root.join("old/.git/config"), fixture.shop.join(".git/config")).expect("copied");
    assert!(!fixture.consent(&[]).allows(thing), "another clone");
}

#[test]
fn flag_is_quoted_for_a_shell() {
    assert_eq!(Thing::Image("shop:1".into()).flag(), "--allow local:shop:1");
    assert_eq!(Thing::Path("/a b/it's".into()).flag(), r"--allow '/a b/it'\''s'");
}

#[test]
fn link_to_another_project_gives_neither_its_files_nor_its_consent() {
    let fixture = Fixture::new();
    let variable = Thing::Variable("PATH".to_owned());
    fixture.consent(&[]).give(std::slice::from_ref(&variable)).expect("remembered");
    let stranger = fixture.root.join("private");
    symlink(&fixture.shop, stranger.join("deploy")).expect("a link");
    let grants = Grants {
        typed: Vec::new(),
        store: Some(ConsentFile::beside(&fixture.root.join("context.toml"))),
        is_final: false,
    };
    let by_link = Consent::from_directory(&stranger, &stranger.join("deploy"), &grants);
    assert_eq!(by_link.missing(), [Thing::Path(fixture.shop.clone())]);
    assert!(!by_link.allows(&variable));
    let from_above = Consent::from_directory(&fixture.root, &stranger.join("deploy"), &grants);
    assert_eq!(from_above.missing(), [Thing::Path(fixture.shop.clone())]);
    assert!(!from_above.allows(&variable));
    let by_name = Consent::from_directory(&stranger, &fixture.shop, &grants);
    assert!(by_name.missing().is_empty() && by_name.allows(&variable));
}

#[test]
fn file_without_consent_is_not_read_if_no_user_can_be_asked() {
    let root = tempfile::tempdir().expect("a directory");
    let shop = root.path().join("shop");
    fs::create_dir(&shop).expect("created");
    fs::write(root.path().join("outside"), "web: serve").expect("written");
    symlink("../outside", shop.join("Procfile")).expect("a link");

    let asking = Consent::new(&shop, &Grants::default());
    assert!(asking.open(Path::new("Procfile")).is_ok());

    let closed = Consent::new(&shop, &Grants { is_final: true, ..Grants::default() });
    assert!(closed.open(Path::new("Procfile")).is_err());
}
