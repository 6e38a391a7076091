//! Runs the unit tests of the example Python client.

use std::{path::Path, process::Command};

#[test]
fn the_client_for_python_passes_its_tests() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../examples/python");
    let run = Command::new("python3").args(["-B", "-m", "unittest"]).current_dir(dir).output();
    let run = run.expect("python3 is installed");
    assert!(run.status.success(), "{}", String::from_utf8_lossy(&run.stderr));
}
