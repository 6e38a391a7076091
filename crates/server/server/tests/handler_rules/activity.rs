//! Events as sentences.

use holdfast_resources_org::activity::sentences::generic;
use serde_json::json;

#[test]
fn kinds_become_sentences() {
    let data = json!({ "given": { "host": "{app}.test", "app": "blog", "env": "prod", "serves": null } });
    for (kind, sentence) in [
        ("node.disabled", "disabled host x"),
        ("user.password_changed", "changed the password of user x"),
        ("rollout.paused", "paused the rollout of x"),
        ("change.approved", "approved change “x”"),
        ("change.withdrawn", "withdrew change “x”"),
        ("route.grant_given", "let blog/prod route {app}.test"),
        ("certificate.expired", "found an expired certificate of x"),
    ] {
        assert_eq!(generic(kind, "x", &data), sentence);
    }
}
