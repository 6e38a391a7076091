//! What a name or a value tells about being a password.
//!
//! These rules add protection, and never decide that a value may be shown: all that comes from a file of variables is
//! hidden anyway.

use crate::secret_reference;
use std::ops::Range;

/// A shorter password is in ordinary words too often.
const PASSWORD_BYTES_MIN: usize = 4;
/// A value of this length that is not only a word is a password wherever it appears.
const DISTINCT_BYTES_MIN: usize = 8;
/// From this length on, a word is one too.
const DISTINCT_WORD_BYTES_MIN: usize = 16;
/// How often a generated word changes between digits, capitals and small letters. A name with a year does so twice.
const RANDOM_CHANGES_MIN: usize = 4;

/// A name that ends in one of these holds a password.
const ENDINGS: &str =
    "PASSWORD PASSWORT PASSWD PASS PASSPHRASE SECRET SECRETS TOKEN KEY KEYS SALT PEPPER CREDENTIALS";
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
    let has_short_ending = words.len() > 1 && has_word("PWD PW AUTH PSK", last);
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

/// Whether a word looks generated, as a key or a UUID does: it is long, and often changes between digits and letters.
pub fn is_random(word: &str) -> bool {
    let is_change = |[before, after]: &[u8; 2]| {
        let is_inside = before.is_ascii_alphanumeric() && after.is_ascii_alphanumeric();
        let begins_capital = before.is_ascii_lowercase() && after.is_ascii_uppercase();
        is_inside && (begins_capital || before.is_ascii_digit() != after.is_ascii_digit())
    };
    word.len() >= DISTINCT_WORD_BYTES_MIN
        && word.as_bytes().array_windows().filter(|pair| is_change(pair)).count() >= RANDOM_CHANGES_MIN
}

/// Whether a variable is a password by its name, or has one in a URL.
pub fn has_password(name: &str, value: &str) -> bool {
    let is_switch = has_word("true false none null", &value.to_lowercase());
    password_in_url(value).is_some()
        || (is_password_name(name) && value.len() >= PASSWORD_BYTES_MIN && !is_switch)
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

/// The texts to hide for one value: itself and its lines if they are long or known as a password, and the password in it.
pub fn secret_texts(name: &str, value: &str) -> Vec<String> {
    let mut passwords = Vec::from_iter(password_in_url(value).map(|range| &value[range]));
    if is_password_name(name) {
        passwords.push(value.trim());
    }
    passwords.retain(|password| password.len() >= PASSWORD_BYTES_MIN);

    let long_texts = value.lines().chain([value]).map(str::trim).filter(|text| is_distinct(text));
    passwords.into_iter().chain(long_texts).flat_map(secret_reference::encodings).collect()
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

    #[test]
    fn only_passwords_and_long_values_are_hidden() {
        assert!(secret_texts("APP_ENV", "production").is_empty());
        assert!(secret_texts("DB_PASSWORD", "hunter").contains(&"hunter".to_owned()));

        let texts = secret_texts("DATABASE_URL", "postgres://shop:p@ss1@db/shop");
        for wanted in ["postgres://shop:p@ss1@db/shop", "p@ss1", "p%40ss1"] {
            assert!(texts.contains(&wanted.to_owned()), "{wanted}: {texts:?}");
        }
    }
}
