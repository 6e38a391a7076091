//! Time-based one-time passwords as RFC 6238 defines them, with the parameters that every authenticator app supports:
//! HMAC-SHA1, six digits and steps of 30 seconds.

use data_encoding::BASE32_NOPAD;
use holdfast_domain::second_factor::TimeStep;
use holdfast_types::{DurationMs, Timestamp};
use ring::hmac;

/// How long one code is shown.
pub const STEP: DurationMs = DurationMs::from_secs(30);
/// The steps by which the clock of an app may be ahead or behind.
const TOLERANCE_STEPS: u64 = 1;
const DIGITS: usize = 6;
/// The length of a secret that RFC 4226 recommends.
pub(super) const SECRET_BYTES: usize = 20;

/// The secret that a server shares with an authenticator app.
pub struct Secret(pub(super) [u8; SECRET_BYTES]);

impl Secret {
    /// Reads a secret as an authenticator app does.
    pub fn from_base32(text: &str) -> Option<Self> {
        let bytes = BASE32_NOPAD.decode(text.as_bytes()).ok()?;
        bytes.try_into().ok().map(Self)
    }

    /// The code that an app shows at a time.
    pub fn code_at(&self, time: Timestamp) -> String {
        format!("{:0DIGITS$}", self.number_of(step_at(time)))
    }

    pub(super) fn base32(&self) -> String {
        BASE32_NOPAD.encode(&self.0)
    }

    /// The step near `now` that has this code. If two have it, the later one counts, so that it works only once.
    pub(super) fn step_of(&self, code: u32, now: Timestamp) -> Option<TimeStep> {
        let current = step_at(now).0;

        let mut found = None;
        for step in current.saturating_sub(TOLERANCE_STEPS)..=current + TOLERANCE_STEPS {
            if self.number_of(TimeStep(step)) == code {
                found = Some(TimeStep(step));
            }
        }
        found
    }

    /// The dynamic truncation of RFC 4226, section 5.3.
    fn number_of(&self, step: TimeStep) -> u32 {
        let key = hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, &self.0);
        let tag = hmac::sign(&key, &step.0.to_be_bytes());
        let hash = tag.as_ref();

        let offset = usize::from(hash[hash.len() - 1] & 0x0f);
        let bytes = [hash[offset] & 0x7f, hash[offset + 1], hash[offset + 2], hash[offset + 3]];
        u32::from_be_bytes(bytes) % 10_u32.pow(DIGITS as u32)
    }
}

/// The number in a text that has the form of an app's code. Apps show a space in the middle, which users may type.
pub(super) fn parse(text: &str) -> Option<u32> {
    let digits: String = text.split_whitespace().collect();
    if digits.len() != DIGITS || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    digits.parse().ok()
}

fn step_at(time: Timestamp) -> TimeStep {
    TimeStep(time.as_ms() / STEP.as_ms())
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECRET: Secret = Secret(*b"12345678901234567890");

    fn at(seconds: u64) -> Timestamp {
        Timestamp::from_ms(seconds * 1000)
    }

    /// Appendix B of the RFC has codes of eight digits. Shorter codes are their ends.
    #[test]
    fn codes_match_the_vectors_of_rfc_6238() {
        for (seconds, code) in [
            (59, "94287082"),
            (1_111_111_109, "07081804"),
            (1_111_111_111, "14050471"),
            (1_234_567_890, "89005924"),
            (2_000_000_000, "69279037"),
            (20_000_000_000, "65353130"),
        ] {
            assert_eq!(SECRET.code_at(at(seconds)), code[2..]);
        }
        assert_eq!(SECRET.base32(), "GEZDGNBVGY3TQOJQGEZDGNBVGY3TQOJQ");
    }

    #[test]
    fn clock_may_differ_by_one_step() {
        let code = parse(&SECRET.code_at(at(3000))).expect("a code");

        for seconds in [2970, 3000, 3059] {
            assert_eq!(SECRET.step_of(code, at(seconds)), Some(TimeStep(100)));
        }
        for seconds in [2969, 3060] {
            assert_eq!(SECRET.step_of(code, at(seconds)), None);
        }
    }

    #[test]
    fn only_six_digits_are_a_code() {
        assert_eq!(parse(" 005 924 "), Some(5924));
        for text in ["", "5924", "+05924", "0005924", "abcdef"] {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
