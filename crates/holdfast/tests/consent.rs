//! A project gets nothing from outside its folder without consent. No server runs, so a command that reports a missing
//! consent has not tried a request before.

use crate::support::{CliExt as _, PROGRAM, isolated, run, temp_dir};
use holdfast_api::Code;
use std::fs;

#[test]
fn apply_needs_consent_before_any_request() {
    let dir = temp_dir();
    let root = dir.path().canonicalize().expect("a real path");
    let shop = root.join("shop");
    let private = root.join("private").display().to_string();
    for folder in ["shop", "private"] {
        fs::create_dir(root.join(folder)).expect("created");
    }
    let compose = "services:\n  web: { image: 'oci:../private:1', command: 'echo $GREETING' }\n  \
                   other: { image: 'local:other' }\n";
    fs::write(shop.join("compose.yaml"), compose).expect("written");
    let holdfast = |arguments: &[&str]| {
        let mut command = isolated(PROGRAM, &root);
        command
            .current_dir(&shop)
            .env("GREETING", "good-morning")
            .env("HOLDFAST_SERVER", "http://127.0.0.1:1");
        run(command.args(arguments))
    };

    for flag in ["--plan", "--yes"] {
        let refused = holdfast(&["apply", flag]);
        refused.has_code(Code::ConfirmationRequired);
        assert!(
            refused.hint().ends_with(&format!(" --allow GREETING --allow {private} --allow local:other"))
        );
        assert!(!refused.combined().contains("good-morning"));
    }
    holdfast(&["init", "--print-secrets"]).has_code(Code::ConfirmationRequired);

    // With consent the command gets as far as the server. The flag counts for one command.
    let allowed =
        ["apply", "--plan", "--allow", "GREETING", "--allow", "../private", "--allow", "local:other"];
    holdfast(&allowed).has_code(Code::Unavailable);
    holdfast(&["apply", "--plan"]).has_code(Code::ConfirmationRequired);

    holdfast(&["consent", "give", "GREETING", "../private", "local:other"]).success();
    holdfast(&["apply", "--plan"]).has_code(Code::Unavailable);
    holdfast(&["consent", "withdraw", "GREETING"]).success();
    assert_eq!(holdfast(&["consent", "--json"]).expect_json().as_array().map(Vec::len), Some(2));
    assert!(holdfast(&["apply", "--plan"]).hint().ends_with(" --allow GREETING"));
}
