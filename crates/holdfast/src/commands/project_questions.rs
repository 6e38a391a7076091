//! Asks on a terminal what the files of a project leave open. Without a terminal, a question is a refusal that names
//! the way to give each answer. `--yes` answers no such question.

use crate::{
    failure::Failure,
    files::{self, directory::Directory},
    manifest::{
        refusal::{flags_for, refusal, without_choices},
        selection::{Selection, kind_of, settings_text},
    },
    output::{self, Form},
    prompt::{ask, has_terminal},
};
use holdfast_compose::{Answer, FileKind, Message, Question, SettingKey, Topic, join_missing_values};
use holdfast_manifest::SettingsFile;
use std::path::{Path, PathBuf};

/// The questions that one command asks about its project.
const QUESTIONS_MAX: usize = 8;

/// Why an attempt to read a project has stopped.
#[derive(Debug)]
pub enum Stop {
    /// Its files are refused with these errors, one of which may be a question.
    Refused(Vec<Message>),
    /// Anything else has failed.
    Failed(Failure),
}

impl From<Failure> for Stop {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

impl Stop {
    /// Whether an answer of the user could let the command go on.
    pub fn is_question(&self) -> bool {
        matches!(self, Self::Refused(errors) if first_question(errors).is_some())
    }
}

/// The questions of one command.
pub struct Dialogue {
    form: Form,
    asked: usize,
}

impl Dialogue {
    /// A dialogue in which nothing has been asked.
    pub const fn new(form: Form) -> Self {
        Self { form, asked: 0 }
    }

    /// Asks the question that has stopped an attempt, and records the answer in `selection` or in `holdfast.toml`. The
    /// caller then makes another attempt.
    ///
    /// # Errors
    /// There is no question, no terminal or no valid answer.
    pub fn resolve(&mut self, stop: Stop, selection: &mut Selection) -> Result<(), Failure> {
        let errors = match stop {
            Stop::Refused(errors) => errors,
            Stop::Failed(failure) => return Err(failure),
        };
        let refused = refusal(Vec::new(), &join_missing_values(&errors), |answer| advice(answer, selection));
        let can_ask = self.form.is_text() && has_terminal() && self.asked < QUESTIONS_MAX;
        let Some(question) = first_question(&errors) else { return Err(refused) };
        if !can_ask {
            return Err(refused);
        }
        self.asked += 1;

        for error in &errors {
            output::note(&output::plain(&without_choices(error).to_string()));
            if matches!(error.topic, Topic::Question(_)) {
                break;
            }
        }
        match choose(question)? {
            Some(Answer::Files(paths)) => {
                selection.files.retain(|path| kind_of(path) == Some(FileKind::Manifest));
                selection.files.extend(paths.iter().map(PathBuf::from));
                output::note(&format!("To make this choice without a question, pass{}", selection.flags()));
            }
            Some(Answer::Directory(path)) => {
                *selection = Selection { dir: Some(selection.path(path)), files: Vec::new() };
                output::note(&format!("To make this choice without a question, pass{}", selection.flags()));
            }
            Some(Answer::Setting { key, value }) => save(&selection.settings_path(), *key, value)?,
            Some(Answer::OwnSetting { key, example }) => {
                let value = ask(&format!("{} (as in {}): ", key.name(), output::plain(example)))?;
                if value.is_empty() {
                    return Err(refused);
                }
                save(&selection.settings_path(), *key, &value)?;
            }
            None => return Err(refused),
        }
        Ok(())
    }
}

fn first_question(errors: &[Message]) -> Option<&Question> {
    for error in errors {
        if let Topic::Question(question) = &error.topic
            && !question.choices.is_empty()
        {
            return Some(question);
        }
    }
    None
}

/// Lists the choices, and reads the number of one. There is no default, because the evidence favours none enough.
fn choose(question: &Question) -> Result<Option<&Answer>, Failure> {
    for (choice, number) in question.choices.iter().zip(1..) {
        output::note(&output::plain(&format!("  {number}. {}", output::capitalised(&choice.effect))));
    }

    let typed = ask(&format!("Which one? [1-{}] ", question.choices.len()))?;
    let index = typed.parse::<usize>().ok().and_then(|number| number.checked_sub(1));
    Ok(index.and_then(|index| question.choices.get(index)).map(|choice| &choice.answer))
}

/// How the user gives an answer without being asked.
fn advice(answer: &Answer, selection: &Selection) -> String {
    let settings_path = selection.settings_path();
    let file = settings_path.display();
    match answer {
        Answer::Files(paths) => format!("pass {}", flags_for("-f", paths)),
        Answer::Directory(path) => {
            format!("pass --dir {}", output::quoted(&selection.path(path).to_string_lossy()))
        }
        Answer::Setting { key, value } => format!("add this line to {file}: {}", key.line(value)),
        Answer::OwnSetting { key, example } => {
            format!("add a line like this to {file}: {}", key.line(example))
        }
    }
}

/// Adds a setting to the file at `path`, which is created if it is missing.
fn save(path: &Path, key: SettingKey, value: &str) -> Result<(), Failure> {
    let line = key.line(value);
    let old_text = if path.symlink_metadata().is_ok() { settings_text(path) } else { Some(String::new()) };
    let Some(text) = old_text.and_then(|text| SettingsFile::with_line(&text, key, value)) else {
        let what = format!("the answer cannot be added to {}", path.display());
        return Err(Failure::usage(what, format!("edit that file, so that it has: {line}")));
    };

    overwrite(path, &text)?;
    output::note(&output::plain(&format!("Saved in {}: {line}", path.display())));
    Ok(())
}

/// Creates or replaces a file of the project. It follows no link, because the project may be a stranger's.
///
/// # Errors
/// The path is a link, or the system refuses.
pub fn overwrite(path: &Path, text: &str) -> Result<(), Failure> {
    let name = Path::new(path.file_name().unwrap_or_default());
    Directory::open(files::parent(path))
        .and_then(|directory| directory.write(name, text.as_bytes()))
        .map_err(|error| Failure::local(format!("{}: {error}", path.display())))
}
