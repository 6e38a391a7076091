//! Pads and cuts text by the columns that it takes on a terminal.
//!
//! `format!` pads by characters, which is right only for ASCII, such as names and ids. A Chinese character takes two
//! columns, and a combining accent takes none.

use unicode_width::UnicodeWidthStr as _;

/// The text, followed by spaces up to so many columns. A wider text stays whole.
pub fn padded(text: &str, columns: usize) -> String {
    format!("{text}{}", " ".repeat(columns.saturating_sub(text.width())))
}

/// The start of the text that fits into so many columns.
pub(super) fn start_within(text: &str, columns: usize) -> &str {
    // Each start is measured whole, because the width of an emoji is not the sum of the widths of its characters.
    let ends: Vec<usize> = text.char_indices().map(|(index, letter)| index + letter.len_utf8()).collect();
    match ends.partition_point(|end| text[..*end].width() <= columns) {
        0 => "",
        fitting => &text[..ends[fitting - 1]],
    }
}
