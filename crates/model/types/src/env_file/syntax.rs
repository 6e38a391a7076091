//! The lines and quotes of a file of variables.

/// Begins a comment that makes the next line's value a word of a POSIX shell. Exports of configuration write it.
pub const FOR_SHELL: &str = "# Only a POSIX shell reads ";

/// Whether quotes and `$` mean anything in a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Quoting {
    Compose,
    Raw,
}

/// One line of a file, or several if a quoted value spans them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Statement<'a> {
    /// Its first line, from 1.
    pub line: usize,
    pub name: &'a str,
    /// `None` if the line has only a name.
    pub value: Option<Value<'a>>,
}

/// The value of an assignment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Value<'a> {
    /// The text as it is written, without its outer quotes.
    pub written: &'a str,
    /// The text for [`interpolate`](super::interpolate), in which `$$` stands for a literal `$`.
    pub template: String,
    pub is_quoted: bool,
}

/// A line is neither blank, a comment, a name nor an assignment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected NAME=value, with closed quotes")]
pub struct SyntaxError {
    /// The line, from 1.
    pub line: usize,
}

/// The statements of a file, in order. After an error it goes on with the next line.
pub fn statements(text: &str, quoting: Quoting) -> impl Iterator<Item = Result<Statement<'_>, SyntaxError>> {
    let mut rest = text.trim_start_matches('\u{feff}');
    let mut next_line = 1;
    let mut previous = "";

    std::iter::from_fn(move || {
        while !rest.is_empty() {
            let line = next_line;
            let (first, mut after) = rest.split_once('\n').unwrap_or((rest, ""));

            let mut result = None;
            if !first.trim().is_empty() && !first.trim_start().starts_with('#') {
                let notation = match quoting {
                    Quoting::Raw => Notation::Raw,
                    Quoting::Compose if previous.starts_with(FOR_SHELL) => Notation::Shell,
                    Quoting::Compose => Notation::Compose,
                };
                result = Some(match parse(rest, notation) {
                    Some((name, value, after_statement)) => {
                        after = after_statement;
                        Ok(Statement { line, name, value })
                    }
                    None => Err(SyntaxError { line }),
                });
            }

            next_line += rest[..rest.len() - after.len()].matches('\n').count();
            previous = first;
            rest = after;
            if result.is_some() {
                return result;
            }
        }
        None
    })
}

/// A line that gives a variable exactly this value.
pub fn assignment(name: &str, value: &str) -> String {
    if !value.contains(['\'', '\\', '\r']) {
        return format!("{name}='{value}'\n");
    }
    let escaped = value.replace('\\', r"\\").replace('"', "\\\"").replace('$', r"\$").replace('\r', r"\r");
    format!("{name}=\"{escaped}\"\n")
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Notation {
    Compose,
    Raw,
    Shell,
}

/// Parses the statement that a text begins with. Returns its name, its value and the text after it.
fn parse(text: &str, notation: Notation) -> Option<(&str, Option<Value<'_>>, &str)> {
    let (first_line, next_lines) = text.split_once('\n').unwrap_or((text, ""));
    let line = first_line.trim_start();
    let line = line.strip_prefix("export ").unwrap_or(line);

    let (name, after_sign) = match line.split_once(['=', ':']) {
        Some((name, after_sign)) => (name.trim(), Some(after_sign)),
        None => (line.trim(), None),
    };
    if name.is_empty() || name.contains(char::is_whitespace) {
        return None;
    }
    let Some(after_sign) = after_sign else { return Some((name, None, next_lines)) };

    if notation == Notation::Raw {
        let written = after_sign.trim_end_matches('\r');
        let value = Value { written, template: written.replace('$', "$$"), is_quoted: false };
        return Some((name, Some(value), next_lines));
    }

    let start = after_sign.trim_start();
    if notation == Notation::Compose && !start.starts_with(['"', '\'']) {
        let written = after_sign.split(" #").next().unwrap_or_default().trim();
        return Some((
            name,
            Some(Value { written, template: written.to_owned(), is_quoted: false }),
            next_lines,
        ));
    }

    // The closing quote may be on a later line, so continue in the whole text from where the value starts.
    let from_value = &text[first_line.len() - start.len()..];
    let by_compose = if notation == Notation::Compose { unquote(from_value) } else { None };
    // Compose has no notation in which a value goes on after its quote. A shell has, as in `'it'\''s'`.
    let (template, after) =
        by_compose.filter(|(_, after)| ends_value(after)).or_else(|| shell_word(from_value))?;

    let quoted = &from_value[..from_value.len() - after.len()];
    let written =
        quoted.strip_prefix(['"', '\'']).and_then(|it| it.strip_suffix(['"', '\''])).unwrap_or(quoted);
    Some((name, Some(Value { written, template, is_quoted: true }), after))
}

fn ends_value(after_quote: &str) -> bool {
    after_quote.chars().next().is_none_or(|next| next.is_whitespace() || next == '#')
}

/// The template in the quotes that a text begins with, and the text after them; none if they are not closed.
fn unquote(text: &str) -> Option<(String, &str)> {
    let mut chars = text.chars();
    let quote = chars.next()?;

    let mut template = String::new();
    loop {
        match (chars.next()?, quote) {
            (char, _) if char == quote => break,
            ('\r', _) if chars.as_str().starts_with('\n') => {}
            ('$', '\'') => template.push_str("$$"),
            ('\\', _) => match (chars.next()?, quote) {
                (char, _) if char == quote => template.push(char),
                ('n', '"') => template.push('\n'),
                ('r', '"') => template.push('\r'),
                ('t', '"') => template.push('\t'),
                (char @ ('\\' | '`'), '"') => template.push(char),
                ('$', '"') => template.push_str("$$"),
                ('$', _) => template.push_str("\\$$"),
                (char, _) => template.extend(['\\', char]),
            },
            (char, _) => template.push(char),
        }
    }
    Some((template, chars.as_str()))
}

/// The same for the word of a shell that a text begins with. Nothing in it is expanded.
fn shell_word(text: &str) -> Option<(String, &str)> {
    let mut word = String::new();
    let mut quote = None;

    let mut chars = text.chars();
    loop {
        let rest = chars.as_str();
        match (quote, chars.next()) {
            (Some(_), None) => return None,
            (None, None | Some(' ' | '\t' | '\n' | '\r')) => return Some((word.replace('$', "$$"), rest)),
            (None, Some(open @ ('\'' | '"'))) => quote = Some(open),
            (Some(open), Some(char)) if open == char => quote = None,
            (None | Some('"'), Some('\\')) => word.push(chars.next()?),
            (_, Some(char)) => word.push(char),
        }
    }
}
