//! What a project may read on this machine. The project may be a stranger's repository.
//!
//! A project reads its own folder freely. A file or an image outside that folder, and a variable of the shell, need the
//! user's consent. Every read on a project's behalf goes through [`Consent`], which lists the things that lack consent.
//! `commands::consent::settle` then asks for all of them at once. A command must call it before it builds, sends, writes
//! or prints anything that it has read, and that includes errors.

mod store;
mod thing;

pub use store::ConsentFile;
pub use thing::Thing;

use crate::files::directory::{Directory, Entry};
use std::{
    cell::RefCell,
    collections::BTreeSet,
    io,
    path::{Path, PathBuf},
};

/// The prefix of Holdfast's own variables, which no project gets. One of them is the token of this very command.
pub const OWN_VARIABLES: &str = "HOLDFAST_";
/// Variables that need no consent. `PWD` is always read as `.`, and the others are settings of Compose itself.
const FREE_VARIABLES: [&str; 5] =
    ["COMPOSE_PROJECT_NAME", "COMPOSE_PROFILES", "COMPOSE_FILE", "COMPOSE_PATH_SEPARATOR", "PWD"];

/// Where a command finds the user's consent.
#[derive(Clone, Debug, Default)]
pub struct Grants {
    /// The values of `--allow`.
    pub typed: Vec<String>,
    /// The consent that was given earlier; none if the user has no place for settings.
    pub store: Option<ConsentFile>,
    /// Whether no user can be asked for more, as in a build of a commit. What is not allowed is then not even read.
    pub is_final: bool,
}

/// One project's access to this machine during one command.
#[derive(Debug)]
pub struct Consent {
    /// The real path of the project's folder.
    folder: PathBuf,
    /// The folder whose files are the project's own, and for which consent is remembered. It is another one than `folder`
    /// only if a link in it has led there.
    checkout: PathBuf,
    /// The real path of the user's home directory.
    user_home: Option<PathBuf>,
    store: Option<ConsentFile>,
    /// See [`Grants::is_final`].
    is_final: bool,
    allowed: RefCell<BTreeSet<Thing>>,
    /// What the project has asked for without having consent.
    wanted: RefCell<BTreeSet<Thing>>,
}

impl Consent {
    /// The access of the project in this folder.
    pub fn new(folder: &Path, grants: &Grants) -> Self {
        Self::from_directory(&real_or_absolute(Path::new(".")), folder, grants)
    }

    /// Like [`Self::new`], for a command that runs in the directory with the real path `here`.
    fn from_directory(here: &Path, typed: &Path, grants: &Grants) -> Self {
        let folder = real_or_absolute(typed);

        // If a link in a stranger's repository leads to another project, the repository stays the checkout. Otherwise
        // the stranger would get the files and the consent of that project. Links in an absolute path outside the
        // current directory are the user's own arrangement.
        let mut checkout = folder.clone();
        let mut wanted = BTreeSet::new();
        if let Some(link_folder) = thing::folder_left_by_link(typed, &folder)
            && (typed.is_relative() || link_folder.starts_with(here))
        {
            checkout = link_folder;
            wanted.insert(Thing::Path(folder.clone()));
        }

        let mut allowed = grants.store.as_ref().map(|store| store.load(&checkout)).unwrap_or_default();
        allowed.extend(grants.typed.iter().map(|text| Thing::parse(text, &checkout)));

        Self {
            folder,
            checkout,
            user_home: std::env::home_dir().map(|home| real_or_absolute(&home)),
            store: grants.store.clone(),
            is_final: grants.is_final,
            allowed: RefCell::new(allowed),
            wanted: RefCell::new(wanted),
        }
    }

    /// The real path of the project's folder.
    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// The real path of the folder that is asked about, and for which consent is remembered.
    pub fn checkout(&self) -> &Path {
        &self.checkout
    }

    /// Whether the project may have a thing. A path must be real, which means absolute and without links.
    pub fn allows(&self, thing: &Thing) -> bool {
        let is_own = matches!(thing, Thing::Path(real) if self.is_own(real));
        is_own || self.allowed.borrow().iter().any(|allowed| allowed.covers(thing))
    }

    fn is_own(&self, real: &Path) -> bool {
        thing::is_below(real, &self.checkout) && !self.is_setting_of_user(real)
    }

    /// A manifest that was saved in the home directory does not make `~/.ssh` a part of its project.
    fn is_setting_of_user(&self, real: &Path) -> bool {
        let Some(home) = &self.user_home else { return false };
        if !home.starts_with(&self.checkout) {
            return false;
        }

        let Ok(below_home) = real.strip_prefix(home) else { return false };
        let Some(first_part) = below_home.iter().next() else { return false };
        let name = first_part.to_string_lossy();
        name.starts_with('.') && !name.starts_with(".env") && !name.ends_with("ignore")
    }

