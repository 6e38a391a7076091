//! Chooses the files that describe an app, if the user has named no Compose file.
//!
//! - An app that is deployed keeps its files, and its user is not asked.
//! - Strong evidence that a Compose file serves a laptop leaves it aside, with a note that says how to choose it.
//! - Weak evidence is a [`Question`].
//! - The app has the same name whichever files are chosen.

use crate::{
    Answer, Choice, DeployedRelease, FILES_LABEL, File, FileKind, Input, Message, Question, Topic,
    Translation, Translator, app_name,
    found_files::Listing,
    laptop::{ImageUse, ServiceUse, Stack},
    name_of,
    plain::fault_of_stack,
    project::inside,
    translate,
    yaml::{self, At},
};
use holdfast_dockerfile::{GenerateError, generate_dockerfile, resolve};
use std::collections::BTreeSet;

/// A Compose file that lacks the values of so many variables may be meant for another server.
const MISSING_VARIABLES_MANY: usize = 3;
/// The paths that are read from the label of an image.
const LABEL_PATHS_MAX: usize = 32;

type Outcome = Result<Translation, Vec<Message>>;

/// Translates a folder in which the user has named no Compose file. [`Input::files`] are those that Compose would take
/// there by default. They are left aside if other files describe the app.
///
/// # Errors
/// As [`translate`], or a message with [`Topic::Question`] if the user has to choose.
pub fn translate_found(input: &Input<'_>) -> Outcome {
    let finder = Finder { input, listing: Listing::of(input.folder, &input.directory) };
    if !input.named_paths.is_empty() {
        return finder.translate_app();
    }

    let stack = Stack::of(input);
    if let Some(release) = &input.deployed.release
        && let Some(outcome) = finder.keep_files_of(release, stack.as_ref())
    {
        return outcome;
    }

    match stack {
        Some(stack) => finder.choose(&stack),
        None if input.files.is_empty() => finder.choose_without_compose(),
        // The errors of the translation say why the files have no services.
        None => translate(input).map_err(|errors| finder.with_other_files(errors)),
    }
}

/// Whether the Compose files that were found describe the app. Each text goes on from "it", as in `builds nothing`.
enum Verdict {
    Describes,
    Doubtful(String),
    ServesLaptop(String),
}

/// What the folder has beside its Compose files.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Beside {
    Nothing,
    /// The source of a project for which no Dockerfile can be generated.
    Source,
    /// A project for which a Dockerfile can be generated.
    Project,
    /// A Dockerfile, a Procfile or the file of another platform.
    Instructions,
}

/// The ways to deploy a folder without the Compose files that were found.
struct Alternatives {
    choices: Vec<Choice>,
    /// What the folder's other files leave open.
    conflict: Option<String>,
}

impl Alternatives {
    const fn of(choices: Vec<Choice>) -> Self {
        Self { choices, conflict: None }
    }

    /// The question that offers them, for a reason that the conflict adds to.
    fn question(self, mut reason: String) -> Question {
        if let Some(conflict) = self.conflict {
            reason += &format!("; also, {conflict}");
        }
        Question { reason, choices: self.choices }
    }
}

struct Finder<'a> {
    input: &'a Input<'a>,
    listing: Listing<'a>,
}

impl<'a> Finder<'a> {
    /// Translates the files that a release came from. Returns `None` if the folder does not have them.
    fn keep_files_of(&self, release: &DeployedRelease, stack: Option<&Stack>) -> Option<Outcome> {
        if let Some(label) = release.image.as_ref().and_then(|image| image.labels.get(FILES_LABEL)) {
            return self.keep_labelled_files(label, stack);
        }
        if self.input.files.is_empty() {
            return Some(self.translate_app());
        }

        let stack = stack?;
        let verdict = self.judge(stack);
        let workloads: BTreeSet<_> = release.commands.keys().cloned().collect();
        let shares_no_name = workloads.is_disjoint(&stack.workload_names());

        let differs = shares_no_name
            || (matches!(verdict, Verdict::ServesLaptop(_)) && workloads != stack.workload_names());
        if differs && self.could_come_from_app(release) {
            return Some(self.take_app(stack, "is not what the app was deployed from"));
        }

        // A release without a built image has no label, so only its processes tell which files it came from.
        if !fits(stack, release) {
            for paths in self.production_files() {
                let input = self.compose_input(&self.in_folder(&paths))?;
                if Stack::of(&input).is_some_and(|other| fits(&other, release)) {
                    return Some(self.keep_compose_files(&input));
                }
            }
        }
        if shares_no_name {
            return None;
        }

        let outcome = translate(self.input);
        let (Verdict::Doubtful(reason) | Verdict::ServesLaptop(reason)) = verdict else {
            return Some(outcome);
        };
        let mut text = format!("still used, because the app is deployed already, although it {reason}");
        if let Some(Choice { effect, answer: Answer::Files(paths) }) =
            self.alternatives(stack).choices.first()
        {
            text += &format!("; to {effect}: {}", self.how_to_name(paths));
        }
        Some(with_note(outcome, &stack.at, &text))
    }

