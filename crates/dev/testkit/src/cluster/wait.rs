//! Waits that panic after [`TIMEOUT`]. On a panic, the cluster prints each member's log and status.

use super::TIMEOUT;
use crate::{Cli, wait_for};
use std::{fmt::Debug, process::Child};

/// Waits until `condition` is true.
#[track_caller]
pub fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    wait_some(what, || condition().then_some(()));
}

/// Waits until `condition` returns a value.
#[track_caller]
pub fn wait_some<T>(what: &str, condition: impl FnMut() -> Option<T>) -> T {
    wait_for(what, TIMEOUT, condition).expect("a wait failed")
}

/// Repeats `attempt` until it succeeds. A timeout reports the last error.
#[track_caller]
pub fn retry<T, E: Debug>(what: &str, mut attempt: impl FnMut() -> Result<T, E>) -> T {
    let mut last = None;
    let result = wait_for(what, TIMEOUT, || attempt().map_err(|error| last = Some(error)).ok());
    match result {
        Ok(value) => value,
        Err(timeout) => panic!("{timeout}; the last attempt: {last:?}"),
    }
}

/// Waits, without a timeout, for a command whose output is captured.
pub fn wait_output(child: Child) -> Cli {
    let output = child.wait_with_output().expect("the program ends");
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    Cli {
        code: output.status.code().unwrap_or(-1),
        stdout: text(&output.stdout),
        stderr: text(&output.stderr),
    }
}
