//! Chooses the language of a project, and with it the template.
//!
//! Many projects have the files of several languages. The first of these that applies decides: the user's setting, the
//! language of the deployed image, the program of a declared command, and the strongest [`Evidence`]. A tie is a
//! question.

mod evidence;
mod own_ways;
mod table;

use super::{
    error::GenerateError,
    folder::{Folder, resolve},
    generated::{Generated, Start},
    settings::{Answer, Choice, Question, SettingKey, Settings},
    source::{SCRIPT_BYTES_MAX, Source},
    syntax::is_word,
};
use evidence::{Evidence, Strength};
use table::{LANGUAGES, Language, NODE, STATIC, Support};

/// The label of an image that names the language of its template.
const LANGUAGE_LABEL: &str = "holdfast.language";

/// The languages of version 1.0, which took the first one that a project had a file of.
const LANGUAGES_OF_1_0: [&str; 4] = ["go", "python", NODE, STATIC];
/// Version 1.0 refused a project with one of these files, so it has not built the image of such a project.
const REFUSED_BY_1_0: &str =
    "Gemfile composer.json index.php Cargo.toml mix.exs pom.xml build.gradle build.gradle.kts deno.json";

/// The endings of files that a server runs or a build compiles, and that a static site would publish instead.
const SOURCE_ENDINGS: &str = ".php .py .rb .go .rs .java .cs .ex .aspx .jsp .cgi .tsx .vue .svelte";

/// The folders that hold a folder for each app.
const GROUP_FOLDERS: &str = "apps packages services src";
/// The folders whose projects are not the app.
const SKIPPED_FOLDERS: &str = "node_modules vendor test tests e2e examples scripts tools templates themes";
/// The subfolders that are searched for an app.
const SUBFOLDERS_MAX: usize = 64;
/// The subfolders that a question offers.
const CHOICES_MAX: usize = 8;

/// A language that a project has a file of.
struct Candidate {
    language: &'static Language,
    evidence: Evidence,
}

/// Generates a Dockerfile with the template of the project's language.
pub(super) fn generate(
    folder: &dyn Folder,
    directory: &str,
    settings: &Settings,
) -> Result<Generated, GenerateError> {
    if settings.build_command.as_ref().is_some_and(|command| command.len() > SCRIPT_BYTES_MAX) {
        return Err(GenerateError::LongCommand { max: SCRIPT_BYTES_MAX });
    }

    let source = Source::open(folder, directory, settings)?;
    if let Some(name) = &settings.language {
        let language = language_named(name)?;
        let file = (language.evidence)(&source).map(|evidence| evidence.file);
        return run_template(&source, language, file.as_deref().unwrap_or(name));
    }

    let candidates = candidates(&source);
    let Some(chosen) = choose(&source, &candidates)? else {
        let question = subfolder_question(&source);
        return Err(question.map_or(GenerateError::NoProject, GenerateError::Undecided));
    };

    match run_template(&source, chosen.language, &chosen.evidence.file) {
        Ok(mut generated) => {
            if generated.start == Start::Site(Some(".".into())) {
                check_nothing_is_exposed(&source)?;
            }
            generated.notes.extend(unused_language_notes(chosen, &candidates, &generated));
            Ok(generated)
        }
        // The root of a repository often has only tools, while its apps are further down.
        Err(error) if chosen.evidence.strength == Strength::Tooling && !offers_directory(&error) => {
            Err(subfolder_question(&source).map_or(error, GenerateError::Undecided))
        }
        Err(error) => Err(error),
    }
}

fn language_named(name: &str) -> Result<&'static Language, GenerateError> {
    if let Some(language) = LANGUAGES.iter().find(|language| language.is_named(name)) {
        return Ok(language);
    }

    let supported = LANGUAGES.iter().filter(|language| matches!(language.support, Support::Template(_)));
    let names: Vec<&str> = supported.map(|language| language.name).collect();
    Err(GenerateError::UnknownLanguage { name: name.to_owned(), known: names.join(", ") })
}

fn run_template(source: &Source<'_>, language: &Language, file: &str) -> Result<Generated, GenerateError> {
    match language.support {
        Support::Template(generate) => generate(source),
        Support::OwnWay(advice) => Err(GenerateError::OtherLanguage {
            language: language.title,
            file: file.to_owned(),
            advice: advice(source),
        }),
    }
}

fn candidates(source: &Source<'_>) -> Vec<Candidate> {
    let mut candidates = Vec::new();
    for language in LANGUAGES {
        if let Some(evidence) = (language.evidence)(source) {
            candidates.push(Candidate { language, evidence });
        }
    }
    candidates
}

/// The candidate that is the app. There is none if there are no candidates.
fn choose<'c>(
    source: &Source<'_>,
    candidates: &'c [Candidate],
) -> Result<Option<&'c Candidate>, GenerateError> {
    if let Some(declared) = deployed_language(source, candidates).or(language_of_command(source, candidates))
    {
        return Ok(Some(declared));
    }

    let strength = candidates.iter().map(|candidate| candidate.evidence.strength).max();
    let strongest: Vec<&Candidate> =
        candidates.iter().filter(|candidate| Some(candidate.evidence.strength) == strength).collect();
    if strongest.len() <= 1 {
        return Ok(strongest.first().copied());
    }

    let mut files = Vec::new();
    let mut choices = Vec::new();
    for Candidate { language, evidence } in strongest {
        files.push(format!("{} ({})", language.title, evidence.file));
        choices.push(language_choice(format!("deploy it as {}", language.title), language.name));
    }
    let reason = format!("the project has the files of {}, and none is clearly the app", files.join(" and "));
    Err(GenerateError::Undecided(Question { reason, choices }))
}

