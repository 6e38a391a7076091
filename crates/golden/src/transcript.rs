//! Snapshots of whole transcripts. A snapshot holds one real run, with its layout, so that a reviewer sees what a user sees.

use std::{fs, path::Path};

use crate::{HOW_TO_UPDATE, updating, wording::without_values};

/// The body of [`assert_transcript!`](crate::assert_transcript). `source` is relative to the workspace, as `file!()` gives it.
#[track_caller]
pub fn check(source: &str, name: &str, output: &str) {
    let snapshot = Path::new(source).with_file_name("transcripts").join(format!("{name}.txt"));
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(&snapshot);
    let actual = screen(output);
    assert!(!actual.is_empty(), "the transcript `{name}` is empty");
    let expected = fs::read_to_string(&path).unwrap_or_default();
    if without_values(&expected) == without_values(&actual) {
        return;
    }
    assert!(
        updating(),
        "{} is\n{expected}\nbut the output is\n{actual}\n{HOW_TO_UPDATE}",
        snapshot.display()
    );
    fs::create_dir_all(path.parent().expect("the path has a folder")).expect("the folder can be made");
    fs::write(&path, actual).expect("the snapshot can be written");
}

/// Returns the text that stays on a terminal after `output`: without colours, and without lines that were redrawn.
pub fn screen(output: &str) -> String {
    let mut lines = vec![String::new()];
    let mut is_at_start = false;
    let mut letters = output.chars();
    while let Some(letter) = letters.next() {
        match letter {
            '\r' => is_at_start = true,
            '\n' => lines.push(String::new()),
            '\x1b' => {
                let rest = letters.as_str();
                let end = rest.find(|letter: char| letter.is_ascii_alphabetic()).unwrap_or(rest.len());
                letters = rest[end..].chars();
                match letters.next() {
                    Some('A') => {
                        let rows = rest[..end].trim_start_matches('[').parse().unwrap_or(1);
                        lines.truncate(lines.len().saturating_sub(rows).max(1));
                    }
                    Some('J' | 'K') if is_at_start => lines.last_mut().expect("there is a line").clear(),
                    _ => {}
                }
            }
            _ => {
                let line = lines.last_mut().expect("there is a line");
                if std::mem::take(&mut is_at_start) {
                    line.clear();
                }
                line.push(letter);
            }
        }
    }
    lines.join("\n").lines().map(|line| format!("{}\n", line.trim_end())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn screen_drops_colours_and_redrawn_lines() {
        let output = "plan\r\n\r\none\r\ntwo\r\x1b[1A\x1b[Jthree\r\x1b[J\x1b[32mlive\x1b[0m now\r\n";
        assert_eq!(screen(output), "plan\n\nlive now\n");
    }
}
