//! Reads facts out of Python code without running it: assignments, and the variables of the environment that it reads.

use crate::syntax::is_variable_name;

/// A statement, on one line and without its comments.
pub(super) struct Statement {
    pub text: String,
    /// Whether it is outside of every function, class and condition.
    pub is_top_level: bool,
}

/// A place where code reads a variable of the environment.
pub(super) struct VariableRead {
    pub name: String,
    /// The start of the expression that stands in for a missing value, without quotes.
    pub default: Option<String>,
    /// Whether the code fails without a value.
    pub is_required: bool,
}

/// The statements of one or more modules.
#[derive(Default)]
pub(super) struct Code {
    pub statements: Vec<Statement>,
}

impl Code {
    pub fn parse(text: &str) -> Self {
        let mut code = Self::default();
        code.append(text);
        code
    }

    /// Adds the statements of another module.
    pub fn append(&mut self, text: &str) {
        let mut current = String::new();
        let mut depth = 0_usize;
        let mut rest = text;

        while let Some(char) = rest.chars().next() {
            let length = match char {
                '#' => rest.find('\n').unwrap_or(rest.len()),
                '"' | '\'' => string_length(rest),
                _ => char.len_utf8(),
            };
            let (token, after) = rest.split_at(length);
            rest = after;

            match char {
                '(' | '[' | '{' => depth += 1,
                ')' | ']' | '}' => depth = depth.saturating_sub(1),
                _ => {}
            }
            match char {
                '#' => {}
                // Text in triple quotes is documentation or a template, and its examples are not code.
                '"' | '\'' if token.starts_with("\"\"\"") || token.starts_with("'''") => current += "\"\"",
                '\n' if depth == 0 && !current.ends_with('\\') => self.push(&std::mem::take(&mut current)),
                '\n' => current.push(' '),
                _ => current += token,
            }
        }
        self.push(&current);
    }

    fn push(&mut self, line: &str) {
        let text = line.trim();

        // A script's block may stand on the line of its condition.
        if text.starts_with("if __name__")
            && let Some((condition, block)) = text.split_once(':')
            && !block.trim().is_empty()
        {
            self.statements.push(Statement { text: format!("{condition}:"), is_top_level: true });
            self.statements.push(Statement { text: block.trim().to_owned(), is_top_level: false });
        } else if !text.is_empty() {
            let is_top_level = !line.starts_with(char::is_whitespace);
            self.statements.push(Statement { text: text.to_owned(), is_top_level });
        }
    }

    pub fn contains(&self, text: &str) -> bool {
        self.statements.iter().any(|statement| statement.text.contains(text))
    }

    /// The last statement that assigns to `name`.
    pub fn assignment(&self, name: &str) -> Option<&Statement> {
        self.statements.iter().rfind(|statement| statement.target() == Some(name))
    }

    /// The first global variable whose value contains `text`, as in `app: FastAPI = FastAPI()`.
    pub fn global_with(&self, text: &str) -> Option<&str> {
        let mut globals = self.statements.iter().filter(|it| it.is_top_level && it.value().contains(text));
        globals.find_map(Statement::target)
    }

    pub fn variable_reads(&self) -> Vec<VariableRead> {
        self.statements.iter().flat_map(Statement::variable_reads).collect()
    }
}

impl Statement {
    /// The name that the statement assigns to, as in `DEBUG` or `app.secret_key`.
    pub fn target(&self) -> Option<&str> {
        let (left, right) = self.text.split_once('=')?;
        let name = left.split(':').next()?.trim_end();
        if name.is_empty() || right.starts_with('=') || !name.chars().all(is_name_char) {
            return None;
        }
        Some(name)
    }

    /// What follows the first `=`.
    pub fn value(&self) -> &str {
        self.text.split_once('=').map_or("", |(_, value)| value.trim())
    }

    /// The contents of its strings.
    pub fn strings(&self) -> impl Iterator<Item = &str> {
        self.text.split(['"', '\'']).skip(1).step_by(2)
    }

    /// Whether it assigns a list that has only strings, which may be formatted ones.
    pub fn is_list_of_strings(&self) -> bool {
        let between_strings: String = self.value().split(['"', '\'']).step_by(2).collect();
        between_strings.starts_with('[') && between_strings.chars().all(|char| "[], f".contains(char))
    }

    /// Knows `os.environ`, `os.getenv`, django-environ, python-decouple, and a project's own functions with such names.
    pub fn variable_reads(&self) -> Vec<VariableRead> {
        let mut reads = Vec::new();
        for (index, _) in self.text.match_indices(['(', '[']) {
            let (before, rest) = self.text.split_at(index);
            let callee = before.rsplit(|char| !is_name_char(char)).next().unwrap_or_default();
            if let Some(mut read) = variable_read(callee, rest) {
                read.is_required &= !self.text.contains(" if ");
                reads.push(read);
            }
        }
        reads
    }
}

/// The variable that `callee` reads. `arguments` begins with the opening bracket, and ends with the statement.
fn variable_read(callee: &str, arguments: &str) -> Option<VariableRead> {
    let is_subscript = arguments.starts_with('[');
    let is_decouple = !is_subscript && callee == "config";
    if !is_decouple && !callee.contains("env") {
        return None;
    }

    let quoted = arguments[1..].trim_start().strip_prefix(['"', '\''])?;
    let (name, rest) = quoted.split_once(['"', '\''])?;
    if !is_variable_name(name) {
        return None;
    }
    let (options, after) = rest.split_once([')', ']'])?;
    let after = after.trim_start();
    let is_write = callee.ends_with("setdefault") || (after.starts_with('=') && !after.starts_with("=="));
    if is_write {
        return None;
    }

    let default = match options.split_once("default=") {
        Some((_, value)) => Some(value),
        None if options.contains("cast=") => None,
        None => options.trim_start().strip_prefix(',').filter(|value| !value.trim().is_empty()),
    };
    let default = default.or(after.strip_prefix("or "));
    let default = default.and_then(|value| value.split(',').next());

    let raises = is_subscript || is_decouple || callee == "env" || callee.starts_with("env.");
    Some(VariableRead {
        name: name.to_owned(),
        default: default.map(|value| value.trim().trim_matches(['"', '\'']).to_owned()),
        is_required: default.is_none() && (raises || after.starts_with('.')),
    })
}

/// The length in bytes of the string literal at the start of `text`. An unclosed one ends with its line.
fn string_length(text: &str) -> usize {
    let is_triple = text.starts_with("\"\"\"") || text.starts_with("'''");
    let quote = if is_triple { &text[..3] } else { &text[..1] };

    let mut chars = text.char_indices().skip(quote.len());
    while let Some((index, char)) = chars.next() {
        if char == '\\' {
            chars.next();
        } else if text[index..].starts_with(quote) {
            return index + quote.len();
        } else if char == '\n' && !is_triple {
            return index;
        }
    }
    text.len()
}

fn is_name_char(char: char) -> bool {
    char.is_ascii_alphanumeric() || char == '_' || char == '.'
}

/// Whether the text can be the name of a module or an attribute, as in `shop.settings`.
pub(super) fn is_dotted_name(text: &str) -> bool {
    text.split('.').all(|part| !part.is_empty() && part.chars().all(is_name_char))
}

/// Whether the text names the machine on which the code runs.
pub(super) fn is_loopback(text: &str) -> bool {
    text.contains("localhost") || text.contains("127.0.0.1")
}