fn language_choice(effect: String, name: &str) -> Choice {
    Choice { effect, answer: Answer::Setting { key: SettingKey::Language, value: name.to_owned() } }
}

/// The language of the deployed image, while the project still has a file of it.
///
/// A static site is not kept in this way. If it has got a build or a server, its sources would become public.
fn deployed_language<'c>(source: &Source<'_>, candidates: &'c [Candidate]) -> Option<&'c Candidate> {
    let deployed = source.settings.deployed.as_ref()?;
    let names = match deployed.labels.get(LANGUAGE_LABEL) {
        Some(name) => vec![name.as_str()],
        None if deployed.labels.is_empty() && source.existing_paths(REFUSED_BY_1_0).is_empty() => {
            LANGUAGES_OF_1_0.to_vec()
        }
        None => Vec::new(),
    };

    for name in names {
        let kept = candidates.iter().find(|candidate| candidate.language.is_named(name));
        if kept.is_some() && name != STATIC {
            return kept;
        }
    }
    None
}

/// The language of the last program in the start command that belongs to one.
fn language_of_command<'c>(source: &Source<'_>, candidates: &'c [Candidate]) -> Option<&'c Candidate> {
    let command = source.settings.start_command.as_ref().or(source.procfile_command.as_ref())?;
    for step in command.rsplit(['&', ';']) {
        let Some(path) = step.split_whitespace().find(|word| !word.contains('=') && *word != "exec") else {
            continue;
        };
        let program = path.rsplit('/').next().unwrap_or(path);
        for candidate in candidates {
            if candidate.language.programs.split(' ').any(|known| known == program) {
                return Some(candidate);
            }
        }
    }
    None
}

/// Asks before a folder is published that has the sources of a server or of a build.
fn check_nothing_is_exposed(source: &Source<'_>) -> Result<(), GenerateError> {
    if source.settings.deployed.is_some() {
        return Ok(());
    }

    let mut paths = source.list(".");
    paths.extend(source.list("src").iter().map(|name| format!("src/{name}")));
    let Some(path) = paths.iter().find(|path| SOURCE_ENDINGS.split(' ').any(|ending| path.ends_with(ending)))
    else {
        return Ok(());
    };

    Err(GenerateError::Undecided(Question {
        reason: format!(
            "index.html suggests a static site, but that would publish {path:?} instead of running or compiling it; \
             if the site needs that file, add a Dockerfile"
        ),
        choices: vec![language_choice("publish all files as they are".into(), STATIC)],
    }))
}

/// Names each other language that could have been the app, or that has a build which does not run.
fn unused_language_notes(chosen: &Candidate, candidates: &[Candidate], generated: &Generated) -> Vec<String> {
    let mut notes = Vec::new();
    for Candidate { language, evidence } in candidates {
        let is_used = language.name == chosen.language.name || generated.evidence.contains(&evidence.file);
        let is_built = language.name == NODE && generated.dockerfile.contains("/library/node:");
        if is_used || is_built || language.name == STATIC {
            continue;
        }

        let file = &evidence.file;
        if evidence.strength >= chosen.evidence.strength {
            let line = SettingKey::Language.line(language.name);
            notes.push(format!(
                "{file} is not used; if it is the app, add this line to holdfast.toml: {line}"
            ));
        } else if language.name == NODE {
            notes.push(format!(
                "{file} is not built; to add a stage for it, run `holdfast init --dockerfile`"
            ));
        }
    }
    notes
}

fn offers_directory(error: &GenerateError) -> bool {
    let GenerateError::Undecided(question) = error else { return false };
    question.choices.iter().any(|choice| matches!(choice.answer, Answer::Directory(_)))
}

/// Asks which subfolder is the app, if any of them has one.
fn subfolder_question(source: &Source<'_>) -> Option<Question> {
    let mut paths = source.list(".");
    for group in source.existing_paths(GROUP_FOLDERS) {
        paths.extend(source.list(group).iter().map(|name| format!("{group}/{name}")));
    }
    paths.retain(|path| is_word(path) && !path.starts_with('.'));
    paths.retain(|path| !SKIPPED_FOLDERS.split(' ').any(|skipped| skipped == path));

    let no_settings = Settings::default();
    let mut choices = Vec::new();
    for path in paths.into_iter().take(SUBFOLDERS_MAX) {
        let subdirectory = resolve(source.directory, &path);
        let Ok(subfolder) = Source::open(source.folder, &subdirectory, &no_settings) else { continue };
        if let Some(file) = app_file(&subfolder) {
            let effect = format!("deploy the app of {path}/{file}");
            choices.push(Choice { effect, answer: Answer::Directory(path) });
        }
    }

    if choices.is_empty() {
        return None;
    }
    choices.truncate(CHOICES_MAX);
    Some(Question {
        reason: "found no app in this folder itself, but only in its subfolders".into(),
        choices,
    })
}

/// The file that shows best that a folder has an app.
fn app_file(source: &Source<'_>) -> Option<String> {
    if source.has("Dockerfile") {
        return Some("Dockerfile".into());
    }
    let strongest = candidates(source).into_iter().max_by_key(|candidate| candidate.evidence.strength)?;
    if strongest.evidence.strength == Strength::Tooling { None } else { Some(strongest.evidence.file) }
}

#[cfg(test)]
mod tests;
