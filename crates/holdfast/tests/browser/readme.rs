//! The commands of "Your first app" in the README, as they are written there.

use crate::{
    browser::driver::{Browser, Launcher, ROOT, TIMEOUT},
    support::{PROGRAM, copy_dir, isolated, run, temp_dir},
};
use holdfast_testkit::{Builder, Process, Registry, clear_host};
use std::{env, fs, path::Path};

/// A directory whose instances end with it.
struct Machine(tempfile::TempDir);

impl Drop for Machine {
    fn drop(&mut self) {
        clear_host(self.0.path()).ok();
    }
}

/// The first block in this language of the section "Your first app".
fn first_block<'a>(readme: &'a str, language: &str) -> &'a str {
    let (_, section) = readme.split_once("## Your first app\n").expect("the section");
    let (_, rest) = section.split_once(&format!("```{language}\n")).expect("a block");
    rest.split_once("```").expect("its end").0
}

#[test]
fn first_app_of_the_readme_opens_in_a_browser() {
    let machine = Machine(temp_dir());
    let root = Path::new(ROOT);
    let dir = machine.0.path();
    let readme = fs::read_to_string(root.join("README.md")).expect("the README");
    let dockerfile = fs::read_to_string(root.join("examples/hello/Dockerfile")).expect("the example");
    assert_eq!(first_block(&readme, "dockerfile"), dockerfile);
    let (install, commands) = first_block(&readme, "sh").split_once('\n').expect("several commands");
    assert!(install.starts_with("sudo apt install ./holdfast_"), "{install}");

    // What the package's service runs; `scripts/package-test.sh` installs the package itself.
    let mut up = Process::start(dir, "up", isolated(PROGRAM, dir).arg("up")).expect("it starts");
    copy_dir(&root.join("examples"), dir);
    let registry = Registry::start(dir).expect("a mirror");
    let builder = Builder::new(dir).expect("a builder");
    registry.add_stand_in("busybox:stable").expect("the base image");
    builder.use_mirror(&registry).expect("written");
    let log = up.log().to_owned();
    let is_up = || fs::read_to_string(&log).ok().filter(|text| text.contains("holdfast is up"));
    up.wait_until("its roles", TIMEOUT, is_up).expect("it comes up");

    let programs = Path::new(PROGRAM).parent().expect("a directory");
    let path = format!("{}:{}", programs.display(), env::var("PATH").expect("a PATH"));
    let output =
        run(isolated("sh", dir).args(["-ec", commands]).env("PATH", path).envs(builder.env())).success();
    let url = output.stdout.split_whitespace().next_back().expect("an address");
    assert_eq!(url, "http://hello.localhost", "{output:#?}");
    assert!(commands.contains(url), "the README names the address");

    let browser = Browser::start(&Launcher::local());
    browser.go(url);
    browser.wait_text("Hello from Holdfast");
    up.terminate(TIMEOUT).expect("it ends");
}
