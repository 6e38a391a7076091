//! `$NAME` and `${NAME:-default}` in a value.

/// Defaults inside defaults.
const NESTING_MAX: usize = 16;

/// The variables that a text can refer to. The error of a method is a clause for people.
pub trait Scope {
    /// The value of a variable, if it is set.
    ///
    /// # Errors
    /// The variable cannot be used.
    fn value(&mut self, name: &str) -> Result<Option<String>, String>;

    /// The value of a variable that is not set, for an expression without a default.
    fn implied_value(&mut self, _name: &str) -> Option<String> {
        None
    }

    /// Learns that an expression has used its default.
    fn note_default(&mut self, _name: &str, _default: &str) {}

    /// What the text gets for an expression about `name` that has this result.
    ///
    /// # Errors
    /// The result cannot be used.
    fn inserted(&mut self, _name: &str, result: String) -> Result<String, String> {
        Ok(result)
    }
}

/// Why a text cannot be interpolated.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Problem {
    #[error("a ${{ is not closed; for the text itself write $${{")]
    Unclosed,
    #[error("expected ${{NAME}} or ${{NAME:-default}}; for the text itself write $${{")]
    Malformed,
    #[error("the variable {name} is not set")]
    Unset { name: String, has_braces: bool },
    /// `message` is that of `${NAME:?message}`.
    #[error("the variable {name} is not set")]
    Required { name: String, message: String },
    #[error("{0}")]
    Refused(String),
}

impl Problem {
    /// Whether a `$NAME` without braces is not set. That name may be the rest of a password.
    pub const fn is_bare_unset(&self) -> bool {
        matches!(self, Self::Unset { has_braces: false, .. })
    }
}

/// Replaces the variables in a text. `$$` stands for `$`.
///
/// # Errors
/// Lists each expression that cannot be replaced.
pub fn interpolate(text: &str, scope: &mut impl Scope) -> Result<String, Vec<Problem>> {
    interpolate_nested(text, scope, 0)
}

/// `depth` is the number of expressions in which the text is nested.
fn interpolate_nested(mut rest: &str, scope: &mut impl Scope, depth: usize) -> Result<String, Vec<Problem>> {
    let mut done = String::new();
    let mut problems = Vec::new();
    while let Some((before, after)) = rest.split_once('$') {
        done.push_str(before);
        let has_braces = after.starts_with('{');
        let (text, after) = match name_length(after) {
            _ if has_braces => braced(&after[1..]).ok_or_else(|| vec![Problem::Unclosed])?,
            0 => {
                done.push('$');
                rest = after.strip_prefix('$').unwrap_or(after);
                continue;
            }
            length => after.split_at(length),
        };

        match evaluate(Expression { text, has_braces, depth }, scope) {
            Ok(value) => done.push_str(&value),
            Err(new_problems) => problems.extend(new_problems),
        }
        rest = after;
    }
    if problems.is_empty() { Ok(done + rest) } else { Err(problems) }
}

/// The name of a variable, optionally followed by `-default`, `+replacement` or `?message`.
#[derive(Clone, Copy)]
struct Expression<'a> {
    text: &'a str,
    has_braces: bool,
    depth: usize,
}

fn evaluate(expression: Expression<'_>, scope: &mut impl Scope) -> Result<String, Vec<Problem>> {
    let Expression { text, has_braces, depth } = expression;
    let (name, rest) = text.split_at(name_length(text));
    let modifier = rest.strip_prefix(':').unwrap_or(rest);
    let is_valid = rest.is_empty() || modifier.starts_with(['-', '+', '?']);
    if name.is_empty() || !is_valid || depth > NESTING_MAX {
        return Err(vec![Problem::Malformed]);
    }

    // With a colon, as in `${NAME:-default}`, an empty value counts as not set.
    let current = scope.value(name).map_err(|why| vec![Problem::Refused(why)])?;
    let current = current.filter(|value| !(value.is_empty() && rest.starts_with(':')));

    let result = match (modifier.split_at_checked(1), current) {
        (Some(("+", replacement)), Some(_)) => interpolate_nested(replacement, scope, depth + 1)?,
        (Some(("+", _)), None) => String::new(),
        (_, Some(value)) => value,
        (Some(("-", default)), None) => {
            let value = interpolate_nested(default, scope, depth + 1)?;
            scope.note_default(name, &value);
            value
        }
        // The only remaining operator is `?`, which makes an unset variable an error.
        (Some((_, message)), None) => {
            return Err(vec![Problem::Required { name: name.to_owned(), message: message.to_owned() }]);
        }
        (None, None) => scope
            .implied_value(name)
            .ok_or_else(|| vec![Problem::Unset { name: name.to_owned(), has_braces }])?,
    };
    scope.inserted(name, result).map_err(|why| vec![Problem::Refused(why)])
}

/// Whether the name of a variable can have this character.
pub const fn is_name_char(char: char) -> bool {
    char.is_ascii_alphanumeric() || char == '_'
}

/// The length of the name of a variable that a text begins with.
fn name_length(text: &str) -> usize {
    let length = text.find(|char| !is_name_char(char)).unwrap_or(text.len());
    if text.starts_with(|first: char| first.is_ascii_digit()) { 0 } else { length }
}

/// What is before and after the brace that closes an open one.
fn braced(text: &str) -> Option<(&str, &str)> {
    let mut depth = 1;
    for (index, char) in text.char_indices() {
        match char {
            '{' => depth += 1,
            '}' => depth -= 1,
            _ => {}
        }
        if depth == 0 {
            return Some((&text[..index], &text[index + 1..]));
        }
    }
    text.rsplit_once('}')
}
