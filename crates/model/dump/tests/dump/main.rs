//! The decisions of an import, for dumps that are given as text. `crates/holdfast/tests/databases/imports.rs` runs real ones.

mod completeness;
mod errors;
mod plans;

use holdfast_dump::{Outline, OutlineReader, Refusal};

fn try_outline(sql: &str, declared_extensions: &[&str]) -> Result<Outline, Refusal> {
    let mut reader = OutlineReader::new(declared_extensions.iter().map(ToString::to_string).collect());
    reader.read(sql.as_bytes())?;
    reader.finish()
}

fn outline(sql: &str) -> Outline {
    try_outline(sql, &[]).expect("the dump is not refused")
}
