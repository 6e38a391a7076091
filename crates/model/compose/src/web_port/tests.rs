use crate::{
    Deployed, Input, Settings,
    tests::{Files, check},
    translate,
};
use holdfast_types::web_port::WebPort;

fn manifest(dockerfile: &str, port: Option<u16>, web_port: Option<WebPort>) -> String {
    let input = Input {
        folder: &Files(&[("Dockerfile", dockerfile)]),
        files: Vec::new(),
        directory: String::new(),
        directory_name: "shop".into(),
        app: None,
        env_files: Vec::new(),
        profiles: Vec::new(),
        publish: Default::default(),
        port,
        deployed: Deployed { web_port, ..Deployed::default() },
        named_paths: Vec::new(),
        purpose: Default::default(),
        settings: Settings::default(),
    };
    translate(&input).expect("it is translated").text
}

fn deployed(number: u16, exposed: &[u16]) -> Option<WebPort> {
    Some(WebPort { number, exposed: exposed.iter().copied().collect() })
}

#[test]
fn chosen_port_wins_and_later_applies_keep_it() {
    for dockerfile in ["FROM a", "FROM a\nEXPOSE 80"] {
        let chosen = manifest(dockerfile, Some(3000), deployed(80, &[80]));
        check(&chosen, &["ports = [3000]", "env.PORT = \"3000\""]);
        assert_eq!(manifest(dockerfile, None, deployed(3000, &[80])), chosen);
    }
}

#[test]
fn deployed_app_ignores_an_inherited_port() {
    check(&manifest("FROM a", None, deployed(8080, &[80])), &["ports = [8080]", "env.PORT = \"8080\""]);
}

#[test]
fn deployed_app_follows_a_new_expose() {
    check(&manifest("FROM a\nEXPOSE 4000", None, deployed(3000, &[3000])), &["ports = [4000]", "!PORT"]);
}