    fn keep_labelled_files(&self, label: &str, stack: Option<&Stack>) -> Option<Outcome> {
        // Any Dockerfile can write this label, so it must not lead out of the folder.
        let mut paths: Vec<String> =
            label.split(',').take(LABEL_PATHS_MAX).filter_map(|path| inside("", path)).collect();

        if FileKind::of(paths.first()?) == Some(FileKind::Compose) {
            let top = Listing::of(self.input.folder, "");
            if !top.has(&paths[0]) {
                return None;
            }
            paths.retain(|path| top.has(path));
            return Some(self.keep_compose_files(&self.compose_input(&paths)?));
        }

        if !paths.iter().any(|path| self.listing.has(path)) {
            return None;
        }
        Some(match stack {
            Some(stack) => self.take_app(stack, "is not what the app was deployed from"),
            None => self.translate_app(),
        })
    }

    fn keep_compose_files(&self, input: &Input<'_>) -> Outcome {
        let outcome = translate(input);
        let default_paths = self.listing.default_compose_files();
        if default_paths.is_empty() || self.in_folder(&default_paths) == input.named_paths {
            return outcome;
        }

        let text = format!(
            "the app was deployed from {}, and keeps that; to use {} instead: {}",
            input.named_paths.join(" and "),
            default_paths.join(" and "),
            self.how_to_name(&default_paths)
        );
        with_note(outcome, &At::new(&input.files[0].name, ""), &text)
    }

    /// Whether version 1.0 could have made this release of the folder without its Compose files.
    fn could_come_from_app(&self, release: &DeployedRelease) -> bool {
        let mut names = BTreeSet::from([name_of("web")]);
        for line in self.listing.text("Procfile").unwrap_or_default().lines() {
            names.extend(line.split_once(':').map(|(name, _)| name_of(name)));
        }

        let has_only_these_names = release.commands.keys().all(|name| names.contains(name));
        release.image.is_some()
            && has_only_these_names
            && self.input.deployed.mounts.is_empty()
            && self.beside() >= Beside::Project
    }

    /// Chooses for a new app whose folder has Compose files.
    fn choose(&self, stack: &Stack) -> Outcome {
        let has_settings = Translator::new(self.input).has_settings();
        if has_settings && !stack.builds() {
            return self.take_app(stack, "builds nothing, and holdfast.toml says how to build the app");
        }

        match self.judge(stack) {
            Verdict::ServesLaptop(reason) => self.take_app(stack, &reason),
            Verdict::Doubtful(reason) => Err(vec![self.question(stack, &reason)]),
            Verdict::Describes => translate(self.input).map_err(|errors| self.with_way_around(stack, errors)),
        }
    }

    /// Chooses for a new app whose folder has no Compose file with a usual name.
    fn choose_without_compose(&self) -> Outcome {
        let mut choices = self.compose_choices(self.production_files());
        if self.listing.build_description().is_none() && !Translator::new(self.input).has_settings() {
            choices.extend(self.other_dockerfile_choices());
        }
        let Some(Choice { answer: Answer::Files(paths), .. }) = choices.first() else {
            return self.translate_app();
        };

        let at = At::new(&paths[0], "");
        let mut alternatives = self.app_alternatives();
        alternatives.choices.splice(..0, choices);
        let reason = "this file may describe the app, but it is used only if you choose it".to_owned();
        Err(vec![message_of(&at, alternatives.question(reason))])
    }

