//! A minimal line diff of two texts.

use similar::{
    DiffOp,
    algorithms::{Capture, myers},
};
use std::time::{Duration, Instant};

/// Texts with at most so many lines together are compared without a deadline, in less than a million steps.
const UNTIMED_LINES_MAX: usize = 1000;
/// How long the search for common lines may take in longer texts. The parts that it has not compared by then are shown
/// as replaced. So a diff is always complete, but two calls can give different results.
const SEARCH_TIMEOUT: Duration = Duration::from_millis(20);

/// The lines of both texts in order, marked ` ` if unchanged, `-` if deleted and `+` if inserted. Between two unchanged
/// lines the deleted lines come first.
pub(crate) fn between<'a>(before: &'a [String], after: &'a [String]) -> Vec<(char, &'a str)> {
    let is_long = before.len() + after.len() > UNTIMED_LINES_MAX;
    let deadline = if is_long { Some(Instant::now() + SEARCH_TIMEOUT) } else { None };
    let mut found = Capture::new();
    let Ok(()) =
        myers::diff_deadline_raw(&mut found, before, 0..before.len(), after, 0..after.len(), deadline);

    let mut script = Vec::new();
    let mut old_end = 0;
    let mut new_end = 0;
    for operation in found.into_ops() {
        let DiffOp::Equal { old_index, new_index, len } = operation else { continue };
        script.extend(marked('-', &before[old_end..old_index]));
        script.extend(marked('+', &after[new_end..new_index]));

        old_end = old_index + len;
        new_end = new_index + len;
        script.extend(marked(' ', &before[old_index..old_end]));
    }

    script.extend(marked('-', &before[old_end..]));
    script.extend(marked('+', &after[new_end..]));
    script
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
    fn expensive_diff_falls_back_to_full_replacement() {
        // A search without a limit would find one common line.
        let before: Vec<String> = (0..50_000).map(|nth| nth.to_string()).collect();
        let after: Vec<String> = before.iter().rev().cloned().collect();

        let script = between(&before, &after);
        assert_eq!((script.len(), script[0], script[50_000]), (100_000, ('-', "0"), ('+', "49999")));
    }
}
