//! The files of the project that a Dockerfile is written for.

use super::{
    error::GenerateError,
    folder::{Entry, Folder, resolve},
    settings::Settings,
    syntax::is_word,
};

/// The entries of one directory that are searched for a program.
const SEARCHED_MAX: usize = 64;

/// The longest command or script that is taken apart, in bytes. Scripts that call each other would multiply longer ones.
pub(super) const SCRIPT_BYTES_MAX: usize = 4096;

pub(super) struct Source<'a> {
    pub folder: &'a dyn Folder,
    pub directory: &'a str,
    pub settings: &'a Settings,
    /// The names in the directory. A lock file may be too large to read, but it is listed here.
    names: Vec<String>,
    /// The command of the Procfile's `web` or, without `web`, of its first process.
    pub procfile_command: Option<String>,
}

impl<'a> Source<'a> {
    pub fn open(
        folder: &'a dyn Folder,
        directory: &'a str,
        settings: &'a Settings,
    ) -> Result<Self, GenerateError> {
        let path = resolve(directory, ".");
        let Entry::Directory(names) = folder.read(&path)? else {
            return Err(GenerateError::NoDirectory { path });
        };
        let mut source =
            Self { folder, directory, settings, names: without_git(names), procfile_command: None };

        let procfile = source.text("Procfile")?;
        source.procfile_command = main_command(&procfile).map(str::to_owned);
        Ok(source)
    }

    pub fn has(&self, path: &str) -> bool {
        match path.rsplit_once('/') {
            Some((parent, name)) => self.list(parent).iter().any(|it| it == name),
            None => self.names.iter().any(|it| it == path),
        }
    }

    /// The paths that exist, out of a list that is separated by spaces.
    pub fn existing_paths<'p>(&self, paths: &'p str) -> Vec<&'p str> {
        paths.split_whitespace().filter(|path| self.has(path)).collect()
    }

    /// The text of a file, which is empty if the file is missing.
    pub fn text(&self, path: &str) -> Result<String, GenerateError> {
        if !self.has(path) {
            return Ok(String::new());
        }
        let path = resolve(self.directory, path);
        match self.folder.read(&path).map_err(|error| GenerateError::Unreadable { path, error })? {
            // Windows tools write byte order marks, and `pip freeze` in PowerShell writes UTF-16.
            Entry::File { bytes, .. } => {
                Ok(String::from_utf8_lossy(&bytes).replace(['\0', '\u{feff}', '\u{fffd}'], ""))
            }
            Entry::Missing | Entry::Directory(_) => Ok(String::new()),
        }
    }

    /// The paths in a directory that end with `suffix` and can stand in a Dockerfile.
    pub fn children(&self, directory: &str, suffix: &str) -> Vec<String> {
        let names = self.list(directory).into_iter().filter(|name| is_word(name) && name.ends_with(suffix));
        names.take(SEARCHED_MAX).map(|name| format!("{directory}/{name}")).collect()
    }

    /// The names in a directory. There are none if it is missing or cannot be listed.
    pub fn list(&self, path: &str) -> Vec<String> {
        match self.folder.read(&resolve(self.directory, path)) {
            Ok(Entry::Directory(names)) => without_git(names),
            _ => Vec::new(),
        }
    }
}

/// Hides `.git` from the searches of templates. Reading it needs the user's consent, which a build of a commit cannot get.
fn without_git(mut names: Vec<String>) -> Vec<String> {
    names.retain(|name| !name.eq_ignore_ascii_case(".git"));
    names
}

/// The command of `web` or, without `web`, of the first process other than `release`.
fn main_command(procfile: &str) -> Option<&str> {
    let mut first_command = None;
    for line in lines(procfile) {
        let Some((name, command)) = line.split_once(':') else { continue };
        if name.trim() == "web" {
            return Some(command.trim());
        }
        if name != "release" && first_command.is_none() {
            first_command = Some(command.trim());
        }
    }
    first_command
}

/// The trimmed lines that are neither empty nor comments.
pub(super) fn lines(text: &str) -> impl Iterator<Item = &str> {
    text.lines()
        .map(str::trim)
        .filter(|line| !line.is_empty() && !line.starts_with('#') && !line.starts_with("//"))
}

/// The first quoted text that follows `key` on a line of code, as in `outDir: "site"`.
pub(super) fn quoted_after<'a>(code: &'a str, key: &str) -> Option<&'a str> {
    lines(code).find_map(|line| line.split_once(key)?.1.get(1..)?.split(['"', '\'']).nth(1))
}
