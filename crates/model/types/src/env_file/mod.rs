//! Files of variables such as `.env`, by the rules of Compose. Every part of Holdfast reads them with this module.
//!
//! [`statements`] splits a file, [`interpolate`] replaces the `$` in a value, and [`read`] does both for a file that
//! stands alone. No error has a part of a value, because that may be a secret.

mod interpolation;
mod syntax;

pub use interpolation::{Problem, Scope, interpolate, is_name_char};
pub use syntax::{FOR_SHELL, Quoting, Statement, SyntaxError, Value, assignment, statements};

use std::collections::BTreeMap;

/// The bytes that references to other variables may add to a file.
const INSERTED_BYTES_MAX: usize = 16 << 20;

/// A variable of a file, with its final value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Variable {
    pub name: String,
    pub text: String,
    /// Whether the value is in quotes.
    pub is_quoted: bool,
    /// The line of its last assignment, from 1.
    pub line: usize,
}

/// A line of a file cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {problem}")]
pub struct Error {
    /// The line, from 1.
    pub line: usize,
    pub problem: String,
}

/// Reads a file in which a value can refer only to earlier lines. Returns the variables, ordered by name.
///
/// # Errors
/// A line is no assignment, or its value needs a variable that is not set.
pub fn read(text: &str) -> Result<Vec<Variable>, Error> {
    let mut earlier = EarlierLines::default();
    for statement in statements(text, Quoting::Compose) {
        let Statement { line, name, value } =
            statement.map_err(|error| Error { line: error.line, problem: error.to_string() })?;
        let Some(value) = value else {
            return Err(Error { line, problem: "expected NAME=value".to_owned() });
        };

        let text = interpolate(&value.template, &mut earlier)
            .map_err(|problems| Error { line, problem: describe(name, &problems) })?;
        let variable = Variable { name: name.to_owned(), text, is_quoted: value.is_quoted, line };
        earlier.variables.insert(name.to_owned(), variable);
    }
    Ok(earlier.variables.into_values().collect())
}

/// The error for a `$` in the value of `name` that was probably not meant to begin a variable.
pub fn stray_dollar(name: &str) -> String {
    format!(
        "the value of {name} has a $ that begins no variable which is set; if the $ belongs to the value, put the value in \
         single quotes, or write $$ for each $"
    )
}

fn describe(name: &str, problems: &[Problem]) -> String {
    match problems.first() {
        Some(problem) if !problems.iter().any(Problem::is_bare_unset) => {
            format!(
                "in the value of {name}, {problem}; if the $ belongs to the value, put the value in single quotes"
            )
        }
        _ => stray_dollar(name),
    }
}

#[derive(Default)]
struct EarlierLines {
    variables: BTreeMap<String, Variable>,
    inserted_bytes: usize,
}

impl Scope for EarlierLines {
    fn value(&mut self, name: &str) -> Result<Option<String>, String> {
        let Some(variable) = self.variables.get(name) else { return Ok(None) };

        self.inserted_bytes += variable.text.len();
        if self.inserted_bytes > INSERTED_BYTES_MAX {
            return Err(format!("references add more than {} MiB to the file", INSERTED_BYTES_MAX >> 20));
        }
        Ok(Some(variable.text.clone()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn values(text: &str) -> Vec<String> {
        read(text).expect("valid").into_iter().map(|variable| variable.text).collect()
    }

    #[test]
    fn value_is_built_from_earlier_lines() {
        let text = "A=s3cret\nB=\"${A}\"\nC=postgres://shop:${A}@db/$A\nD='${A}'\nE=$$A\nF=${G:-none}";
        assert_eq!(
            values(text),
            ["s3cret", "s3cret", "postgres://shop:s3cret@db/s3cret", "${A}", "$A", "none"]
        );
    }

    #[test]
    fn file_of_another_editor_reads_like_a_clean_one() {
        let clean = "# Keys\nA=1 # first\nexport B = \"two\nlines\"\nC: 3\nA=4\n";
        assert_eq!(values(clean), ["4", "two\nlines", "3"]);
        assert_eq!(values(&format!("\u{feff}{}", clean.replace('\n', "\r\n"))), values(clean));
    }

    #[test]
    fn every_value_survives_its_assignment() {
        for value in
            ["", "plain", "it's", "a\\", "$2b$12$x", "\"\\n\" `id` ${A}", "a\r\nb\n", " # both ends "]
        {
            let text = assignment("A", value) + &assignment("B", "next");
            assert_eq!(values(&text), [value, "next"], "{text}");
        }
    }

    #[test]
    fn quotes_of_a_shell_are_joined() {
        assert_eq!(values("A='it'\\''s $1'\nB='a\\'\nC='b'\n"), ["it's $1", "a\\", "b"]);
    }

    #[test]
    fn error_has_no_part_of_a_value() {
        for value in ["$2b$12$Kq3vT8n", "\"pa$KQ3VT8N\"", "$apr1$Kq3vT8n$x", "'Kq3vT8n", "${Kq3vT8n"] {
            let error = read(&format!("A=1\nHASH={value}\n")).expect_err(value);
            assert_eq!(error.line, 2);
            assert!(
                error.problem.contains("quote") && !error.problem.to_lowercase().contains("kq3"),
                "{error}"
            );
        }
    }

    #[test]
    fn references_that_double_a_value_are_bounded() {
        let text = format!("A=xx\n{}", "A=$A$A\n".repeat(100));
        assert!(read(&text).expect_err("too large").problem.contains("16 MiB"));
    }
}
