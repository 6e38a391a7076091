//! The elements of the firewall's sets and maps. They are added and deleted one by one, so a new instance or environment
//! does not rewrite the table.

use std::{collections::BTreeMap, fmt::Write as _};

/// Each element as `nft` reads it, by the name of its set or map and its key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Elements(BTreeMap<(String, String), String>);

impl Elements {
    /// Adds a key to a set, or `KEY : VALUE` to a map.
    pub(super) fn add(&mut self, set: String, element: String) {
        let key = element.split_once(" : ").map_or(element.as_str(), |(key, _)| key).to_owned();
        self.0.insert((set, key), element);
    }

    /// Adds the elements of a set or map of this type, and returns its declaration.
    pub(super) fn declare(&mut self, name: &str, kind: &str, all: impl Iterator<Item = String>) -> String {
        all.for_each(|element| self.add(name.to_owned(), element));
        let what = if kind.contains(" : ") { "map" } else { "set" };
        format!("{what} {name} {{ type {kind}; }}\n")
    }

    /// The commands that turn `before` into these.
    pub(super) fn commands(&self, table: &str, before: &Self) -> String {
        let mut text = String::new();
        for ((set, key), _) in before.missing_in(self) {
            let _ = writeln!(text, "delete element inet {table} {set} {{ {key} }}");
        }
        for ((set, _), element) in self.missing_in(before) {
            let _ = writeln!(text, "add element inet {table} {set} {{ {element} }}");
        }
        text
    }

    fn missing_in<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = (&'a (String, String), &'a String)> {
        self.0.iter().filter(|(key, value)| other.0.get(*key) != Some(*value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_name_only_what_changed() {
        let of = |all: [&str; 3]| {
            let mut elements = Elements::default();
            let declared = elements.declare("m", "mark : mark", all.into_iter().map(str::to_owned));
            assert_eq!(declared, "map m { type mark : mark; }\n");
            elements
        };
        let commands = of(["1 : 1", "2 : 9", "4 : 4"]).commands("t", &of(["1 : 1", "2 : 2", "3 : 3"]));
        assert_eq!(
            commands.replace(" element inet t m", ""),
            "delete { 2 }\ndelete { 3 }\nadd { 2 : 9 }\nadd { 4 : 4 }\n"
        );
    }
}
