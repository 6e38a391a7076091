//! A minimal line diff of two texts.
//!
//! After Eugene W. Myers, "An O(ND) Difference Algorithm and Its Variations", 1986. A path goes through both texts at
//! once. `rows[edits][at]` is the number of lines of the first text consumed by the furthest path with `edits` edits,
//! of which `at` are deletions and the rest insertions.

/// The work limit, in lines and paths examined. Beyond it, everything between the first and last differing line is
/// shown as replaced.
const STEPS_MAX: usize = 1 << 20;

/// The lines of both texts in order, marked ` ` if unchanged, `-` if deleted and `+` if inserted.
pub(crate) fn between<'a>(before: &'a [String], after: &'a [String]) -> Vec<(char, &'a str)> {
    let front = before.iter().zip(after).take_while(|(one, other)| one == other).count();
    let first = &before[front..];
    let second = &after[front..];
    let back = first.iter().rev().zip(second.iter().rev()).take_while(|(one, other)| one == other).count();
    let first = &first[..first.len() - back];
    let second = &second[..second.len() - back];
    let all = |sign: char, lines: &'a [String]| lines.iter().map(move |line| (sign, line.as_str()));
    let middle = fewest(first, second).unwrap_or_else(|| all('-', first).chain(all('+', second)).collect());
    all(' ', &before[..front]).chain(middle).chain(all(' ', &before[before.len() - back..])).collect()
}

/// The shortest edit script; none if it exceeds the work limit.
fn fewest<'a>(before: &'a [String], after: &'a [String]) -> Option<Vec<(char, &'a str)>> {
    let mut rows: Vec<Vec<usize>> = Vec::new();
    let mut work: usize = 0;
    let mut is_done = false;
    while !is_done {
        let edits = rows.len();
        let mut row = Vec::with_capacity(edits + 1);
        for at in 0..=edits {
            let (from, _) = entered(&rows, edits, at);
            let past = from + edits - 2 * at;
            let same = before.iter().skip(from).zip(after.iter().skip(past));
            let same = same.take_while(|(one, other)| one == other).count();
            row.push(from + same);
            is_done |= from + same >= before.len() && past + same >= after.len();
            work += 1 + same;
            if work > STEPS_MAX {
                return None;
            }
        }
        rows.push(row);
    }
    Some(traced(&rows, before, after))
}

/// Where the last edit of the furthest path ends, and whether it is an insertion.
fn entered(rows: &[Vec<usize>], edits: usize, at: usize) -> (usize, bool) {
    let last = edits.checked_sub(1).map(|less| rows[less].as_slice()).unwrap_or_default();
    let inserted = last.get(at).map(|past| (*past, true));
    let removed = at.checked_sub(1).map(|less| (last[less] + 1, false));
    inserted.max(removed).unwrap_or_default()
}

/// Traces the complete path back from its end.
fn traced<'a>(rows: &[Vec<usize>], before: &'a [String], after: &'a [String]) -> Vec<(char, &'a str)> {
    let mut old = before.len();
    let mut new = after.len();
    let mut script = Vec::new();
    for edits in (0..rows.len()).rev() {
        let (from, is_inserted) = entered(rows, edits, (old + edits - new) / 2);
        while old > from {
            old -= 1;
            new -= 1;
            script.push((' ', before[old].as_str()));
        }
        if edits > 0 && is_inserted {
            new -= 1;
            script.push(('+', after[new].as_str()));
        } else if edits > 0 {
            old -= 1;
            script.push(('-', before[old].as_str()));
        }
    }
    script.reverse();
    script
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
        let text = |of: &str| (0..3000).map(|nth| format!("{of} {nth}")).collect::<Vec<_>>();
        let before = text("old");
        let after = text("new");
        assert_eq!(fewest(&before, &after), None);
        let script = between(&before, &after);
        assert_eq!((script.len(), script[0], script[3000]), (6000, ('-', "old 0"), ('+', "new 0")));
    }
}
