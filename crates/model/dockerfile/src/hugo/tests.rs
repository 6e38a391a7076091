use crate::{
    SettingKey::{BuildCommand, OutputDir, Version},
    compiled::testing::{assert_golden, deployed, output_with, settings},
    tests::{Project, check, output},
};

const SITE: (&str, &str) = ("hugo.toml", "title = 'Shop'");
const THEMED: (&str, &str) = ("config.toml", "baseURL = 'https://example.org'\ntheme = ['plain']");
const CONTENT: (&str, &str) = ("content/a.md", "");

#[test]
fn dockerfile_matches_golden_file() {
    assert_golden("hugo", &output(&[THEMED, ("themes/plain/layouts/index.html", "")]));
}

#[test]
fn version_follows_the_site_and_its_theme() {
    let bounded = ("hugo.yaml", "module:\n  hugoVersion:\n    max: 0.120.0");
    let cases: &[(Project<'_>, _)] = &[
        (&[SITE, ("netlify.toml", "HUGO_VERSION = \"0.140.2\"")], "v0.140.2/hugo_extended_0.140.2_linux-$("),
        (&[SITE, (".tool-versions", "hugo extended_0.80.0")], "hugo_extended_0.80.0_Linux-64bit"),
        (&[THEMED, ("themes/plain/theme.toml", "min_version = \"0.55\"")], "ca-certificates hugo"),
        (&[THEMED, ("themes/plain/theme.toml", "min_version = \"0.146.0\"")], "/v0.168.0/"),
        (&[SITE, ("layouts/_partials/a.html", "")], "/v0.168.0/"),
        (&[bounded], "/v0.120.0/"),
    ];
    for (files, wanted) in cases {
        check(&output(files), &[wanted]);
    }

    check(&output_with(&[SITE], &settings(&[(Version, "0.150")])), &["/v0.150.0/"]);
    check(&output_with(&[SITE], &deployed(&[("language", "hugo"), ("version", "0.160.1")])), &["/v0.160.1/"]);
}

#[test]
fn missing_theme_is_refused() {
    check(&output(&[THEMED, CONTENT, (".gitmodules", "path = themes/plain")]), &["git submodule update"]);
    check(&output(&[THEMED, CONTENT]), &["error: ", "themes/plain"]);
    check(&output(&[("hugo.toml", "[params]\ntheme = 'dark'")]), &["a Hugo site"]);
}

#[test]
fn modules_and_packages_belong_to_the_site() {
    check(&output(&[THEMED, CONTENT, ("go.mod", "module site")]), &["a Hugo site", "/golang:"]);

    for (scripts, wanted) in [
        ("{}", "public && hugo --minify\n"),
        (r#"{"build":"postcss a.css"}"#, "npm run build && hugo --minify\n"),
        (r#"{"build":"hugo --gc"}"#, "public && npm run build\n"),
        (r#"{"build":"npm run draft","draft":"hugo -DFE"}"#, "public && hugo --minify\n"),
    ] {
        let package = format!(r#"{{"scripts":{scripts},"devDependencies":{{"postcss":"8"}}}}"#);
        check(&output(&[SITE, ("package.json", &package)]), &["npm install", wanted]);
    }
}

#[test]
fn output_follows_the_settings() {
    let command = settings(&[(BuildCommand, "npm ci; hugo -d site")]);
    check(&output_with(&[SITE], &command), &["rm -rf site && hugo -d site", "/app/site"]);
    check(&output_with(&[SITE], &settings(&[(OutputDir, "./docs/")])), &["HUGO_PUBLISHDIR=docs "]);
    for directory in [".", "/", "../a", "a\nRUN b"] {
        check(&output_with(&[SITE], &settings(&[(OutputDir, directory)])), &["error: the site's output"]);
    }
}

#[test]
fn configuration_of_another_program_is_no_site() {
    let files = [("config.toml", "port = 1"), ("content/a.md", ""), ("index.html", "")];
    check(&output(&files), &["a static site"]);
}
