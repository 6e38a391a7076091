//! Signals that stop a program.

use crate::{ParseError, text_values::as_text};
use std::{fmt, str::FromStr};

/// A signal, by the numbers of Linux. Text forms are those that images use for `STOPSIGNAL`: a name with or without
/// `SIG`, `RTMIN+3`, or a number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StopSignal(u8);

/// The names are from `signal(7)`, with the numbers of x86 and Arm.
#[rustfmt::skip]
const NAMES: [(&str, u8); 33] = [
    ("HUP", 1), ("INT", 2), ("QUIT", 3), ("ILL", 4), ("TRAP", 5), ("ABRT", 6), ("BUS", 7), ("FPE", 8), ("KILL", 9),
    ("USR1", 10), ("SEGV", 11), ("USR2", 12), ("PIPE", 13), ("ALRM", 14), ("TERM", 15), ("STKFLT", 16), ("CHLD", 17),
    ("CONT", 18), ("STOP", 19), ("TSTP", 20), ("TTIN", 21), ("TTOU", 22), ("URG", 23), ("XCPU", 24), ("XFSZ", 25),
    ("VTALRM", 26), ("PROF", 27), ("WINCH", 28), ("IO", 29), ("PWR", 30), ("SYS", 31), ("IOT", 6), ("POLL", 29),
];

/// The range of real-time signals, as the C library numbers them: it reserves 32 and 33.
const REALTIME: std::ops::RangeInclusive<u8> = 34..=64;

impl StopSignal {
    /// The default stop signal.
    pub const TERM: Self = Self(15);

    /// The signal that kills a program.
    pub const KILL: Self = Self(9);

    /// What Ctrl-C sends.
    pub const INT: Self = Self(2);

    /// The number of the signal in the kernel.
    pub const fn number(self) -> i32 {
        self.0 as i32
    }
}

impl FromStr for StopSignal {
    type Err = ParseError;
    fn from_str(text: &str) -> Result<Self, ParseError> {
        let uppercase = text.trim().to_ascii_uppercase();
        let name = uppercase.strip_prefix("SIG").unwrap_or(&uppercase);
        signal_number(name).map(Self).ok_or_else(|| {
            ParseError::new(
                "signal",
                text,
                "expected a name or a number of signal(7), as in \"SIGINT\", \"QUIT\", \"SIGRTMIN+3\" or \
                 \"2\"",
            )
        })
    }
}

/// The number of a signal that is written without `SIG`: `INT`, `RTMIN+3` or `2`.
fn signal_number(name: &str) -> Option<u8> {
    if let Some((_, number)) = NAMES.iter().find(|(known, _)| *known == name) {
        return Some(*number);
    }

    let realtime_number = if let Some(rest) = name.strip_prefix("RTMIN") {
        REALTIME.start().checked_add(parse_offset(rest, '+')?)
    } else if let Some(rest) = name.strip_prefix("RTMAX") {
        REALTIME.end().checked_sub(parse_offset(rest, '-')?)
    } else {
        return name.parse().ok().filter(|number| (1..=31).contains(number) || REALTIME.contains(number));
    };
    realtime_number.filter(|number| REALTIME.contains(number))
}

fn parse_offset(text: &str, sign: char) -> Option<u8> {
    if text.is_empty() { Some(0) } else { text.strip_prefix(sign)?.parse().ok() }
}

impl fmt::Display for StopSignal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match NAMES.iter().find(|(_, number)| *number == self.0) {
            Some((name, _)) => write!(f, "SIG{name}"),
            None if self.0 == *REALTIME.start() => f.write_str("SIGRTMIN"),
            None => write!(f, "SIGRTMIN+{}", self.0 - REALTIME.start()),
        }
    }
}

crate::text_values::plain_schema!(StopSignal, "signal", ["string", "integer"]);
as_text!(StopSignal, "the name or number of a signal, as in \"SIGINT\" or 2");

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signal_names_match_image_convention() {
        for (text, number, shown) in [
            ("SIGTERM", 15, "SIGTERM"),
            ("int", 2, "SIGINT"),
            ("3", 3, "SIGQUIT"),
            ("SIGRTMIN+3", 37, "SIGRTMIN+3"),
            ("RTMIN", 34, "SIGRTMIN"),
            ("rtmax-14", 50, "SIGRTMIN+16"),
            ("37", 37, "SIGRTMIN+3"),
            ("SIGWINCH", 28, "SIGWINCH"),
            ("POLL", 29, "SIGIO"),
        ] {
            let signal: StopSignal = text.parse().unwrap_or_else(|error| panic!("{text}: {error}"));
            assert_eq!((signal.number(), signal.to_string().as_str()), (number, shown), "{text}");
            assert_eq!(shown.parse(), Ok(signal), "{shown}");
        }
        for bad in
            ["", "SIG", "TERMINATE", "0", "32", "33", "65", "-1", "RTMIN+31", "RTMIN3", "RTMAX+1", "RTMAX-31"]
        {
            assert!(bad.parse::<StopSignal>().is_err(), "{bad:?}");
        }
    }
}
