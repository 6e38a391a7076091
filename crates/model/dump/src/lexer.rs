//! Divides a script into statements as psql does, in bounded memory, however the script is cut into chunks.
//!
//! It skips the rows of a `COPY`, and knows quotes and comments. So the text of a row or of a function is never taken for a
//! statement. It keeps only the start of long tokens and statements.

use crate::refusal::Refusal;
use std::mem::take;

/// The bytes that are kept of one token, comment or command of psql.
const TOKEN_BYTES_MAX: usize = 512;
/// The tokens that are kept of one statement. A `COPY` can name 1600 columns.
const TOKENS_MAX: usize = 4096;
/// The tokens that are kept of an `INSERT`. Only its table is of interest, and a dump can have millions.
const INSERT_TOKENS_MAX: usize = 6;
/// What some editors put at the start of a file. psql skips it.
const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Token {
    /// A keyword, a number or a name without quotes, in lower case.
    Word(String),
    /// A name in double quotes.
    Name(String),
    /// A string constant.
    Text(String),
    Symbol(u8),
}

/// A part of a script.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Item {
    /// A statement, and the line of its end. psql names that line in an error.
    Statement { tokens: Vec<Token>, line: u64 },
    /// A command of psql, without its backslash.
    Command { text: String, line: u64 },
    /// A comment between two statements, without its dashes.
    Comment(String),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    #[default]
    Code,
    Word,
    /// After a `-` or `/`, which may begin a comment.
    MaybeComment(u8),
    LineComment,
    BlockComment {
        depth: u32,
        previous: u8,
    },
    Quoted(Quotes),
    /// After a backslash in [`Quotes::Escaping`].
    Escape,
    /// After a quote, which ends the token unless another follows.
    AfterQuote(Quotes),
    /// Between the two dollar signs of `$tag$`.
    DollarTag,
    /// In a text that ends with the tag. So many bytes of the tag were just seen.
    DollarQuoted {
        matched: usize,
    },
    Command,
    Rows(RowState),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Quotes {
    Double,
    Single,
    /// As in `E'…'`.
    Escaping,
}

/// How much of the line `\.`, which ends a `COPY`, was just seen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RowState {
    LineStart,
    Backslash,
    EndMark,
    Row,
}

#[derive(Debug, Default)]
pub(crate) struct Lexer {
    state: State,
    /// The bytes that were read.
    offset: usize,
    /// The line breaks that were read.
    line_breaks: u64,
    /// The present token, comment or command.
    buffer: Vec<u8>,
    tokens: Vec<Token>,
    open_parentheses: u32,
    /// Whether the rows of a `COPY` begin on the next line.
    rows_follow: bool,
    items: Vec<Item>,
}

impl Token {
    pub(crate) fn is_word(&self, word: &str) -> bool {
        matches!(self, Self::Word(own) if own == word)
    }

    /// The name that this token can stand for.
    pub(crate) fn name(&self) -> Option<&str> {
        match self {
            Self::Word(name) | Self::Name(name) | Self::Text(name) => Some(name),
            Self::Symbol(_) => None,
        }
    }
}

impl Quotes {
    const fn byte(self) -> u8 {
        match self {
            Self::Double => b'"',
            Self::Single | Self::Escaping => b'\'',
        }
    }
}

impl Lexer {
    /// Reads the next part of the script, and returns the items that end in it.
    pub(crate) fn read(&mut self, chunk: &[u8]) -> Result<Vec<Item>, Refusal> {
        for &byte in chunk {
            // psql would drop the rest of that line without an error.
            if byte == 0 {
                return Err(Refusal::ZeroByte { line: self.line() });
            }

            if BYTE_ORDER_MARK.get(self.offset) != Some(&byte) {
                self.state = self.step(byte);
            }
            self.offset += 1;

            if byte == b'\n' {
                self.line_breaks += 1;
                if take(&mut self.rows_follow) {
                    self.state = State::Rows(RowState::LineStart);
                }
            }
        }
        Ok(take(&mut self.items))
    }

    /// Returns the last items, unless the script ends in the middle of something.
    pub(crate) fn finish(&mut self) -> Result<Vec<Item>, Refusal> {
        let items = self.read(b"\n")?;
        match self.state {
            State::Rows(_) => Err(Refusal::OpenCopy),
            State::Code if self.tokens.is_empty() => Ok(items),
            _ => Err(Refusal::OpenStatement),
        }
    }

    const fn line(&self) -> u64 {
        self.line_breaks + 1
    }

    fn step(&mut self, byte: u8) -> State {
        match self.state {
            State::Rows(state) => in_rows(state, byte),
            State::Code => self.in_code(byte),
            State::Word => self.in_word(byte),
            State::MaybeComment(b'-') if byte == b'-' => State::LineComment,
            State::MaybeComment(b'/') if byte == b'*' => State::BlockComment { depth: 1, previous: b' ' },
            State::MaybeComment(symbol) => {
                self.push(Token::Symbol(symbol));
                self.in_code(byte)
            }
            State::LineComment if byte == b'\n' => self.end_comment(),
            State::Command if byte == b'\n' => self.end_command(),
            State::LineComment | State::Command => self.keep(byte, self.state),
            State::BlockComment { depth, previous } => in_block_comment(depth, previous, byte),
            State::Quoted(Quotes::Escaping) if byte == b'\\' => State::Escape,
            State::Quoted(quotes) if byte == quotes.byte() => State::AfterQuote(quotes),
            State::Quoted(_) => self.keep(byte, self.state),
            State::Escape => self.keep(byte, State::Quoted(Quotes::Escaping)),
            State::AfterQuote(quotes) => self.after_quote(quotes, byte),
            State::DollarTag => self.in_dollar_tag(byte),
            State::DollarQuoted { matched } => self.in_dollar_quotes(matched, byte),
        }
    }

