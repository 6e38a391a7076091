//! A share of `make machine-test`: Debian 13 in a virtual machine, with its own kernel, systemd, runc and SSH server.

#![cfg(target_arch = "x86_64")]

use crate::support::PROGRAM;
use holdfast_testkit::clean_command;

#[test]
fn setup_turns_a_bare_server_into_one_that_serves_an_app() {
    let mut test = clean_command(concat!(env!("CARGO_MANIFEST_DIR"), "/../../scripts/machines/test.sh"));
    test.args(["trixie-short", "from_package"]).env("PROGRAM", PROGRAM).env("CORES", "1");
    assert!(test.status().expect("the script starts").success());
}
