//! Untrusted text, made safe for a terminal.
//!
//! Control sequences can move the cursor over earlier output, change the title, or fill the clipboard. So they are
//! escaped, as in `\u{1b}]52;…`. Only colours are kept, where people want them, and are reset at the end of the line.

use std::io::Write as _;

/// The longest colour sequence: foreground and background in full, with some styles.
const COLOUR: usize = 64;
const ESCAPE: u8 = 0x1b;
const RESET: &str = "\u{1b}[0m";

/// How colours are handled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Colours {
    /// Colours are kept.
    Keep,
    /// Colours are escaped, as all control sequences.
    Escape,
}

/// Whether a character controls the terminal: ends a line, moves the cursor, begins a control sequence, or changes the
/// direction of writing.
pub fn is_control(letter: char) -> bool {
    letter.is_control()
        || matches!(letter, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Sanitizes a stream of bytes. Buffers at most the beginning of one character or colour.
#[derive(Debug)]
pub struct Sanitizer {
    colours: Colours,
    buffer: Vec<u8>,
    is_coloured: bool,
}

impl Sanitizer {
    /// Starts at the beginning of a line.
    pub fn new(colours: Colours) -> Self {
        Self { colours, buffer: Vec::new(), is_coloured: false }
    }

    /// Sanitizes the next bytes. A character or colour that is incomplete comes with the bytes after them.
    pub fn push(&mut self, bytes: &[u8]) -> Vec<u8> {
        let mut all = std::mem::take(&mut self.buffer);
        all.extend_from_slice(bytes);
        self.buffer = all.split_off(complete(&all));
        self.shown(&all)
    }

    /// Sanitizes what is buffered at the end of the stream.
    pub fn finish(&mut self) -> Vec<u8> {
        let buffer = std::mem::take(&mut self.buffer);
        let mut shown = self.shown(&buffer);
        self.reset(&mut shown);
        shown
    }

    /// Sanitizes a whole text.
    pub fn text(colours: Colours, bytes: &[u8]) -> Vec<u8> {
        let mut sanitizer = Self::new(colours);
        let mut shown = sanitizer.push(bytes);
        shown.append(&mut sanitizer.finish());
        shown
    }

    fn shown(&mut self, bytes: &[u8]) -> Vec<u8> {
        let mut shown = Vec::with_capacity(bytes.len() + RESET.len());
        for piece in bytes.utf8_chunks() {
            let mut rest = piece.valid();
            while let Some(index) = rest.find(is_control) {
                let (harmless, from_control) = rest.split_at(index);
                shown.extend_from_slice(harmless.as_bytes());
                let length = self.control(from_control, &mut shown);
                rest = &from_control[length..];
            }
            shown.extend_from_slice(rest.as_bytes());
            for byte in piece.invalid() {
                write!(shown, "\\x{byte:02x}").expect("memory takes it");
            }
        }
        shown
    }

    /// Handles the control character or colour that a text begins with; gives its length in bytes.
    fn control(&mut self, text: &str, shown: &mut Vec<u8>) -> usize {
        if text.starts_with("\r\n") {
            return 1;
        }

        if self.colours == Colours::Keep
            && let Some(length) = colour(text.as_bytes())
        {
            shown.extend_from_slice(&text.as_bytes()[..length]);
            self.is_coloured = text.as_bytes()[2..length - 1].iter().any(|byte| !b"0;".contains(byte));
            return length;
        }

        let letter = text.chars().next().expect("the text begins with one");
        match letter {
            '\n' => {
                self.reset(shown);
                shown.push(b'\n');
            }
            '\t' => shown.push(b'\t'),
            letter => write!(shown, "{}", letter.escape_default()).expect("memory takes it"),
        }
        letter.len_utf8()
    }

    fn reset(&mut self, shown: &mut Vec<u8>) {
        if std::mem::take(&mut self.is_coloured) {
            shown.extend_from_slice(RESET.as_bytes());
        }
    }
}

/// The length of the colour that a text begins with: `ESC [`, numbers, `m`. Anything else is another control sequence,
/// which can change what keys send.
fn colour(text: &[u8]) -> Option<usize> {
    let numbers = text.strip_prefix(b"\x1b[")?;
    let end = numbers.iter().take(COLOUR).position(|byte| !is_number(*byte))?;
    (numbers[end] == b'm').then_some(end + 3)
}

fn is_number(byte: u8) -> bool {
    byte.is_ascii_digit() || b";:".contains(&byte)
}

/// The number of bytes that can be sanitized now. The others begin a character, a colour or a line end.
fn complete(bytes: &[u8]) -> usize {
    let earliest = bytes.len().saturating_sub(COLOUR + 2);
    (earliest..bytes.len()).find(|start| is_unfinished(&bytes[*start..])).unwrap_or(bytes.len())
}

/// Whether these bytes are only the beginning of a character, a colour or a line end.
fn is_unfinished(bytes: &[u8]) -> bool {
    match bytes {
        [ESCAPE] | [b'\r'] => true,
        [ESCAPE, b'[', numbers @ ..] => numbers.len() < COLOUR && numbers.iter().all(|byte| is_number(*byte)),
        letter => std::str::from_utf8(letter)
            .is_err_and(|error| error.valid_up_to() == 0 && error.error_len().is_none()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(colours: Colours, text: impl AsRef<[u8]>) -> String {
        String::from_utf8(Sanitizer::text(colours, text.as_ref())).expect("only letters are shown")
    }

    #[test]
    fn escapes_terminal_control_characters() {
        for (text, wanted) in [
            ("größer – ✓ 日本\tb\n", "größer – ✓ 日本\tb\n"),
            ("\u{1b}]52;c;aGk=\u{7}", r"\u{1b}]52;c;aGk=\u{7}"),
            ("\u{1b}]0;title\u{1b}\\", r"\u{1b}]0;title\u{1b}\"),
            ("good\rbad\r\nnext", "good\\rbad\nnext"),
            ("\u{9b}2J\u{7f}\u{8}", r"\u{9b}2J\u{7f}\u{8}"),
            ("\u{202e}live\u{2066}", r"\u{202e}live\u{2066}"),
            ("\u{1b}", r"\u{1b}"),
            ("\u{1b}[3", r"\u{1b}[3"),
        ] {
            assert_eq!(shown(Colours::Keep, text), wanted);
            assert_eq!(shown(Colours::Escape, text), wanted);
        }
        assert_eq!(
            shown(Colours::Keep, b"a\x9b2J\xff\xe2\x82"),
            r"a\x9b2J\xff\xe2\x82",
            "no letters of UTF-8"
        );
    }

    #[test]
    fn colours_pass_when_enabled_and_reset_at_line_end() {
        let pass = |text| shown(Colours::Keep, text);
        assert_eq!(pass("\u{1b}[1;31mred\u{1b}[0m \u{1b}[m\n"), "\u{1b}[1;31mred\u{1b}[0m \u{1b}[m\n");
        assert_eq!(pass("\u{1b}[38;2;1;2;3mon\noff"), "\u{1b}[38;2;1;2;3mon\u{1b}[0m\noff");
        assert_eq!(pass("\u{1b}[7mto the end"), "\u{1b}[7mto the end\u{1b}[0m");
        assert_eq!(shown(Colours::Escape, "\u{1b}[31mred"), r"\u{1b}[31mred");
        let long = format!("\u{1b}[{}m", "1;".repeat(99));
        // These are no colours: what keys send, a question that is answered, one that is too long.
        for text in ["\u{1b}[>4;2m", "\u{1b}[?4m", "\u{1b}[31;H", "\u{1b}[6n", long.as_str()] {
            assert_eq!(pass(text), text.replace('\u{1b}', r"\u{1b}"));
        }
    }

    #[test]
    fn chunked_text_matches_whole_text_with_bounded_buffer() {
        let long = format!("\u{1b}[{}", "1;".repeat(1 << 10));
        let text = ["\u{1b}[1;32mok\u{1b}[0m ✓\r\n\u{1b}]0;x\u{7}ä\r", &long, "\u{1b}[33m€\u{1b}"].concat();
        let bytes = [text.as_bytes(), b"\xf0\x9f", "日本".as_bytes(), b"\xe2\x82"].concat();
        let whole = Sanitizer::text(Colours::Keep, &bytes);
        for size in 1..70 {
            let mut sanitizer = Sanitizer::new(Colours::Keep);
            let mut pieces = Vec::new();
            for piece in bytes.chunks(size) {
                pieces.append(&mut sanitizer.push(piece));
                assert!(sanitizer.buffer.len() < COLOUR + 2, "{}", sanitizer.buffer.len());
            }
            pieces.append(&mut sanitizer.finish());
            assert_eq!(String::from_utf8_lossy(&pieces), String::from_utf8_lossy(&whole), "pieces of {size}");
        }
    }
}
