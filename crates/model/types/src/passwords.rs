//! What a name or a value tells about being a password.
//!
//! These rules add protection, and never decide that a value may be shown: all that comes from a file of variables is
//! hidden anyway.

use std::ops::Range;

/// A value of this length that is not only a word is a password wherever it appears.
const DISTINCT_BYTES_MIN: usize = 8;
/// From this length on, a word is one too.
const DISTINCT_WORD_BYTES_MIN: usize = 16;

/// A name that ends in one of these holds a password.
const ENDINGS: &str = "PASSWORD PASSWD PASS PASSPHRASE SECRET SECRETS TOKEN KEY KEYS SALT PEPPER CREDENTIALS";
/// So does one that has `PASSWORD` or `SECRET` earlier, unless it has one of these words.
const SETTINGS: &str = "FILE PATH DIR URL URI ID NAME USER USERNAME LENGTH MIN MAX TTL TIMEOUT EXPIRY EXPIRATION TYPE \
                        MODE POLICY ENABLE ENABLED DISABLE DISABLED RESET ALGORITHM PROVIDER HOST PORT";
/// Coolify generates a key for `SERVICE_KIND_ID` of these kinds, and users bring those values with them.
const COOLIFY_KINDS: &str = "BASE64 REALBASE64 HEX PASSWORDWITHSYMBOLS";
/// The bundlers of frontends write the variables with these prefixes into the code that browsers get.
const FRONTEND_PREFIXES: [&str; 5] = ["VITE_", "REACT_APP_", "VUE_APP_", "NG_APP_", "GATSBY_"];

/// Whether a variable, a flag or a file of this name holds a password.
pub fn is_password_name(name: &str) -> bool {
    let name = normalized(name);
    if let Some(rest) = name.strip_prefix("SERVICE_")
        && let Some((kind, _)) = rest.split_once('_')
        && has_word(COOLIFY_KINDS, kind)
    {
        return true;
    }

    let words: Vec<&str> = name.split('_').filter(|word| !is_number_or_encoding(word)).collect();
    let Some(&last) = words.last().filter(|_| !is_public_name(&name)) else { return false };

    let has_ending = last != "BYPASS" && ENDINGS.split(' ').any(|ending| last.ends_with(ending));
    let has_short_ending = words.len() > 1 && has_word("PWD PW AUTH", last);
    let mentions_password = words.iter().any(|word| has_word("PASSWORD SECRET", word));
    let is_setting = words.iter().any(|word| has_word(SETTINGS, word));
    has_ending || has_short_ending || (mentions_password && !is_setting)
}

/// Whether a variable of this name is published on purpose, as `VITE_MAPS_KEY` is.
pub fn is_public_name(name: &str) -> bool {
    let name = normalized(name);
    let has_any = |list: &str| name.split('_').any(|word| has_word(list, word));
    let is_for_frontend = FRONTEND_PREFIXES.iter().any(|prefix| name.starts_with(prefix));
    has_any("PUBLIC PUBLISHABLE") || (is_for_frontend && !has_any("PASSWORD SECRET"))
}

/// Whether a value is too long to be in a text by chance.
pub fn is_distinct(value: &str) -> bool {
    let is_word = value.bytes().all(|byte| byte.is_ascii_lowercase() || b"-_".contains(&byte));
    value.len() >= if is_word { DISTINCT_WORD_BYTES_MIN } else { DISTINCT_BYTES_MIN }
}

/// The password in `scheme://user:password@host`, or in Go's `user:password@tcp(host)`.
pub fn password_in_url(word: &str) -> Option<Range<usize>> {
    let start = match word.find("://") {
        Some(index) => index + 3,
        None if word.contains("@tcp(") => 0,
        None => return None,
    };
    let authority = word[start..].split('/').next()?;
    let (credentials, _host) = authority.rsplit_once('@')?;
    let (user, _password) = credentials.split_once(':')?;
    Some(start + user.len() + 1..start + credentials.len())
}

/// Whether a list of words with spaces between them has this one.
pub fn has_word(list: &str, word: &str) -> bool {
    list.split_whitespace().any(|listed| listed == word)
}

fn normalized(name: &str) -> String {
    name.chars()
        .map(|char| if char.is_ascii_alphanumeric() { char.to_ascii_uppercase() } else { '_' })
        .collect()
}

fn is_number_or_encoding(word: &str) -> bool {
    word.bytes().all(|byte| byte.is_ascii_digit()) || has_word("BASE HASH HEX B64 BASE64", word)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_that_a_frontend_publishes_is_no_password() {
        for name in
            ["VITE_FIREBASE_API_KEY", "REACT_APP_MAPS_KEY", "NEXT_PUBLIC_TOKEN", "STRIPE_PUBLISHABLE_KEY"]
        {
            assert!(!is_password_name(name), "{name}");
        }
        for name in ["FIREBASE_API_KEY", "VITE_CLIENT_SECRET", "db-password"] {
            assert!(is_password_name(name), "{name}");
        }
    }
}
