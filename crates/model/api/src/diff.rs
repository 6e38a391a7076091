//! A minimal line diff of two texts.

use similar::{
    DiffOp,
    algorithms::{Capture, myers},
};
use std::{
    collections::HashSet,
    time::{Duration, Instant},
};

/// Texts with at most so many lines together are compared without a deadline, in less than a million steps.
const UNTIMED_LINES_MAX: usize = 1000;
/// How long the search for common lines may take in longer texts. The parts that it has not compared by then are shown
/// as replaced. So a diff is always complete, but two calls can give different results.
const SEARCH_TIMEOUT: Duration = Duration::from_millis(20);

/// Computes a line diff of two texts.
///
/// Returns each line with a mark: ` ` if it is unchanged, `-` if it is deleted and `+` if it is inserted. Within a
/// changed block, the deleted lines come first.
pub(crate) fn between<'a>(before: &'a [String], after: &'a [String]) -> Vec<(char, &'a str)> {
    // Only lines that occur in both texts can be unchanged. Leaving out all other lines makes the search much faster.
    let (old_positions, old_lines) = lines_also_in(before, after);
    let (new_positions, new_lines) = lines_also_in(after, before);

    let is_long = old_lines.len() + new_lines.len() > UNTIMED_LINES_MAX;
    let deadline = if is_long { Some(Instant::now() + SEARCH_TIMEOUT) } else { None };

    // `Capture` only collects the operations, so the search cannot fail.
    let mut capture = Capture::new();
    let Ok(()) = myers::diff_deadline_raw(
        &mut capture,
        &old_lines,
        0..old_lines.len(),
        &new_lines,
        0..new_lines.len(),
        deadline,
    );

    // Map each unchanged line back to its positions in the full texts. The lines that were skipped since the previous
    // unchanged line are deletions and insertions.
    let mut script = Vec::new();
    let mut old_end = 0;
    let mut new_end = 0;
    for operation in capture.into_ops() {
        let DiffOp::Equal { old_index, new_index, len } = operation else { continue };
        for offset in 0..len {
            let old_position = old_positions[old_index + offset];
            let new_position = new_positions[new_index + offset];
            script.extend(marked('-', &before[old_end..old_position]));
            script.extend(marked('+', &after[new_end..new_position]));
            script.push((' ', before[old_position].as_str()));

            old_end = old_position + 1;
            new_end = new_position + 1;
        }
    }

    script.extend(marked('-', &before[old_end..]));
    script.extend(marked('+', &after[new_end..]));
    script
}

/// The positions and the contents of the lines of `text` that `other_text` has too.
fn lines_also_in<'a>(text: &'a [String], other_text: &[String]) -> (Vec<usize>, Vec<&'a String>) {
    let other_lines: HashSet<&String> = other_text.iter().collect();
    text.iter().enumerate().filter(|(_, line)| other_lines.contains(line)).unzip()
}

fn marked(sign: char, lines: &[String]) -> impl Iterator<Item = (char, &str)> {
    lines.iter().map(move |line| (sign, line.as_str()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every text of up to four lines, each one of two.
    fn texts() -> Vec<Vec<String>> {
        let mut all = vec![Vec::new()];
        for from in 0..15 {
            for line in ["a", "b"] {
                let longer = [all[from].as_slice(), &[line.to_owned()]].concat();
                all.push(longer);
            }
        }
        all
    }

    /// How many lines two texts have in common, in this order.
    fn common(one: &[String], other: &[String]) -> usize {
        match (one.split_first(), other.split_first()) {
            (Some((a, one)), Some((b, other))) if a == b => 1 + common(one, other),
            (Some((_, less)), Some((_, fewer))) => common(less, other).max(common(one, fewer)),
            _ => 0,
        }
    }

    #[test]
    fn edit_script_is_complete_and_minimal() {
        for before in texts() {
            for after in texts() {
                let script = between(&before, &after);
                let of = |signs: [char; 2]| -> Vec<&str> {
                    script.iter().filter(|(sign, _)| signs.contains(sign)).map(|(_, line)| *line).collect()
                };
                assert_eq!(of([' ', '-']), before, "{script:?}");
                assert_eq!(of([' ', '+']), after, "{script:?}");
                assert_eq!(of([' ', ' ']).len(), common(&before, &after), "{script:?}");
            }
        }
    }

    #[test]
    fn many_edits_of_a_long_text_are_shown_exactly() {
        let before: Vec<String> = (0..30_000).map(|nth| format!("line {nth}")).collect();
        let mut after = before.clone();
        for line in after.iter_mut().step_by(10) {
            line.push_str(" edited");
        }

        let script = between(&before, &after);
        assert_eq!(script.iter().filter(|(sign, _)| *sign == '+').count(), 3000);
    }

    #[test]
    fn expensive_diff_falls_back_to_full_replacement() {
        // A search without a limit would find one common line.
        let before: Vec<String> = (0..50_000).map(|nth| nth.to_string()).collect();
        let after: Vec<String> = before.iter().rev().cloned().collect();

        let script = between(&before, &after);
        assert_eq!((script.len(), script[0], script[50_000]), (100_000, ('-', "0"), ('+', "49999")));
    }
}
