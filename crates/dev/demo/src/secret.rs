//! Random secrets and passwords.

use holdfast_testkit::{Failure, Outcome};
use std::{fs::File, io::Read as _};

pub fn random_secret() -> Outcome<String> {
    let mut bytes = [0; 16];
    let read = File::open("/dev/urandom").and_then(|mut file| file.read_exact(&mut bytes));
    read.map_err(|error| Failure::new("make a secret", error))?;
    Ok(bytes.iter().map(|byte| format!("{byte:02x}")).collect())
}
