//! `holdfast audit verify --data-dir`

use crate::{
    commands::audit::{cells, damaged},
    failure::Failure,
    output::{self, Form},
};
use holdfast_api::{AuditVerified, Code};
use holdfast_os::RealDisk;
use holdfast_server::{Journal, JournalError};
use std::path::Path;

/// Verifies the audit journal in `data_dir` without a server, and prints the result. Fails if the journal is damaged.
pub fn verify(data_dir: &Path, form: Form) -> Result<(), Failure> {
    crate::prerelease_data::check(data_dir)?;
    if !data_dir.join("audit").is_dir() {
        let what = format!("{} has no audit journal (audit/)", data_dir.display());
        return Err(Failure::new(Code::NotFound, what, "name it with --data-dir DIR"));
    }

    let mut verified = AuditVerified {
        node: None,
        name: data_dir.display().to_string(),
        first: None,
        last: None,
        head: None,
        differs: None,
        unread: None,
        removed: None,
    };
    match Journal::verify(&RealDisk, data_dir) {
        Ok(journal) => {
            verified.first = Some(journal.first);
            verified.last = Some(journal.entries);
            verified.head = Some(journal.head());
            // A journal with an intact chain still fails the check if lines are missing from it.
            let missing_lines = journal.lacks();
            verified.differs = missing_lines;

            if journal.torn > 0 {
                output::note(&format!(
                    "note: {} bytes at its end are torn, or are being written",
                    journal.torn
                ));
            }
        }
        Err(error @ JournalError::Damaged { .. }) => verified.differs = Some(error.to_string()),
        Err(error) => return Err(Failure::local(error.to_string())),
    }

    match form {
        Form::Json => output::outcome_json(&verified),
        Form::Text => {
            let headings = ["DIRECTORY", "LINES", "HEAD", "VERDICT"];
            output::outcome(&output::columns(&headings, &[cells(&verified)]));
        }
    }

    match verified.differs {
        Some(why) => Err(damaged(why)),
        None => Ok(()),
    }
}
