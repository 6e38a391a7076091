//! Warnings about wrong clocks.

use holdfast_log::Clocks;
use holdfast_types::{DurationMs, NodeId, Timestamp, limits};

const HINT: &str = "check each machine's clock with `timedatectl`";

/// The problem with the clock of a member.
pub fn trouble(clocks: &Clocks, node: NodeId) -> Option<String> {
    let skew = describe_skew(*clocks.members.get(&node)?)?;
    match (clocks.off.contains(&node), clocks.agree) {
        (true, _) => Some(format!("its clock is {skew} the others")),
        (false, false) => Some(format!("its clock is {skew} another, and no majority agrees")),
        (false, true) => None,
    }
}

/// The problem with the clock of this server.
pub fn warning(clocks: &Clocks) -> Option<String> {
    if clocks.is_off {
        let ahead_ms = clocks.time.map(|time| clocks.own.as_ms().wrapping_sub(time.as_ms()).cast_signed());
        let skew = ahead_ms.and_then(describe_skew).unwrap_or_else(|| "out of sync with".to_owned());
        return Some(format!("the clock of this member is {skew} the others, so it cannot lead; {HINT}"));
    }

    if !clocks.agree && clocks.members.values().any(|ahead_ms| describe_skew(*ahead_ms).is_some()) {
        return Some(format!("the members' clocks differ, and no majority of them agrees; {HINT}"));
    }
    None
}

/// The warning that the log's time is ahead of the clocks.
pub fn of_log(ahead: Option<DurationMs>) -> Option<String> {
    let ahead = ahead?.roughly();
    Some(format!(
        "the log's time is {ahead} ahead of the clocks: it was written with a wrong clock and is corrected \
         once the clocks agree; {HINT}"
    ))
}

/// The current time of a member by its own clock, which the times of its files refer to.
pub fn of(clocks: &Clocks, node: NodeId) -> Timestamp {
    let ahead = clocks.members.get(&node).copied().unwrap_or_default();
    Timestamp::from_ms(clocks.time.unwrap_or(clocks.own).as_ms().saturating_add_signed(ahead))
}

/// Describes how far a clock is off; none if the difference is within the limit.
fn describe_skew(ahead_ms: i64) -> Option<String> {
    let skew = DurationMs::from_ms(ahead_ms.unsigned_abs());
    if skew <= limits::CLOCK_SKEW_MAX {
        return None;
    }

    let direction = if ahead_ms > 0 { "ahead of" } else { "behind" };
    Some(format!("{} {direction}", skew.roughly()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_golden::assert_wording;
    use holdfast_server_core::fixtures::id;

    const HOUR: i64 = 3_600_000;

    /// Member 1 of three, whose clocks are so far ahead, as it knows them.
    fn clocks(ahead: [i64; 3], off: &[u128]) -> Clocks {
        let time = Timestamp::from_ms(1_800_000_000_000);
        Clocks {
            own: Timestamp::from_ms(time.as_ms().saturating_add_signed(ahead[0])),
            members: (1..).map(id).zip(ahead).collect(),
            off: off.iter().copied().map(id).collect(),
            is_off: off.contains(&1),
            ..Clocks::of_one(time)
        }
    }

    #[test]
    fn reports_skewed_clock_with_member_and_offset() {
        let one = clocks([2 * HOUR + 900, 0, 400], &[1]);
        assert_eq!(trouble(&one, id(1)).as_deref(), Some("its clock is 2h ahead of the others"));
        assert_eq!(trouble(&one, id(2)), None);
        let message = warning(&one).expect("it is off");
        assert_wording!("own clock is ahead", message);
        assert!(message.contains("2h"), "{message}");
        let other = clocks([0, -HOUR / 2, 0], &[2]);
        assert_eq!(trouble(&other, id(2)).as_deref(), Some("its clock is 30m behind the others"));
        assert_eq!(warning(&other), None, "only the skewed member warns");
        assert_eq!(of(&other, id(2)).as_ms(), other.own.as_ms() - 1_800_000);
    }

    #[test]
    fn blames_no_member_when_all_clocks_disagree() {
        let all = Clocks { agree: false, ..clocks([2 * HOUR, 0, -HOUR], &[]) };
        assert_wording!("member among clocks that disagree", trouble(&all, id(1)).expect("a reason"));
        assert_wording!("warning when all clocks disagree", warning(&all).expect("a reason"));
        assert_eq!(trouble(&all, id(2)), None);
        assert_eq!(warning(&Clocks { agree: false, ..clocks([0, 3, 9], &[]) }), None, "too few are known");
    }
}