    fn judge(&self, stack: &Stack) -> Verdict {
        if let Some(name) = self.listing.production_compose_file() {
            return Verdict::Doubtful(format!("may be meant for development, because there is also {name}"));
        }

        let has_other_candidates =
            !self.listing.hidden_compose_files().is_empty() || !self.listing.other_dockerfiles().is_empty();
        match self.judge_services(stack) {
            Verdict::ServesLaptop(reason) if has_other_candidates => Verdict::Doubtful(reason),
            verdict => verdict,
        }
    }

    fn judge_services(&self, stack: &Stack) -> Verdict {
        if let Some(verdict) = self.judge_development(stack) {
            return verdict;
        }
        let apps = stack.apps();
        if let Some(reason) = self.weak_sign_of_development(stack) {
            return Verdict::Doubtful(reason);
        }
        if let Some(reason) = fault_of_stack(&Input { directory: String::new(), ..self.input.clone() }, stack)
        {
            return Verdict::Doubtful(reason);
        }
        if apps.iter().any(|app| app.is_built() || app.mounts_source) {
            return Verdict::Describes;
        }

        let beside = self.beside();
        if beside == Beside::Nothing {
            return Verdict::Describes;
        }
        if apps.is_empty() {
            return Verdict::ServesLaptop("runs only databases and tools".to_owned());
        }
        if let [ServiceUse { image: ImageUse::Local(image), .. }] = apps[..] {
            return Verdict::ServesLaptop(format!("runs the local image {image}, which it does not build"));
        }
        if beside >= Beside::Project {
            let reason = "runs only ready images, so this folder's source would not be deployed";
            return Verdict::Doubtful(reason.to_owned());
        }
        Verdict::Describes
    }

    /// A reason to doubt files that run the project, if the folder could be deployed without them.
    fn weak_sign_of_development(&self, stack: &Stack) -> Option<String> {
        let reason = match stack.apps().iter().find(|app| app.runs_from_mount) {
            Some(app) => format!("looks made for development: {} runs the source from a mount", app.name),
            None if stack.says_development && stack.builds() => "says that it is for development".to_owned(),
            None => return None,
        };
        if self.beside() >= Beside::Project { Some(reason) } else { None }
    }

    /// The verdict on files that run the project's source for development.
    fn judge_development(&self, stack: &Stack) -> Option<Verdict> {
        let service = stack.development_service()?;
        let sign = service.development_sign.as_ref()?;
        if !service.mounts_source {
            return Some(Verdict::Doubtful(format!("looks made for development: {} {sign}", service.name)));
        }
        let reason = format!("is made for development: {} mounts the source and {sign}", service.name);

        // The folder replaces the files only if nothing else is lost. Its own translation asks about a Dockerfile for
        // development.
        let is_whole_app = stack.apps().len() == 1
            && !matches!(&service.image, ImageUse::Built(context) if *context != resolve(&self.input.directory, "."));
        let is_replaceable =
            is_whole_app && self.beside() >= Beside::Project && self.first_file_alone().is_none();
        Some(if is_replaceable { Verdict::ServesLaptop(reason) } else { Verdict::Doubtful(reason) })
    }

    /// The first file, if it describes the app and only its override file is made for development.
    fn first_file_alone(&self) -> Option<Vec<String>> {
        let [first, _override] = &self.input.files[..] else { return None };
        let stack = Stack::of(&Input { files: vec![first.clone()], ..self.input.clone() })?;
        let describes_app = !stack.apps().is_empty() && stack.development_service().is_none();
        if describes_app { Some(vec![first.name.clone()]) } else { None }
    }

    fn beside(&self) -> Beside {
        let listing = &self.listing;
        if listing.dockerfile().is_some()
            || listing.has("Procfile")
            || listing.build_description().is_some()
            || !listing.other_dockerfiles().is_empty()
        {
            return Beside::Instructions;
        }

        match generate_dockerfile(self.input.folder, &self.input.directory, &self.input.settings) {
            Ok(_) | Err(GenerateError::Undecided(_)) => Beside::Project,
            Err(GenerateError::NoProject) => Beside::Nothing,
            Err(_) => Beside::Source,
        }
    }