    /// Notes that the project needs a thing.
    pub fn want(&self, thing: Thing) {
        if !self.allows(&thing) {
            self.wanted.borrow_mut().insert(thing);
        }
    }

    /// The value of a variable of the shell, which is noted as needed if it is set.
    pub fn variable(&self, name: &str) -> Option<String> {
        if name.starts_with(OWN_VARIABLES) {
            return None;
        }

        let value = std::env::var_os(name)?;
        if !FREE_VARIABLES.contains(&name) {
            self.want(Thing::Variable(name.to_owned()));
        }
        value.into_string().ok()
    }

    /// The real path of what the project names. The path begins at the project's folder, at `/` or at `~`.
    ///
    /// # Errors
    /// Nothing is there, or the path leads into `/proc`, which has the variables of this process.
    pub fn resolve(&self, path: &Path) -> io::Result<PathBuf> {
        let whole = match (path.strip_prefix("~"), &self.user_home) {
            (Ok(rest), Some(home)) => home.join(rest),
            _ => self.folder.join(path),
        };
        let real = whole.canonicalize()?;
        if real.starts_with("/proc") {
            return Err(io::Error::other("it leads into /proc, which no project may read"));
        }
        Ok(real)
    }

    /// Resolves a path with [`Self::resolve`], and notes that the project needs it.
    ///
    /// # Errors
    /// As for [`Self::resolve`], or the path has no consent and cannot get it.
    pub fn register_path(&self, path: &Path) -> io::Result<PathBuf> {
        let real = self.resolve(path)?;
        let thing = Thing::Path(real.clone());
        self.want(thing.clone());

        if self.is_final && !self.allows(&thing) {
            return Err(io::Error::other(format!(
                "the project reads {thing}, which is not in its repository"
            )));
        }
        Ok(real)
    }

    /// Opens what the project names, and notes that the project needs it.
    ///
    /// # Errors
    /// As for [`Self::resolve`] and [`Directory::entry`].
    pub fn open(&self, path: &Path) -> io::Result<Entry> {
        let real = self.register_path(path)?;
        if let Ok(below) = real.strip_prefix(&self.folder)
            && self.is_own(&real)
        {
            return Directory::open(&self.folder)?.entry(below);
        }

        match (real.parent(), real.file_name()) {
            (Some(parent), Some(name)) => Directory::open(parent)?.entry(Path::new(name)),
            _ => Directory::open(&real)?.entry(Path::new(".")),
        }
    }

    /// Takes note of a file that the user names, such as `compose.yaml`. Naming a file is consent to read it, but not if
    /// a link of the project leads that name elsewhere.
    pub fn register_named_file(&self, path: &Path) {
        let is_stream = path == Path::new("-") || path.starts_with("/dev") || path.starts_with("/proc");
        if !is_stream
            && thing::passes_link_of(&self.folder, path)
            && let Ok(real) = path.canonicalize()
        {
            self.want(Thing::Path(real));
        }
    }

    /// What the project needs and has no consent for. A folder stands for all that is in it.
    ///
    /// An image whose name has the value of one of these variables is listed only when that variable is allowed, because
    /// the list may end up in a public log.
    pub fn missing(&self) -> Vec<Thing> {
        let wanted = self.wanted.borrow();
        let lacking: Vec<&Thing> = wanted.iter().filter(|thing| !self.allows(thing)).collect();

        let mut listed = Vec::new();
        for &thing in &lacking {
            if !lacking.iter().any(|other| hides(other, thing)) {
                listed.push(thing.clone());
            }
        }
        listed
    }

    /// Allows things for this command, and remembers them for the project.
    ///
    /// # Errors
    /// They cannot be remembered. They are allowed for this command all the same.
    pub fn give(&self, things: &[Thing]) -> io::Result<()> {
        self.allowed.borrow_mut().extend(things.iter().cloned());
        let store = self.store.as_ref().ok_or_else(|| io::Error::other("this user has no home directory"))?;
        let mut all = store.load(&self.checkout);
        all.extend(things.iter().cloned());
        store.save(&self.checkout, all)
    }
}

/// Whether `thing` is left out of a list of missing consent that has `other`.
fn hides(other: &Thing, thing: &Thing) -> bool {
    match (other, thing) {
        (Thing::Variable(variable), Thing::Image(name)) => {
            std::env::var(variable).is_ok_and(|value| !value.is_empty() && name.contains(&value))
        }
        _ => other != thing && other.covers(thing),
    }
}

/// The real path or, if there is none, the absolute one.
fn real_or_absolute(path: &Path) -> PathBuf {
    path.canonicalize().or_else(|_| std::path::absolute(path)).unwrap_or_else(|_| path.to_owned())
}

#[cfg(test)]
mod tests;
