//! Decides what the results of the script say about the data, or about the manifest. Pure.
//!
//! The script prints a line `STEP SQLSTATE TEXT` for each thing that has failed.
//!
//! Invariant: only a finding can call data damaged. An exit status, a timeout or a line that is not understood never does.

/// `data_corrupted` and `index_corrupted`. A wrong checksum is the first.
const CORRUPTION_STATES: [&str; 2] = ["XX001", "XX002"];
/// The classes of SQLSTATE that speak of the machine: insufficient resources, intervention, system and internal errors.
const MACHINE_CLASSES: [&str; 4] = ["53", "57", "58", "XX"];
const DISK_FULL_STATE: &str = "53100";
/// How PostgreSQL ends a start on damaged files. It gives these messages no SQLSTATE of their own in every version.
const DAMAGE_AT_START: [&str; 6] = [
    "could not locate a valid checkpoint record",
    "could not locate required checkpoint record",
    "could not find redo location",
    "incorrect checksum in control file",
    "WAL contains references to invalid pages",
    "WAL ends before",
];

/// What a run of the script says about the copy that it has worked on.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Integrity {
    /// No check has failed, as far as the script got.
    Sound,
    /// The data is corrupt. The text has the first sign of that.
    Damaged(String),
    /// A check could not be run, so nothing is known about that part of the data.
    Unchecked(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// The image has no PostgreSQL of the right version.
    Image,
    /// The volume has no database.
    Data,
    /// PostgreSQL refuses its configuration file.
    Setting,
    /// A line in the log of a server that did not start.
    Start,
    /// The replay has ended before its target.
    Replay,
    Extension,
    Table,
    Index,
    /// The structure of an index is sound, but the search for its rows has failed, which runs the app's functions.
    Expression,
}

struct Finding<'a> {
    step: Step,
    state: &'a str,
    text: &'a str,
}

/// Judges the output of a proof, a restore or an upgrade.
pub(crate) fn verdict(output: &str) -> Integrity {
    let mut verdict = Integrity::Sound;
    for line in output.lines() {
        let reason = match Finding::parse(line) {
            Some(finding) if finding.is_damage() => return Integrity::Damaged(finding.text.to_owned()),
            Some(finding) if finding.is_fault_of_function() => continue,
            Some(finding) => finding.text,
            None => line,
        };
        if verdict == Integrity::Sound {
            verdict = Integrity::Unchecked(reason.to_owned());
        }
    }
    verdict
}

/// What the output of `preflight` says is wrong with the image, the settings or the extensions; `None` if it does not say so.
pub(super) fn refusal(output: &str) -> Option<String> {
    let findings: Vec<Finding<'_>> = output.lines().filter_map(Finding::parse).collect();
    // The empty database is in the scratch space, which the real one does not need.
    if findings.iter().any(|finding| finding.state == DISK_FULL_STATE) {
        return None;
    }

    let first = findings.first()?;
    let text = without_severity(first.text);
    match first.step {
        Step::Image => Some(text.to_owned()),
        Step::Setting | Step::Start => {
            Some(format!("PostgreSQL refuses the settings of the database: {text}"))
        }
        Step::Extension => Some(format!(
            "PostgreSQL cannot create the extension {text}. If the image lacks it, name one that has it with image = \"…\""
        )),
        Step::Data | Step::Replay | Step::Table | Step::Index | Step::Expression => None,
    }
}

fn without_severity(text: &str) -> &str {
    ["LOG:", "FATAL:"].iter().find_map(|severity| text.strip_prefix(severity)).unwrap_or(text).trim()
}

impl<'a> Finding<'a> {
    fn parse(line: &'a str) -> Option<Self> {
        let (step, rest) = line.split_once(' ')?;
        let (state, text) = rest.split_once(' ')?;
        let step = match step {
            "image" => Step::Image,
            "data" => Step::Data,
            "setting" => Step::Setting,
            "start" => Step::Start,
            "replay" => Step::Replay,
            "extension" => Step::Extension,
            "table" => Step::Table,
            "index" => Step::Index,
            "expression" => Step::Expression,
            _ => return None,
        };
        Some(Self { step, state, text })
    }

    fn is_damage(&self) -> bool {
        let is_corruption = CORRUPTION_STATES.contains(&self.state);
        match self.step {
            Step::Data | Step::Replay => true,
            Step::Start => is_corruption || DAMAGE_AT_START.iter().any(|message| self.text.contains(message)),
            Step::Table | Step::Index | Step::Expression => is_corruption,
            Step::Image | Step::Setting | Step::Extension => false,
        }
    }

    /// Whether a function of the app cannot run in a check, as one that needs the `search_path`. No later proof could run it
    /// either, so the structure of its index is all that can be proven.
    fn is_fault_of_function(&self) -> bool {
        self.step == Step::Expression && !MACHINE_CLASSES.iter().any(|class| self.state.starts_with(class))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn function_that_needs_the_search_path_is_no_damage() {
        assert_eq!(verdict(""), Integrity::Sound);
        assert_eq!(verdict("expression 42883 function unaccent(text) does not exist\n"), Integrity::Sound);
    }

    #[test]
    fn checks_that_could_not_run_prove_nothing() {
        for line in [
            "expression 53200 out of memory",
            "expression 58P01 could not access file \"$libdir/postgis-3\"",
            "index 42883 no such function",
            "table 53100 No space left on device",
            "start 22023 FATAL:  invalid value for parameter",
            "image 00000 This image has PostgreSQL 17",
            "XX001",
        ] {
            assert!(matches!(verdict(line), Integrity::Unchecked(_)), "{line}");
        }
    }

    #[test]
    fn corruption_counts_whatever_else_has_failed() {
        for line in [
            "table XX001 invalid page in block 3",
            "index XX002 item order invariant violated",
            "expression XX001 heap tuple lacks matching index tuple",
            "start XX000 PANIC:  could not locate a valid checkpoint record at 0/1",
            "replay 00000 The replay of the WAL ended at 0/1, and not at 0/2.",
            "data 00000 The volume has no database",
        ] {
            let output = format!("index 53200 out of memory\n{line}\n");
            assert!(matches!(verdict(&output), Integrity::Damaged(text) if line.ends_with(&text)), "{line}");
        }
    }

    #[test]
    fn preflight_refuses_only_what_is_wrong_with_the_manifest() {
        let output =
            "setting 00000 LOG:  unrecognized configuration parameter \"a\"\nsetting 00000 FATAL:  errors";
        assert_eq!(
            refusal(output).as_deref(),
            Some(
                "PostgreSQL refuses the settings of the database: unrecognized configuration parameter \"a\""
            )
        );
        assert!(
            refusal("extension 0A000 postgis: not available").is_some_and(|text| text.contains("postgis"))
        );
        assert_eq!(refusal("start 53100 PANIC:  No space left on device"), None);
        assert_eq!(refusal(""), None);
    }
}
