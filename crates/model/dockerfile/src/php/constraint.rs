//! Composer's constraints on versions. They differ from those of npm: `~8.1` allows 8.4, and a single `|` means "or".

use crate::versions::version_numbers;

/// Stands for the patch number of the newest release of a line, which Debian keeps up with.
const NEWEST_PATCH: u32 = 999;

/// Whether the newest release of a line, such as `8.4`, meets the constraint.
pub(super) fn allows(constraint: &str, line: &str) -> bool {
    let mut version = version_numbers(line);
    version.push(NEWEST_PATCH);

    let mut alternatives = constraint.split('|').filter(|alternative| !alternative.trim().is_empty());
    alternatives.any(|alternative| meets_all(&version, alternative))
}

fn meets_all(version: &[u32], comparisons: &str) -> bool {
    if let Some((low, high)) = comparisons.split_once(" - ") {
        let high = version_numbers(high);
        return version >= &version_numbers(low)[..] && (version < &high[..] || version.starts_with(&high));
    }

    // An operator may be set apart from its version, as in `>= 8.1`.
    let mut operator = String::new();
    for word in comparisons.split([' ', ',']) {
        let number = word.trim_start_matches(['<', '>', '=', '!', '^', '~']);
        operator += &word[..word.len() - number.len()];
        if number.is_empty() {
            continue;
        }
        if !meets(version, &operator, number) {
            return false;
        }
        operator.clear();
    }
    true
}

fn meets(version: &[u32], operator: &str, number: &str) -> bool {
    let bound = version_numbers(number);
    let bound = bound.as_slice();
    if bound.is_empty() {
        return number.starts_with(['*', '@']);
    }

    match operator {
        ">=" | ">" => version >= bound,
        "<=" | "<" => version < bound,
        "!=" | "<>" => !(number.ends_with('*') && version.starts_with(bound)),
        "^" => version >= bound && version.starts_with(&bound[..1]),
        // The last number that is given may grow.
        "~" => version >= bound && version.starts_with(&bound[..(bound.len() - 1).max(1)]),
        _ => version.starts_with(bound),
    }
}
