//! Snapshots of messages. Each entry is a line with its label, followed by the message's lines, which are indented.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, Read},
    path::{Path, PathBuf},
    sync::Mutex,
};

use crate::{HOW_TO_UPDATE, updating};

const INDENT: &str = "    ";

/// The indented lines of each message, by label.
type Snapshot = BTreeMap<String, String>;

/// The entries that this process has written, by snapshot and label.
static WRITTEN: Mutex<BTreeMap<(PathBuf, String), String>> = Mutex::new(BTreeMap::new());

/// The body of [`assert_wording!`](crate::assert_wording). `source` is relative to the workspace, as `file!()` gives it.
#[track_caller]
pub fn check(source: &str, label: &str, message: &str) {
    let snapshot = Path::new(source).with_extension("wording");
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..").join(&snapshot);
    let actual = without_values(message);
    assert!(!actual.is_empty(), "the message for `{label}` is empty");
    // The test harness shows this line if the test fails.
    println!("{label}: {message:?}");
    if updating() {
        let earlier = WRITTEN.lock().expect("no panic").insert((snapshot, label.to_owned()), actual.clone());
        assert!(earlier.is_none_or(|lines| lines == actual), "`{label}` is the label of different messages");
        return update(&path, label, actual).expect("the snapshot can be written");
    }
    let expected = parse(&fs::read_to_string(&path).unwrap_or_default()).remove(label).unwrap_or_default();
    assert!(
        expected == actual,
        "`{label}` in {} is\n{expected}but the message is\n{actual}{HOW_TO_UPDATE}",
        snapshot.display()
    );
}

/// Sets one entry. Tests run in processes of their own, so the file is locked meanwhile.
fn update(path: &Path, label: &str, lines: String) -> io::Result<()> {
    let mut file = File::options().read(true).append(true).create(true).open(path)?;
    file.lock()?;
    let mut text = String::new();
    file.read_to_string(&mut text)?;
    let mut snapshot = parse(&text);
    snapshot.insert(label.to_owned(), lines);
    fs::write(path, snapshot.iter().map(|(label, lines)| format!("{label}\n{lines}")).collect::<String>())
}

fn parse(text: &str) -> Snapshot {
    let mut entries: Vec<(String, String)> = Vec::new();
    for line in text.lines() {
        match entries.last_mut() {
            Some((_, lines)) if line.starts_with(INDENT) => *lines += &format!("{line}\n"),
            _ => entries.push((line.to_owned(), String::new())),
        }
    }
    entries.into_iter().collect()
}

/// Returns the lines of `message` as a snapshot has them. Empty lines and the padding of tables are left out.
pub(crate) fn without_values(message: &str) -> String {
    let mut lines = String::new();
    for line in message.lines().filter(|line| !line.trim().is_empty()) {
        let mut words: Vec<&str> =
            line.split_whitespace().map(|word| if is_value(word) { "…" } else { word }).collect();
        // A duration is `1m 5s` in one run and `59s` in the next.
        words.dedup_by(|word, previous| *word == "…" && *previous == "…");
        lines += &format!("{INDENT}{}\n", words.join(" "));
    }
    lines
}

fn is_value(word: &str) -> bool {
    // A short id, such as `ins_ABCDEF`, may happen to have no digit.
    let is_id = word.as_bytes().windows(3).any(|part| matches!(part, [b'a'..=b'z', b'_', b'A'..=b'Z']));
    is_id || word.contains(|letter: char| letter.is_ascii_digit() || ['/', '…'].contains(&letter))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_and_padding_are_left_out() {
        let message = "Port 8080 of /run/app   is taken by ins_ABCDEF since 1m 5s\n\n  Stop it.";
        assert_eq!(without_values(message), "    Port … of … is taken by … since …\n    Stop it.\n");
    }

    #[test]
    fn update_replaces_one_entry_and_keeps_the_others() {
        let path = std::env::temp_dir().join(format!("holdfast-golden-{}.wording", std::process::id()));
        for (label, message) in
            [("full", "The disk is full.\nFree some."), ("busy", "It is busy."), ("full", "No room.")]
        {
            update(&path, label, without_values(message)).unwrap();
        }
        let text = fs::read_to_string(&path).unwrap();
        fs::remove_file(&path).unwrap();
        assert_eq!(text, "busy\n    It is busy.\nfull\n    No room.\n");
    }
}
