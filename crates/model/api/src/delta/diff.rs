//! Finds the parts of a JSON text that an earlier text has too.
//!
//! Members of objects are matched by their keys, and elements of arrays by their whole text. A value is copied whole or
//! not at all. A general compressor would also match parts of one tenant's value with another's, and so the size of a
//! delta would tell something about the other tenant's files.
//!
//! The time is linear in the size of the texts for each level on which they differ.

use super::Piece;
use std::{
    collections::{HashMap, HashSet},
    ops::Range,
};

/// The pieces of `new`. Both texts must be JSON without formatting.
pub(super) fn pieces(old: &str, new: &str) -> Vec<Piece> {
    let mut diff = Diff { old, pieces: Vec::new() };
    diff.value(0..old.len(), new);
    diff.pieces
}

struct Diff<'a> {
    old: &'a str,
    pieces: Vec<Piece>,
}

impl Diff<'_> {
    /// Adds the pieces of a value, whose predecessor is at this range of the old text.
    fn value(&mut self, old_range: Range<usize>, new: &str) {
        let old = &self.old[old_range.clone()];
        if old == new {
            self.copy(old_range);
        } else if old.starts_with('{') && new.starts_with('{') {
            self.object(old_range, new);
        } else if old.starts_with('[') && new.starts_with('[') {
            self.array(old_range, new);
        } else {
            self.text(new);
        }
    }

    fn object(&mut self, old_range: Range<usize>, new: &str) {
        let old = self.old;
        let mut old_members = HashMap::new();
        for member in items(old, old_range.clone()) {
            old_members.insert(key_of(&old[member.clone()]), member);
        }

        self.copy(old_range.start..old_range.start + 1);
        for (index, member) in items(new, 0..new.len()).into_iter().enumerate() {
            if index > 0 {
                self.text(",");
            }

            let member = &new[member];
            let key = key_of(member);
            let Some(old_member) = old_members.get(key) else {
                self.text(member);
                continue;
            };
            let value_start = old_member.start + key.len();
            self.copy(old_member.start..value_start);
            self.value(value_start..old_member.end, &member[key.len()..]);
        }
        self.text("}");
    }

    fn array(&mut self, old_range: Range<usize>, new: &str) {
        let old = self.old;
        let old_elements = items(old, old_range.clone());
        let new_elements: Vec<&str> = items(new, 0..new.len()).into_iter().map(|range| &new[range]).collect();
        let old_by_text: HashMap<&str, &Range<usize>> =
            old_elements.iter().map(|range| (&old[range.clone()], range)).collect();

        // A new element is compared with the next old one that is gone, because it is often a changed version of that.
        let kept: HashSet<&str> = new_elements.iter().copied().collect();
        let mut gone = old_elements.iter().filter(|range| !kept.contains(&old[range.start..range.end]));

        self.copy(old_range.start..old_range.start + 1);
        for (index, element) in new_elements.into_iter().enumerate() {
            if index > 0 {
                self.text(",");
            }

            if let Some(&same) = old_by_text.get(element) {
                self.copy(same.clone());
            } else if let Some(predecessor) = gone.next() {
                self.value(predecessor.clone(), element);
            } else {
                self.text(element);
            }
        }
        self.text("]");
    }

    fn copy(&mut self, range: Range<usize>) {
        match self.pieces.last_mut() {
            Some(Piece::Copy(_, end)) if *end == range.start => *end = range.end,
            _ => self.pieces.push(Piece::Copy(range.start, range.end)),
        }
    }

    /// Adds text. Where the old text goes on in the same way, as it mostly does for commas and brackets, the last copy grows.
    fn text(&mut self, text: &str) {
        match self.pieces.last_mut() {
            Some(Piece::Copy(_, end)) if self.old[*end..].starts_with(text) => *end += text.len(),
            Some(Piece::Text(earlier)) => earlier.push_str(text),
            _ => self.pieces.push(Piece::Text(text.to_owned())),
        }
    }
}

/// The ranges of the members or elements of the object or array at a range of a text.
fn items(text: &str, container: Range<usize>) -> Vec<Range<usize>> {
    let bytes = text.as_bytes();
    let closing_bracket = container.end - 1;

    let mut items = Vec::new();
    let mut start = container.start + 1;
    let mut position = start;
    let mut depth = 0;
    while position < closing_bracket {
        match bytes[position] {
            b'"' => position = closing_quote(bytes, position),
            b'{' | b'[' => depth += 1,
            b'}' | b']' => depth -= 1,
            b',' if depth == 0 => {
                items.push(start..position);
                start = position + 1;
            }
            _ => {}
        }
        position += 1;
    }

    if start < closing_bracket {
        items.push(start..closing_bracket);
    }
    items
}

/// The key of a member, with its quotes and the colon.
fn key_of(member: &str) -> &str {
    let colon = closing_quote(member.as_bytes(), 0) + 1;
    &member[..=colon]
}

/// The position of the quote that ends the string which begins at `opening_quote`.
fn closing_quote(bytes: &[u8], opening_quote: usize) -> usize {
    let mut position = opening_quote + 1;
    while bytes[position] != b'"' {
        position += if bytes[position] == b'\\' { 2 } else { 1 };
    }
    position
}