    /// Adds a question to the errors of Compose files, if the folder says in another way how its app runs.
    fn with_way_around(&self, stack: &Stack, mut errors: Vec<Message>) -> Vec<Message> {
        let missing: BTreeSet<&str> = errors.iter().filter_map(Message::missing_variable).collect();
        let reason = if errors.iter().any(|error| error.missing_variable().is_none()) {
            "cannot be deployed as it is"
        } else if missing.len() >= MISSING_VARIABLES_MANY {
            "needs many variables"
        } else {
            return errors;
        };

        let builds_one_service = stack.apps().iter().filter(|app| app.is_built()).count() <= 1;
        let has_instructions = self.listing.dockerfile().is_some() || self.listing.has("Procfile");
        let mounts_project =
            stack.apps().iter().any(|app| app.mounts_source) && self.beside() >= Beside::Project;
        if builds_one_service && (has_instructions || mounts_project) {
            errors.push(self.question(stack, reason));
        }
        errors
    }

    /// Adds a question to the errors of Compose files without a service, if the folder has a Dockerfile or the like.
    fn with_other_files(&self, mut errors: Vec<Message>) -> Vec<Message> {
        if self.beside() == Beside::Instructions {
            let question =
                self.app_alternatives().question("the app can also be deployed without this file".to_owned());
            if !question.choices.is_empty() {
                errors.push(message_of(&At::new(&self.input.files[0].name, ""), question));
            }
        }
        errors
    }

    fn question(&self, stack: &Stack, reason: &str) -> Message {
        let mut alternatives = self.alternatives(stack);
        let paths = self.listing.default_compose_files();
        let effect = format!("use {} all the same", paths.join(" with "));
        alternatives.choices.push(Choice { effect, answer: Answer::Files(paths) });
        message_of(&stack.at, alternatives.question(format!("this file {reason}")))
    }

    /// All that may be deployed instead of the Compose files that were found, with the likeliest first.
    fn alternatives(&self, stack: &Stack) -> Alternatives {
        let mut compose_files = self.production_files();
        if stack.development_service().is_some() {
            compose_files.extend(self.first_file_alone());
        }
        compose_files.extend(self.listing.hidden_compose_files().into_iter().map(|name| vec![name]));

        let mut choices = self.compose_choices(compose_files);
        choices.extend(self.other_dockerfile_choices());
        let Alternatives { choices: app_choices, conflict } = self.app_alternatives();
        for choice in app_choices {
            if choices.iter().all(|earlier| earlier.answer != choice.answer) {
                choices.push(choice);
            }
        }
        Alternatives { choices, conflict }
    }

    /// The ways to use the Compose file for production: alone if it is complete, and on top of the usual file.
    fn production_files(&self) -> Vec<Vec<String>> {
        let Some(name) = self.listing.production_compose_file() else { return Vec::new() };
        let alone = vec![name.clone()];
        let stack = self.compose_input(&self.in_folder(&alone)).and_then(|input| Stack::of(&input));
        let is_complete = stack
            .is_some_and(|stack| stack.services.iter().all(|service| service.image != ImageUse::Missing));

        let mut ways = Vec::new();
        if is_complete {
            ways.push(alone);
        }
        if let Some(usual) = self.listing.default_compose_files().into_iter().next() {
            ways.push(vec![usual, name]);
        }
        ways
    }

    fn compose_choices(&self, ways: Vec<Vec<String>>) -> Vec<Choice> {
        let mut choices = Vec::new();
        for paths in ways {
            let effect = match &paths[..] {
                [only] if !self.input.files.is_empty() => format!("use {only} alone"),
                _ => format!("use {}", paths.join(" with ")),
            };
            choices.push(Choice { effect, answer: Answer::Files(paths) });
        }
        choices
    }

    /// The ways to build with a Dockerfile that is not the default one. Its command may differ from the Procfile's.
    fn other_dockerfile_choices(&self) -> Vec<Choice> {
        let mut choices = Vec::new();
        for path in self.listing.other_dockerfiles() {
            choices.push(app_choice(vec![path.clone()]));
            if self.listing.has("Procfile") {
                choices.push(app_choice(vec![path, "Procfile".to_owned()]));
            }
        }
        choices
    }

