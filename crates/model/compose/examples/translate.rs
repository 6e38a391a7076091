//! Prints the manifest that a folder translates to, without the rest of the program. It is for work on the templates,
//! because it builds in seconds.
//!
//! ```text
//! cargo run -p holdfast-compose --example translate -- FOLDER [FILE…] [KEY=VALUE…]
//! ```
//! `FILE` is as for `apply -f`, and `KEY` is a key of `[image.build]`. The notes and the errors go to standard error.
#![allow(
    clippy::disallowed_methods,
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "this is a program"
)]

use holdfast_compose::{
    Entry, FILE_NAMES, File, FileKind, Folder, Input, ReadError, SettingKey, Settings, translate,
    translate_found,
};
use holdfast_dockerfile::Parent;
use std::{fs, path::PathBuf, process::ExitCode};

struct Disk(PathBuf);

impl Folder for Disk {
    fn read(&self, path: &str) -> Result<Entry, ReadError> {
        let path = self.0.join(path);
        if !path.exists() {
            return Ok(Entry::Missing);
        }
        if path.is_file() {
            return Ok(Entry::File { bytes: fs::read(path).map_err(ReadError::Io)?, is_executable: false });
        }

        let entries = fs::read_dir(path).map_err(ReadError::Io)?.flatten();
        let mut names: Vec<String> =
            entries.map(|it| it.file_name().to_string_lossy().into_owned()).collect();
        names.sort();
        Ok(Entry::Directory(names))
    }

    fn variable(&self, _name: &str) -> Option<String> {
        None
    }

    fn parents(&self) -> Vec<Parent> {
        let mut parents = Vec::new();
        for (height, directory) in self.0.ancestors().enumerate().skip(1) {
            if directory.join("package.json").exists()
                && let Ok(below) = self.0.strip_prefix(directory)
            {
                parents.push(Parent {
                    path: vec![".."; height].join("/"),
                    path_of_folder: below.display().to_string(),
                });
            }
        }
        parents
    }
}

fn main() -> ExitCode {
    let mut arguments = std::env::args().skip(1);
    let path = fs::canonicalize(arguments.next().expect("a folder is named")).expect("the folder exists");

    let mut settings = Settings::default();
    let mut named_paths = Vec::new();
    for argument in arguments {
        match argument.split_once('=') {
            Some((name, value)) => {
                let key = SettingKey::ALL.into_iter().find(|key| key.name() == name).expect("a known key");
                settings.set(key, value.to_owned());
            }
            None => named_paths.push(argument),
        }
    }

    let names_compose_files = named_paths.iter().any(|name| FileKind::of(name) == Some(FileKind::Compose));
    let compose_names: Vec<&str> = if names_compose_files {
        named_paths.iter().map(String::as_str).collect()
    } else {
        FILE_NAMES.into_iter().filter(|name| path.join(name).exists()).take(1).collect()
    };
    let mut files = Vec::new();
    for name in compose_names {
        let text = fs::read_to_string(path.join(name)).expect("a text");
        files.push(File { name: name.to_owned(), text });
    }

    let input = Input {
        directory_name: path.file_name().unwrap_or_default().to_string_lossy().into_owned(),
        folder: &Disk(path),
        files,
        directory: String::new(),
        app: None,
        env_files: Vec::new(),
        port: None,
        profiles: Vec::new(),
        publish: Default::default(),
        deployed: Default::default(),
        named_paths,
        settings,
    };
    let outcome = if names_compose_files { translate(&input) } else { translate_found(&input) };
    match outcome {
        Ok(translation) => {
            translation.notes.iter().for_each(|note| eprintln!("note: {note}"));
            print!("{}", translation.text);
            ExitCode::SUCCESS
        }
        Err(errors) => {
            errors.iter().for_each(|error| eprintln!("error: {error}"));
            ExitCode::FAILURE
        }
    }
}
