//! Amounts of memory and processor time.

use crate::ParseError;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::{fmt, str::FromStr};

/// A number of bytes. Text form is a whole number and one of `B`, `Ki`, `Mi`, `Gi`, `Ti`. Also read are `1.5Gi`, and
/// `512MB`, `512M` or `1g`, which are powers of 1024 as in Docker.
///
/// The unit is never left out: `256` could mean bytes or mebibytes, and a wrong guess is an outage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ByteSize(u64);

const UNITS: [(&str, u32); 5] = [("Ti", 40), ("Gi", 30), ("Mi", 20), ("Ki", 10), ("B", 0)];

impl ByteSize {
    pub const fn from_bytes(bytes: u64) -> Self {
        Self(bytes)
    }
    pub const fn from_mib(mib: u64) -> Self {
        Self(mib << 20)
    }
    /// The number of bytes.
    pub const fn bytes(self) -> u64 {
        self.0
    }
}

impl FromStr for ByteSize {
    type Err = ParseError;
    fn from_str(text: &str) -> Result<Self, ParseError> {
        let error = |why| ParseError::new("size", text, why);
        let digits = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
        let unit = &text[digits.len()..];
        let digits = digits.trim_end();
        if unit.is_empty() {
            return Err(error("expected a unit: B, Ki, Mi, Gi or Ti, as in \"256Mi\""));
        }
        let is_unit = |known: &str| {
            let endings: &[&str] = if known == "B" { &[""] } else { &["", "i", "b", "ib"] };
            endings.iter().any(|ending| unit.eq_ignore_ascii_case(&format!("{}{ending}", &known[..1])))
        };
        let (_, shift) = UNITS
            .into_iter()
            .find(|(known, _)| is_unit(known))
            .ok_or_else(|| error("unknown unit; the units are B, Ki, Mi, Gi and Ti, as in \"256Mi\""))?;
        let (whole, fraction) = digits.split_once('.').filter(|_| shift > 0).unwrap_or((digits, "0"));
        let is_fraction = fraction.len() <= 9 && fraction.bytes().all(|byte| byte.is_ascii_digit());
        let (Ok(whole), Ok(numerator), true) = (whole.parse::<u64>(), fraction.parse::<u64>(), is_fraction)
        else {
            return Err(error("expected a number before the unit, as in \"256Mi\" or \"1.5Gi\""));
        };
        // A fraction is rounded up to the next smaller unit, so that it prints as a round number.
        let rest = (numerator << 10).div_ceil(10_u64.pow(fraction.len() as u32)) << shift.saturating_sub(10);
        let bytes = whole.checked_mul(1 << shift).and_then(|bytes| bytes.checked_add(rest));
        bytes.map(Self).ok_or_else(|| error("is too large"))
    }
}

impl fmt::Display for ByteSize {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (unit, shift) = UNITS
            .iter()
            .find(|(_, shift)| self.0 != 0 && self.0.trailing_zeros() >= *shift)
            .unwrap_or(&("B", 0));
        write!(f, "{}{unit}", self.0 >> shift)
    }
}

crate::text_values::plain_schema!(ByteSize, "size", "string");

impl Serialize for ByteSize {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        if to.is_human_readable() { to.collect_str(self) } else { self.0.serialize(to) }
    }
}

impl<'de> Deserialize<'de> for ByteSize {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        if from.is_human_readable() {
            String::deserialize(from)?.parse().map_err(serde::de::Error::custom)
        } else {
            u64::deserialize(from).map(Self)
        }
    }
}

/// Processor time in thousandths of one core. In readable formats it is a number of cores: `0.5`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MilliCpu(u32);

impl MilliCpu {
    /// This many thousandths of a core.
    pub const fn new(milli: u32) -> Self {
        Self(milli)
    }
    pub const fn get(self) -> u32 {
        self.0
    }
    /// From a number of cores, rounded to a thousandth; `None` unless finite and within 0..=1024.
    pub fn from_cores(cores: f64) -> Option<Self> {
        (cores.is_finite() && (0.0..=1024.0).contains(&cores)).then(|| Self((cores * 1000.0).round() as u32))
    }
}

impl fmt::Display for MilliCpu {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", f64::from(self.0) / 1000.0)
    }
}

crate::text_values::plain_schema!(MilliCpu, "cores", "number");

impl Serialize for MilliCpu {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        if to.is_human_readable() { (f64::from(self.0) / 1000.0).serialize(to) } else { self.0.serialize(to) }
    }
}

impl<'de> Deserialize<'de> for MilliCpu {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        if from.is_human_readable() {
            Self::from_cores(f64::deserialize(from)?)
                .ok_or_else(|| serde::de::Error::custom("cpu must be a number of cores from 0 to 1024"))
        } else {
            u32::deserialize(from).map(Self)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_size_needs_its_unit() {
        assert_eq!("256Mi".parse(), Ok(ByteSize::from_mib(256)));
        assert_eq!("1Gi".parse::<ByteSize>().map(|size| size.to_string()), Ok("1Gi".into()));
        assert!("256".parse::<ByteSize>().expect_err("no unit").why.contains("unit"));
        assert!("99999999999Ti".parse::<ByteSize>().is_err());
        assert!("-1Mi".parse::<ByteSize>().is_err());
    }

    #[test]
    fn reads_sizes_as_docker_writes_them() {
        let shown = |text: &str| text.parse::<ByteSize>().map(|size| size.to_string()).ok();
        let texts = ["512MB", "512M", "512 MiB", "1g", "1.5Gi", "0.1G", "64kb", "7b"];
        let sizes = ["512Mi", "512Mi", "512Mi", "1Gi", "1536Mi", "103Mi", "64Ki", "7B"];
        assert_eq!(texts.map(shown), sizes.map(|size| Some(size.to_owned())));
        for bad in ["1.5B", "1.Gi", ".5Gi", "1.-5Gi", "1.+5Gi", "1,5Gi", "1Bi", "1Pi", "1e3Mi", "Mi"] {
            assert_eq!(shown(bad), None, "{bad}");
        }
    }
}