    /// The ways to deploy the folder as if it had no Compose file. Named files are not questioned again, so a conflict
    /// among the other files adds its choices here.
    fn app_alternatives(&self) -> Alternatives {
        let errors = match translate(&Input { files: Vec::new(), ..self.input.clone() }) {
            Ok(translation) if !translation.files.is_empty() => {
                return Alternatives::of(vec![app_choice(translation.files)]);
            }
            outcome => outcome.err().unwrap_or_default(),
        };

        for error in errors {
            if let Topic::Question(Question { reason, choices }) = error.topic
                && choices.iter().all(|choice| matches!(choice.answer, Answer::Files(_)))
            {
                return Alternatives { choices, conflict: Some(reason) };
            }
        }

        let listing = &self.listing;
        let paths = match listing.build_description() {
            Some(name) => vec![name],
            None => {
                let Some(name) = listing.dockerfile().or_else(|| listing.project_file()) else {
                    return Alternatives::of(Vec::new());
                };
                std::iter::once(name).chain(listing.run_descriptions()).collect()
            }
        };
        Alternatives::of(vec![app_choice(paths)])
    }

    /// Translates the folder without its Compose files, and says why these are left aside.
    fn take_app(&self, stack: &Stack, reason: &str) -> Outcome {
        let paths = self.listing.default_compose_files();
        let mut text = format!("left aside, because it {reason}");

        let support = stack.support_names();
        if !support.is_empty() && self.input.deployed.release.is_none() {
            text += &format!(
                "; if the app needs {}, add a database or a process to the manifest that `holdfast init` writes",
                support.join(" or ")
            );
        }
        text += &format!("; to deploy this file instead: {}", self.how_to_name(&paths));

        match self.translate_app() {
            Err(mut errors) => {
                errors.insert(0, Message { topic: Topic::ChosenFiles, ..stack.at.message(&text) });
                Err(errors)
            }
            outcome => with_note(outcome, &stack.at, &text),
        }
    }

    fn translate_app(&self) -> Outcome {
        translate(&Input { files: Vec::new(), ..self.named_input() })
    }

    /// The input, with the name that the Compose files which were found give the app.
    fn named_input(&self) -> Input<'a> {
        let mut input = self.input.clone();
        // Reading the name asks for all variables of the files, so it is done only if they have a name.
        let mut roots =
            self.input.files.iter().filter_map(|file| yaml::parse(&file.text, &At::default()).ok());
        if input.app.is_none() && roots.any(|root| root.get("name").is_some()) {
            input.app = Some(app_name(self.input));
        }
        input
    }

    /// The input for other Compose files, whose paths are relative to the folder.
    fn compose_input(&self, paths: &[String]) -> Option<Input<'a>> {
        let top = Listing::of(self.input.folder, "");
        let mut files = Vec::new();
        for path in paths {
            files.push(File { name: path.clone(), text: top.text(path)? });
        }

        let directory = paths.first()?.rsplit_once('/').map_or("", |(directory, _)| directory).to_owned();
        let app = Some(app_name(self.input));
        Some(Input { files, directory, app, named_paths: paths.to_vec(), ..self.input.clone() })
    }

    /// Makes paths of the project's directory relative to the folder.
    fn in_folder(&self, paths: &[String]) -> Vec<String> {
        paths.iter().map(|path| resolve(&self.input.directory, path)).collect()
    }

    fn how_to_name(&self, paths: &[String]) -> String {
        if self.input.folder.is_commit() {
            format!("holdfast git connect --file {}", paths.join(" --file "))
        } else {
            format!("the same command with -f {}", paths.join(" -f "))
        }
    }
}

/// Whether a release has exactly the processes of a stack, and has a built image if and only if the stack builds one.
fn fits(stack: &Stack, release: &DeployedRelease) -> bool {
    stack.workload_names().iter().eq(release.commands.keys()) && stack.builds() == release.image.is_some()
}

fn app_choice(paths: Vec<String>) -> Choice {
    let mut effect = format!("deploy the app from {}", paths.join(" and "));
    if paths.iter().any(|path| FileKind::of(path) == Some(FileKind::Project)) {
        effect += " with a generated Dockerfile";
    }
    Choice { effect, answer: Answer::Files(paths) }
}

fn message_of(at: &At, question: Question) -> Message {
    let message = at.message(&question.to_string());
    Message { topic: Topic::Question(question), ..message }
}

/// Puts a note on the choice of files before all others.
fn with_note(outcome: Outcome, at: &At, text: &str) -> Outcome {
    let mut translation = outcome?;
    translation.notes.insert(0, Message { topic: Topic::ChosenFiles, ..at.message(text) });
    Ok(translation)
}

#[cfg(test)]
mod tests;
