use crate::{
    Deployed, name_of,
    tests::{check, output, run_again, web},
};

/// A file whose service mounts the volume `site` with these options.
fn with_options(options: &str) -> String {
    web("volumes: ['site:/www']") + &format!("volumes: {{ site: {{ driver_opts: {{ {options} }} }} }}")
}

fn manifest(compose: &str, deployed: Deployed) -> String {
    let files = [("compose.yaml", compose), ("html/index.html", "welcome"), ("$PWD", "/home/ann/shop")];
    run_again(&files, &[], deployed).expect("it is translated").text
}

fn with_volume(name: &str) -> Deployed {
    Deployed { mounts: vec![(name_of(name), name_of("web"), "/www".to_owned())], ..Deployed::default() }
}

#[test]
fn volume_that_binds_a_folder_is_that_bind_mount() {
    for (options, mount) in [
        ("type: none, o: bind, device: ./html", "./html:/www"),
        ("type: none, o: bind, device: html", "./html:/www"),
        ("type: none, o: bind, device: '${PWD}/html'", "./html:/www"),
        ("type: none, o: 'bind,ro', device: ./html", "./html:/www:ro"),
    ] {
        let bound = manifest(&with_options(options), Deployed::default());
        assert_eq!(bound, manifest(&web(&format!("volumes: ['{mount}']")), Deployed::default()), "{options}");
        check(&bound, &["html/index.html"]);
    }
}

#[test]
fn bound_volume_keeps_its_declared_size() {
    let compose = web("volumes: ['site:/www']")
        + "volumes: { site: { driver_opts: { o: bind, device: ./html }, x-holdfast: { size: 2g } } }";
    check(&manifest(&compose, Deployed::default()), &["size = \"2Gi\""]);
}

#[test]
fn app_keeps_the_volume_that_it_had_without_the_options() {
    let compose = with_options("type: none, o: bind, device: ./html");
    check(&manifest(&compose, with_volume("site")), &["name = \"site\"", "!index.html"]);
    assert_eq!(manifest(&compose, with_volume("html")), manifest(&compose, Deployed::default()));
}

#[test]
fn other_storage_is_refused_with_advice_that_keeps_the_data() {
    for (options, wanted) in [
        ("type: none, o: bind, device: /srv/html", "outside the project's folder; copy it into the project"),
        ("type: none, o: bind, device: /var/run/docker.sock", "Docker's socket"),
        ("type: nfs, o: addr=10.0.0.1, device: ':/html'", "to keep the data, copy it into the project"),
        ("type: tmpfs, device: tmpfs", "under `tmpfs` of the service"),
    ] {
        check(&output(&[("compose.yaml", &with_options(options))], &[]), &["error: ", wanted]);
    }
}
