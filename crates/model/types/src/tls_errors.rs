//! The errors of rustls in words. It prints Unix times, and the names of its own types.

use crate::Timestamp;

/// The texts after which rustls prints a name such as `Other(OtherError(CaUsedAsEndEntity))`.
const BEFORE_NAMES: [&str; 5] = [
    "invalid peer certificate: ",
    "received fatal alert: ",
    "received corrupt message of type ",
    "peer is incompatible: ",
    "peer misbehaved: ",
];

/// Rewrites an error that may have one of rustls in it. Other texts are unchanged.
pub fn tls_in_words(why: &str) -> String {
    let why = with_dates(why);
    let Some((introduction, (before, rest))) =
        BEFORE_NAMES.iter().find_map(|words| Some((words, why.split_once(words)?)))
    else {
        return why;
    };
    if !rest.starts_with(|letter: char| letter.is_ascii_uppercase()) {
        return why;
    }

    let end = rest.find(|letter: char| !letter.is_ascii_alphanumeric() && !"()".contains(letter));
    let (names, after) = rest.split_at(end.unwrap_or(rest.len()));
    let name = names.split(['(', ')']).rfind(|name| name.starts_with(char::is_uppercase)).unwrap_or_default();
    match name {
        "InvalidContentType" => format!("{before}the server did not answer in TLS{after}"),
        "UnknownIssuer" => {
            format!("{before}this machine does not trust the issuer of the certificate{after}")
        }
        "CaUsedAsEndEntity" => {
            format!("{before}this machine does not trust the self-signed certificate{after}")
        }
        _ => format!("{before}{introduction}{}{after}", as_words(name)),
    }
}

/// `bad signature` for `BadSignature`.
fn as_words(name: &str) -> String {
    let mut words = String::new();
    let mut follows_lowercase = false;
    for letter in name.chars() {
        if letter.is_ascii_uppercase() && follows_lowercase {
            words.push(' ');
        }
        follows_lowercase = !letter.is_ascii_uppercase();
        words.push(letter.to_ascii_lowercase());
    }
    words
}

/// Rewrites the Unix times in a TLS library's certificate validity error as dates, and names the clock used. Other
/// texts are unchanged.
fn with_dates(why: &str) -> String {
    let kinds = [
        (
            "certificate expired: verification time ",
            "expired at",
            "a clock is wrong, or the certificate has to be renewed",
        ),
        ("certificate not valid yet: verification time ", "is not valid before", "a clock is wrong"),
    ];
    for (words, bounded, so) in kinds {
        let Some((before, rest)) = why.split_once(words) else { continue };
        let mut numbers =
            rest.split(|letter: char| !letter.is_ascii_digit()).filter_map(|text| text.parse::<u64>().ok());
        if let (Some(clock_seconds), Some(bound_seconds)) = (numbers.next(), numbers.next()) {
            let clock = Timestamp::from_ms(clock_seconds.saturating_mul(1000));
            let bound = Timestamp::from_ms(bound_seconds.saturating_mul(1000));
            return format!(
                "{before}the certificate {bounded} {bound}, and this machine's clock says {clock}: {so}"
            );
        }
    }
    why.to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificate_validity_error_includes_dates() {
        let seconds = "invalid peer certificate: certificate not valid yet: verification time 1700000000 (UNIX), but \
                       certificate is not valid before 1800000000 (100000000 seconds in future)";
        let dates = "invalid peer certificate: the certificate is not valid before 2027-01-15T08:00:00.000Z, and this \
                     machine's clock says 2023-11-14T22:13:20.000Z: a clock is wrong";
        assert_eq!(with_dates(seconds), dates);
        assert_eq!(with_dates("connection refused"), "connection refused");
    }

    #[test]
    fn names_of_types_become_words() {
        for (error, words) in [
            (
                "tls: invalid peer certificate: Other(OtherError(UnsupportedCertVersion))",
                "tls: invalid peer certificate: unsupported cert version",
            ),
            ("received fatal alert: UnknownCA; try again", "received fatal alert: unknown ca; try again"),
            ("received corrupt message of type InvalidContentType", "the server did not answer in TLS"),
            ("invalid peer certificate: not valid for name", "invalid peer certificate: not valid for name"),
        ] {
            assert_eq!(tls_in_words(error), words);
        }
    }
}
