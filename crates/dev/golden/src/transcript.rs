//! Snapshots of whole transcripts. A snapshot holds one real run, with its layout, so that a reviewer sees what a user sees.

use std::{fs, path::Path};

use crate::{HOW_TO_UPDATE, updating, wording::without_values};

/// The body of [`assert_transcript!`](crate::assert_transcript). `source` is relative to the workspace, as `file!()` gives it.
#[track_caller]
pub fn check(source: &str, name: &str, output: &str) {
    let snapshot = Path::new(source).with_file_name("transcripts").join(format!("{name}.txt"));
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..").join(&snapshot);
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
    let mut is_at_line_start = false;
    let mut characters = output.chars();

    while let Some(character) = characters.next() {
        match character {
            '\r' => is_at_line_start = true,
            '\n' => lines.push(String::new()),
            '\x1b' => {
                // An escape sequence has parameters, and ends with a letter that names its command.
                let sequence = characters.as_str();
                let end = sequence.find(|next: char| next.is_ascii_alphabetic()).unwrap_or(sequence.len());
                let (parameters, rest) = sequence.split_at(end);
                characters = rest.chars();
                match characters.next() {
                    // `A` moves the cursor up. The lines below the cursor will be redrawn, so they are dropped.
                    Some('A') => {
                        let rows = parameters.trim_start_matches('[').parse().unwrap_or(1);
                        lines.truncate(lines.len().saturating_sub(rows).max(1));
                    }
                    // `J` and `K` erase from the cursor on.
                    Some('J' | 'K') if is_at_line_start => lines.last_mut().expect("there is a line").clear(),
                    _ => {}
                }
            }
            _ => {
                // Text after a carriage return replaces the line.
                let line = lines.last_mut().expect("there is a line");
                if is_at_line_start {
                    line.clear();
                    is_at_line_start = false;
                }
                line.push(character);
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
