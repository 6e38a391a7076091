//! Splits a Dockerfile into its instructions.
//!
//! The reader refuses nothing. Builders disagree on what a heredoc is, and on which lines continue. [`read_dockerfile`]
//! gives the reading that the author most likely meant. The user's consent to private base images should rather see an
//! instruction too many than miss one, so it uses [`possible_readings`].
//!
//! Three crates were tried, and each refuses valid heredocs: `parse-dockerfile` 0.1.9, `dockerfile-parser` 0.9.0 and
//! `dockerfile-parser-rs` 3.4.0. The last one also refuses `HEALTHCHECK` and keywords in lower case.

use std::ops::Range;

/// An instruction of a Dockerfile. Its words keep their quotes, and their variables are not expanded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Instruction {
    /// The first word, in upper case. After `ONBUILD` it also has the second, as in `ONBUILD COPY`.
    pub keyword: String,
    /// The words after the keyword that begin with `--`, up to the first argument.
    pub flags: Vec<String>,
    pub arguments: Vec<String>,
    /// Whether the instructions after this one may really be the lines of a heredoc.
    pub may_open_heredoc: bool,
    /// The arguments as they are written, with their spaces.
    pub argument_text: String,
    /// The indices of its lines in the Dockerfile, from 0, without those of its heredocs.
    pub lines: Range<usize>,
    /// The indices of the lines of its heredocs, with the lines that end them.
    pub heredoc_lines: Range<usize>,
}

/// A line with its continuations.
#[derive(Default)]
struct JoinedLine {
    text: String,
    lines: Range<usize>,
    heredoc_lines: Range<usize>,
}

/// The rules on which builders disagree.
#[derive(Clone, Copy)]
struct Dialect {
    /// The character at the end of a line that continues on the next one.
    escape: char,
    /// Whether the line also continues if it ends with two of them. Buildah says yes, and BuildKit no.
    after_doubled_escape: bool,
    /// Whether the lines of a heredoc are skipped. Otherwise they are read as instructions.
    has_heredocs: bool,
}

impl Dialect {
    /// The line without its escape character, if it continues.
    fn strip(self, line: &str) -> Option<&str> {
        let start = line.trim_end_matches([' ', '\t']).strip_suffix(self.escape)?;
        if start.ends_with(self.escape) && !self.after_doubled_escape {
            return None;
        }
        Some(start)
    }
}

/// The instructions of a Dockerfile, in their order.
pub fn read_dockerfile(dockerfile: &str) -> Vec<Instruction> {
    let escape = if declares_backtick(dockerfile) { '`' } else { '\\' };
    read_with(dockerfile, Dialect { escape, after_doubled_escape: true, has_heredocs: true })
}

/// The instructions of a Dockerfile under each rule for continued lines that some builder may apply to it.
/// The lines of heredocs are read as instructions. For most files all readings are the same.
pub fn possible_readings(dockerfile: &str) -> Vec<Vec<Instruction>> {
    // A builder ignores the directive if it comes after a comment, or after a directive that the builder does not know.
    let mut escapes = vec!['\\'];
    if declares_backtick(dockerfile) {
        escapes.push('`');
    }

    let mut readings = Vec::new();
    for escape in escapes {
        for after_doubled_escape in [true, false] {
            readings
                .push(read_with(dockerfile, Dialect { escape, after_doubled_escape, has_heredocs: false }));
        }
    }
    readings
}

/// Whether one of the comments at the top is the directive that makes the backtick the escape character.
fn declares_backtick(dockerfile: &str) -> bool {
    for line in lines_of(dockerfile) {
        let Some(comment) = line.trim_start().strip_prefix('#') else { break };
        let directive: String = comment.split_whitespace().collect();
        if directive.to_ascii_lowercase().starts_with("escape=`") {
            return true;
        }
    }
    false
}

fn read_with(dockerfile: &str, dialect: Dialect) -> Vec<Instruction> {
    let mut instructions = Vec::new();
    for JoinedLine { text, lines, heredoc_lines } in joined_lines(dockerfile, dialect) {
        let all_words = words_of(&text);
        let (keyword, words) = match all_words.as_slice() {
            [] => continue,
            [first, second, rest @ ..] if first.eq_ignore_ascii_case("ONBUILD") => {
                (format!("{first} {second}"), rest)
            }
            [first, rest @ ..] => (first.clone(), rest),
        };
        let (flags, arguments) =
            words.split_at(words.iter().take_while(|word| word.starts_with("--")).count());

        let mut argument_text = text.trim_start();
        for word in &all_words[..all_words.len() - arguments.len()] {
            argument_text = argument_text[word.len()..].trim_start();
        }

        instructions.push(Instruction {
            keyword: keyword.to_ascii_uppercase(),
            flags: flags.to_vec(),
            arguments: arguments.to_vec(),
            may_open_heredoc: text.contains("<<"),
            argument_text: argument_text.to_owned(),
            lines,
            heredoc_lines,
        });
    }
    instructions
}

/// The lines of a Dockerfile, without a byte order mark.
fn lines_of(dockerfile: &str) -> impl Iterator<Item = &str> {
    dockerfile.trim_start_matches('\u{feff}').lines().map(|line| line.trim_end_matches('\r'))
}

/// The lines of a Dockerfile without comments, each joined with its continuations.
fn joined_lines(dockerfile: &str, dialect: Dialect) -> Vec<JoinedLine> {
    let mut all = Vec::new();
    let mut current = JoinedLine::default();
    let mut lines = lines_of(dockerfile).enumerate();
    while let Some((index, line)) = lines.next() {
        if line.trim().is_empty() || line.trim_start().starts_with('#') {
            continue;
        }

        if current.lines.is_empty() {
            current.lines.start = index;
        }
        current.lines.end = index + 1;
        if let Some(start) = dialect.strip(line) {
            current.text.push_str(start);
            continue;
        }

        current.text.push_str(line);
        current.heredoc_lines = current.lines.end..current.lines.end;
        if dialect.has_heredocs {
            for delimiter in heredoc_delimiters(&current.text) {
                if let Some((last, _)) = lines.find(|(_, line)| line.trim() == delimiter) {
                    current.heredoc_lines.end = last + 1;
                }
            }
        }
        all.push(std::mem::take(&mut current));
    }
    all.push(current);
    all
}

/// The names that end the heredocs of an instruction, from words such as `<<EOF` and `<<-'END'`.
fn heredoc_delimiters(instruction: &str) -> Vec<String> {
    let mut delimiters = Vec::new();
    for word in words_of(instruction) {
        let Some(name) = word.strip_prefix("<<") else { continue };
        let name = name.trim_start_matches('-').trim_matches(['"', '\'']);
        if !name.is_empty() && name.chars().all(|letter| letter.is_alphanumeric() || letter == '_') {
            delimiters.push(name.to_owned());
        }
    }
    delimiters
}

/// Splits an instruction at the spaces that are neither quoted nor escaped.
fn words_of(line: &str) -> Vec<String> {
    let mut words = Vec::new();
    let mut word = String::new();
    let mut quote = None;
    let mut is_escaped = false;
    for letter in line.chars() {
        match (quote, letter) {
            _ if is_escaped => is_escaped = false,
            (None | Some('"'), '\\' | '`') => is_escaped = true,
            (None, '"' | '\'') => quote = Some(letter),
            (Some(open), _) if open == letter => quote = None,
            (None, _) if letter.is_whitespace() => {
                words.push(std::mem::take(&mut word));
                continue;
            }
            _ => {}
        }
        word.push(letter);
    }

    words.push(word);
    words.retain(|word| !word.is_empty());
    words
}