    fn in_code(&mut self, byte: u8) -> State {
        match byte {
            b'-' | b'/' => return State::MaybeComment(byte),
            b'"' => return State::Quoted(Quotes::Double),
            b'\'' => return State::Quoted(Quotes::Single),
            b'$' => return self.keep(byte, State::DollarTag),
            b'\\' => return State::Command,
            _ if is_word_byte(byte) => return self.keep(byte, State::Word),
            _ if byte.is_ascii_whitespace() => {}
            b';' if self.open_parentheses == 0 => self.end_statement(),
            b'(' => {
                self.open_parentheses = self.open_parentheses.saturating_add(1);
                self.push(Token::Symbol(byte));
            }
            b')' => {
                self.open_parentheses = self.open_parentheses.saturating_sub(1);
                self.push(Token::Symbol(byte));
            }
            _ => self.push(Token::Symbol(byte)),
        }
        State::Code
    }

    fn in_word(&mut self, byte: u8) -> State {
        if is_word_byte(byte) || byte == b'$' {
            return self.keep(byte, State::Word);
        }

        let word = self.take_text().to_ascii_lowercase();
        if word == "e" && byte == b'\'' {
            return State::Quoted(Quotes::Escaping);
        }
        self.push(Token::Word(word));
        self.in_code(byte)
    }

    fn after_quote(&mut self, quotes: Quotes, byte: u8) -> State {
        if byte == quotes.byte() {
            return self.keep(byte, State::Quoted(quotes));
        }

        let text = self.take_text();
        self.push(if quotes == Quotes::Double { Token::Name(text) } else { Token::Text(text) });
        self.in_code(byte)
    }

    fn in_dollar_tag(&mut self, byte: u8) -> State {
        if byte == b'$' {
            self.buffer.push(byte);
            return State::DollarQuoted { matched: 0 };
        }

        let is_parameter = self.buffer.len() == 1 && byte.is_ascii_digit();
        if is_word_byte(byte) && !is_parameter {
            return self.keep(byte, State::DollarTag);
        }
        self.buffer.clear();
        self.push(Token::Symbol(b'$'));
        self.in_code(byte)
    }

    /// The buffer holds the tag, with both of its dollar signs.
    fn in_dollar_quotes(&mut self, matched: usize, byte: u8) -> State {
        let matched = if self.buffer[matched] == byte { matched + 1 } else { usize::from(byte == b'$') };
        if matched < self.buffer.len() {
            return State::DollarQuoted { matched };
        }

        self.buffer.clear();
        self.push(Token::Text(String::new()));
        State::Code
    }

    fn end_comment(&mut self) -> State {
        let text = self.take_text();
        if self.tokens.is_empty() {
            self.items.push(Item::Comment(text.trim().to_owned()));
        }
        State::Code
    }

    fn end_command(&mut self) -> State {
        let text = self.take_text().trim().to_owned();

        // `\g` and its relatives send a statement, as a semicolon does.
        if text.starts_with('g') {
            self.end_statement();
        }
        let lower_case = text.to_ascii_lowercase();
        if lower_case.starts_with("copy ") && lower_case.contains("from stdin") {
            self.rows_follow = true;
        }

        self.items.push(Item::Command { text, line: self.line() });
        State::Code
    }

    fn end_statement(&mut self) {
        let tokens = take(&mut self.tokens);
        let Some(first) = tokens.first() else { return };

        if first.is_word("copy") {
            self.rows_follow =
                tokens.windows(2).any(|pair| pair[0].is_word("from") && pair[1].is_word("stdin"));
        }
        self.items.push(Item::Statement { tokens, line: self.line() });
    }

    fn keep(&mut self, byte: u8, next: State) -> State {
        if self.buffer.len() < TOKEN_BYTES_MAX {
            self.buffer.push(byte);
        }
        next
    }

    fn take_text(&mut self) -> String {
        let text = String::from_utf8_lossy(&self.buffer).into_owned();
        self.buffer.clear();
        text
    }

    fn push(&mut self, token: Token) {
        let is_insert = self.tokens.first().is_some_and(|first| first.is_word("insert"));
        let limit = if is_insert { INSERT_TOKENS_MAX } else { TOKENS_MAX };
        if self.tokens.len() < limit {
            self.tokens.push(token);
        }
    }
}

const fn is_word_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_' || !byte.is_ascii()
}

const fn in_rows(state: RowState, byte: u8) -> State {
    match (state, byte) {
        (RowState::EndMark, b'\n') => State::Code,
        (_, b'\n') => State::Rows(RowState::LineStart),
        (RowState::LineStart, b'\\') => State::Rows(RowState::Backslash),
        (RowState::Backslash, b'.') | (RowState::EndMark, b'\r') => State::Rows(RowState::EndMark),
        _ => State::Rows(RowState::Row),
    }
}

const fn in_block_comment(depth: u32, previous: u8, byte: u8) -> State {
    match (previous, byte) {
        (b'*', b'/') if depth == 1 => State::Code,
        (b'*', b'/') => State::BlockComment { depth: depth - 1, previous: b' ' },
        (b'/', b'*') => State::BlockComment { depth: depth.saturating_add(1), previous: b' ' },
        _ => State::BlockComment { depth, previous: byte },
    }
}
