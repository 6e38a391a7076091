//! Shows each note on a Compose file or a Dockerfile until a deploy with that note has succeeded.
//!
//! The user's cache has one file for each project folder, with the hashes of its notes. Without it, all notes are shown.

use crate::{
    files,
    manifest::Loaded,
    output::{self, Form},
};
use holdfast_compose::{Message, Topic};
use holdfast_oci::digest_of;
use std::{
    fs,
    path::{Path, PathBuf},
};

/// The notes on one project.
#[derive(Debug, Default)]
pub struct Notes {
    all: Vec<Message>,
    /// The file that lists the notes which were shown.
    record: Option<PathBuf>,
}

impl Notes {
    /// The notes on the project in this folder.
    pub fn new(folder: &Path, all: Vec<Message>) -> Self {
        let name = folder.canonicalize().ok().map(|folder| hash(&folder.to_string_lossy()));
        Self { all, record: files::cache_dir("notes").zip(name).map(|(dir, name)| dir.join(name)) }
    }

    /// The notes on the generated Dockerfiles of a manifest.
    pub fn of_builds(manifest: &Loaded, texts: &[&str]) -> Self {
        if texts.is_empty() {
            return Self::default();
        }

        let mut all = Vec::new();
        for &text in texts {
            let file = manifest.name.clone();
            all.push(Message { file, lines: vec![1], column: 1, text: text.to_owned(), topic: Topic::Other });
        }
        Self::new(&manifest.home, all)
    }

    /// Prints all notes.
    pub fn show_all(&self, form: Form) {
        self.all.iter().for_each(|note| form.note(&format!("note: {note}")));
    }

    /// Prints the notes that the last successful deploy from this folder did not have, or all with `--verbose`.
    pub fn show_new(&self, form: Form) {
        if output::is_verbose() {
            return self.show_all(form);
        }
        self.unseen().into_iter().for_each(|note| form.note(&format!("note: {note}")));
    }

    /// Records that the user has seen the notes. If that fails, they are shown again.
    pub fn remember(&self) {
        let Some(record) = &self.record else { return };
        let keys: Vec<String> = self.all.iter().map(key).collect();
        let _optional =
            fs::create_dir_all(files::parent(record)).and_then(|()| fs::write(record, keys.join("\n")));
    }

    fn unseen(&self) -> Vec<&Message> {
        let seen =
            self.record.as_ref().and_then(|record| fs::read_to_string(record).ok()).unwrap_or_default();
        // What one preview lacks is news for the next.
        self.all
            .iter()
            .filter(|note| note.topic == Topic::PreviewValues || !seen.contains(&key(note)))
            .collect()
    }
}

/// A note stays the same when its lines move, but not when it is about more lines.
fn key(note: &Message) -> String {
    hash(&format!("{} {} {}", note.file, note.lines.len(), note.text))
}

fn hash(text: &str) -> String {
    digest_of(text.as_bytes()).hex().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn note_is_new_until_remembered_and_again_for_another_line() {
        let dir = tempfile::tempdir().expect("a directory");
        let notes = |lines: &[usize]| {
            let file = "compose.yaml".to_owned();
            let text = "`init` is needless".to_owned();
            let note = Message { file, lines: lines.to_vec(), column: 1, text, topic: Topic::Other };
            Notes { all: vec![note], record: Some(dir.path().join("notes/shop")) }
        };
        assert_eq!(notes(&[3]).unseen().len(), 1);
        notes(&[3]).remember();
        assert_eq!(notes(&[4]).unseen().len(), 0);
        assert_eq!(notes(&[4, 9]).unseen().len(), 1);
    }
}
