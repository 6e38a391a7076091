//! `consent`, and the question that `apply` and `init` ask before a project gets anything from outside its folder.

use crate::{
    args::{
        Global,
        declarations::{GlobalFlag, Uses},
    },
    consent::{Consent, ConsentFile, Grants, Thing},
    context::{Context, saved::saved_path},
    failure::Failure,
    images::Sources,
    manifest::Loaded,
    output,
    prompt::{ask, has_terminal, not_confirmed},
};
use clap::{Args, Subcommand};
use holdfast_dockerfile::Folder as _;
use serde::Serialize;
use std::path::{Path, PathBuf};

/// The things that one question lists. A longer list would push its first lines off the screen.
const QUESTION_THINGS_MAX: usize = 40;

#[derive(Debug, Args)]
pub struct AllowArgs {
    /// Let the project read something outside its folder, this time only. Name a variable of your shell as NAME, a file
    /// or folder as ../PATH, an image as local:NAME, or .git for builds. Can be repeated. --yes does not imply this
    #[arg(long, value_name = "THING")]
    allow: Vec<String>,
}

impl AllowArgs {
    /// The consent of these flags, and the consent that is remembered.
    pub fn grants(&self) -> Grants {
        Grants { typed: self.allow.clone(), store: store(), is_final: false }
    }
}

#[derive(Debug, Subcommand)]
pub enum ConsentVerb {
    /// List what each project may read outside its folder
    #[command(add = Uses::LOCAL | GlobalFlag::Wide)]
    List,
    /// Let a project read these things from now on
    #[command(add = Uses::LOCAL)]
    Give {
        /// A variable as NAME, a file or folder as ../PATH, an image as local:NAME, or .git for builds
        #[arg(required = true, value_name = "THING")]
        things: Vec<String>,
        /// The folder of the project
        #[arg(long, value_name = "DIR", default_value = ".")]
        folder: PathBuf,
    },
    /// Withdraw consent from a project, which then has to ask again
    #[command(add = Uses::LOCAL)]
    Withdraw {
        /// The things, as they are listed [default: all]
        #[arg(value_name = "THING")]
        things: Vec<String>,
        /// The folder of the project
        #[arg(long, value_name = "DIR", default_value = ".")]
        folder: PathBuf,
    },
}

/// One thing that one project may read.
#[derive(Serialize)]
struct Row {
    project: String,
    allowed: String,
}

/// Runs a subcommand of `consent`, and then lists what each project may read. This needs no server.
pub fn run(verb: Option<ConsentVerb>, global: &Global) -> Result<(), Failure> {
    let store = store().ok_or_else(|| {
        Failure::usage("there is no place to save consent in", "name a file with HOLDFAST_CONFIG")
    })?;

    match verb.unwrap_or(ConsentVerb::List) {
        ConsentVerb::List => {}
        ConsentVerb::Give { things, folder } => {
            let folder = real_folder(&folder)?;
            let mut allowed = store.load(&folder);
            allowed.extend(things.iter().map(|text| Thing::parse(text, &folder)));
            store.save(&folder, allowed).map_err(not_saved)?;
        }
        ConsentVerb::Withdraw { things, folder } => {
            let folder = real_folder(&folder)?;
            let mut allowed = store.load(&folder);

            // Without arguments, all consent for the project is withdrawn.
            if things.is_empty() {
                allowed.clear();
            }
            for text in &things {
                let was_allowed = allowed.remove(&Thing::parse(text, &folder));
                if !was_allowed {
                    let what = format!("the project in {} has no consent for {text}", folder.display());
                    return Err(Failure::usage(what, "holdfast consent list"));
                }
            }
            store.save(&folder, allowed).map_err(not_saved)?;
        }
    }

    let mut rows = Vec::new();
    for (folder, things) in store.all() {
        let project = folder.display().to_string();
        rows.extend(things.iter().map(|thing| Row { project: project.clone(), allowed: thing.to_string() }));
    }
    let empty_message = "No project may read anything outside its folder.";
    output::list(global.form(), &rows, &["PROJECT", "MAY READ"], empty_message, |row| {
        vec![row.project.clone(), row.allowed.clone()]
    });
    Ok(())
}

fn not_saved(error: std::io::Error) -> Failure {
    Failure::local(format!("the consent cannot be saved: {error}"))
}

fn store() -> Option<ConsentFile> {
    saved_path().map(|contexts| ConsentFile::beside(&contexts))
}

fn real_folder(folder: &Path) -> Result<PathBuf, Failure> {
    folder
        .canonicalize()
        .map_err(|error| Failure::usage(format!("{}: {error}", folder.display()), "check --folder"))
}

/// Asks for all that a project and its images need. The question comes before the project's errors, because an error may
/// quote a value that the project must not have.
///
/// # Errors
/// As for [`require_consent`], or the error of `loaded`.
pub async fn require_consent_for_manifest(
    context: &Context,
    consent: &Consent,
    loaded: Result<Loaded, Failure>,
) -> Result<Loaded, Failure> {
    let result = match loaded {
        Ok(loaded) => Sources::find(context, &loaded).await.map(|_| loaded),
        Err(failure) => Err(failure),
    };
    require_consent(consent)?;
    result
}

/// Describes what a project wants. For a folder above it, this adds why the project may need that.
fn describe(consent: &Consent, thing: &Thing) -> String {
    for parent in consent.parents() {
        let real = consent.resolve(Path::new(&parent.path));
        if real.is_ok_and(|real| *thing == Thing::Path(real)) {
            return format!("{}, where the workspace has its package.json", thing.description());
        }
    }
    thing.description()
}

/// Asks the user to allow everything that the project has tried to read without consent.
///
/// # Errors
/// Fails with `confirmation_required` if the user declines or there is no terminal. The hint names the flags that give
/// the consent.
pub fn require_consent(consent: &Consent) -> Result<(), Failure> {
    loop {
        let missing = consent.missing();
        if missing.is_empty() {
            return Ok(());
        }

        let folder = consent.checkout().display();
        if !has_terminal() {
            let things: Vec<String> = missing.iter().map(|thing| describe(consent, thing)).collect();
            let what = format!(
                "the project in {folder} needs your consent to read {}; nothing was built or sent",
                things.join(", ")
            );
            return Err(not_confirmed(&what, &with_flags(&missing)));
        }

        // Keep the question short. The next round of the loop asks about the remaining items.
        let shown = &missing[..missing.len().min(QUESTION_THINGS_MAX)];
        output::note(&output::plain(&format!("The project in {folder} wants to read:")));
        for thing in shown {
            output::note(&output::plain(&format!("  {}", describe(consent, thing))));
        }
        output::note("Its builds and its app can send what they read anywhere.");

        let answer = ask("Allow this, and remember it for this project? [y/N] ")?;
        if !matches!(answer.to_ascii_lowercase().as_str(), "y" | "yes") {
            let what = "consent was not given; nothing was built or sent";
            return Err(not_confirmed(what, &with_flags(&missing)));
        }

        match consent.give(shown) {
            Ok(()) => output::note("To see or withdraw your consent: holdfast consent"),
            Err(error) => output::note(&format!("warning: your consent cannot be remembered: {error}")),
        }
    }
}

fn with_flags(things: &[Thing]) -> String {
    let flags: Vec<String> = things.iter().map(Thing::flag).collect();
    format!("if you trust the project, the same command with {}", flags.join(" "))
}
