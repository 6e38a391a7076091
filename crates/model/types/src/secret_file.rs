//! The file in which an instance finds its secrets: one `NAME='value'` after the other, sorted by name.
//!
//! The format is the smallest subset of POSIX shell syntax that can express every value: single quotes, in which every
//! byte is literal, including line breaks. A single quote is written as `'\''`. A shell reads the file with `.
//! /run/secrets/platform.env`, and `.env` parsers read it too.

use crate::SecretKey;
use std::collections::BTreeMap;

/// The path at which instances find the file.
pub const PATH: &str = "/run/secrets/platform.env";

/// Writes the file. Values have no zero byte: they were refused.
pub fn render<'a>(secrets: impl IntoIterator<Item = (&'a SecretKey, &'a str)>) -> String {
    let mut text = String::new();
    for (name, value) in secrets {
        text.push_str(name.as_str());
        text.push_str("='");
        text.push_str(&value.replace('\'', r"'\''"));
        text.push_str("'\n");
    }
    text
}

/// Reads what [`render`] wrote.
pub fn parse(mut text: &str) -> Option<BTreeMap<SecretKey, String>> {
    let mut secrets = BTreeMap::new();
    while !text.is_empty() {
        let (name, rest) = text.split_once("='")?;
        let (start, mut rest) = rest.split_once('\'')?;
        let mut value = start.to_owned();
        while let Some(quoted) = rest.strip_prefix(r"\''") {
            let (part, after) = quoted.split_once('\'')?;
            value.extend(["'", part]);
            rest = after;
        }
        secrets.insert(name.parse().ok()?, value);
        text = rest.strip_prefix('\n')?;
    }
    Some(secrets)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(text: &str) -> SecretKey {
        text.parse().expect("a name")
    }

    /// Everything that is special somewhere: to shells, to readers of `.env` files, to terminals.
    fn odd() -> Vec<(SecretKey, String)> {
        let values = [
            ("A_PLAIN", "hunter2"),
            ("B_EMPTY", ""),
            ("C_QUOTES", "it's \"quoted\" 'twice'"),
            ("D_LINES", "-----BEGIN KEY-----\nabc=\n-----END KEY-----\n"),
            ("E_SHELL", "$HOME `id` $(id) \\ \\n ! * ~ ; | & < >"),
            ("F_SPACES", "  both ends \t "),
            ("G_HASH", "# no comment"),
            ("H_WIDE", "größer 秘密 \u{1F511}"),
            ("I_URL", "postgres://shop:p%40ss@db/shop?sslmode=require"),
            ("J_CONTROL", "bell\u{7} return\r\n end"),
        ];
        values.map(|(name, value)| (key(name), value.to_owned())).to_vec()
    }

    fn rendered() -> String {
        render(odd().iter().map(|(name, value)| (name, value.as_str())))
    }

    #[test]
    fn file_format_matches_documentation() {
        let golden = concat!(
            "A_PLAIN='hunter2'\n",
            "B_EMPTY=''\n",
            "C_QUOTES='it'\\''s \"quoted\" '\\''twice'\\'''\n",
            "D_LINES='-----BEGIN KEY-----\nabc=\n-----END KEY-----\n'\n",
            "E_SHELL='$HOME `id` $(id) \\ \\n ! * ~ ; | & < >'\n",
            "F_SPACES='  both ends \t '\n",
            "G_HASH='# no comment'\n",
            "H_WIDE='größer 秘密 \u{1F511}'\n",
            "I_URL='postgres://shop:p%40ss@db/shop?sslmode=require'\n",
            "J_CONTROL='bell\u{7} return\r\n end'\n",
        );
        assert_eq!(rendered(), golden);
        assert_eq!(render([]), "");
        assert_eq!(parse(golden), Some(odd().into_iter().collect()));
    }

    #[test]
    fn shell_reads_every_value_verbatim() {
        for (name, value) in odd() {
            let script = format!("{}\nprintf %s \"${name}\"", rendered());
            let shell = std::process::Command::new("sh").arg("-c").arg(script).output();
            let printed = shell.expect("a shell").stdout;
            assert_eq!(String::from_utf8(printed).expect("text"), value, "{name}");
        }
    }
}
