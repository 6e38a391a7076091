//! The translation of version 1.0, which read only the Dockerfile and the Procfile.
//!
//! An app that was deployed in that way keeps it. Its image gets no list of files, so this also holds in later deploys.

use super::{
    document::listed,
    generation,
    manifest::{default_memory, in_shell},
    port::{PortEvidence, add_port},
    procfile, render,
    selection::{present_files, project_file},
};
use crate::{
    FILES_LABEL, FileKind, Message, SettingKey, Settings, Translation, Translator, name_of,
    own_dockerfile::Stage,
    toml_tree::{Table, Toml},
    translated_service::Service,
    yaml::At,
};
use holdfast_dockerfile::{Generated, Needs, PROJECT_FILES, with_exec};
use holdfast_types::Name;

/// Whether the app was deployed by version 1.0, and the user names no files.
pub(super) fn has_deployed(translator: &mut Translator<'_>) -> bool {
    let input = translator.input;
    let Some(release) = &input.deployed.release else { return false };
    if !input.named_paths.is_empty() || translator.deployed_label(FILES_LABEL).is_some() {
        return false;
    }

    // Without an image to tell, the release does: that translation always built, and made no database or volume.
    let has_data = !release.databases.is_empty() || !input.deployed.mounts.is_empty();
    release.image.is_some() || !(has_data || render::builds_nothing(translator, "render.yaml"))
}

/// Translates the project as version 1.0 did.
pub(super) fn translate(mut translator: Translator<'_>, app: &Name) -> Result<Translation, Vec<Message>> {
    let dockerfile_path = translator.default_dockerfile(".");
    let project_path = PROJECT_FILES.iter().copied().find(|name| translator.exists(name));
    let at = At::new(dockerfile_path.as_deref().or(project_path).unwrap_or("Dockerfile"), "");

    let settings =
        Settings { deployed: generation::deployed_image(&translator), ..translator.input.settings.clone() };
    let mut generated = None;
    let dockerfile = if let Some(path) = &dockerfile_path {
        generation::refuse_build_settings(&mut translator);
        translator.required_text(path).unwrap_or_default()
    } else {
        generated = generate(&mut translator, &at, &settings);
        generated.as_ref().map(|generated| generated.dockerfile.clone()).unwrap_or_default()
    };

    let has_procfile = translator.exists("Procfile");
    let lines = if has_procfile { procfile::read(&mut translator, "Procfile") } else { Vec::new() };
    let mut services = Vec::new();
    for line in &lines {
        let mut service = Service::new(line.name.clone(), &line.command.at);
        let script = &line.command.script;
        // A generated Dockerfile already has the Procfile's command for `web`.
        if generated.is_none() {
            service.set("command", in_shell(script.clone()), &line.command.at);
        } else if !line.is_web() {
            service.set("command", in_shell(with_exec(script)), &line.command.at);
        }
        service.is_task = line.is_release();
        if service.is_task {
            service.set("when", Toml::text("deploy"), &line.command.at);
        }
        services.push(service);
    }

    // A generated image always has a command, so it also gets the process `web` if the Procfile has only tasks.
    let has_only_tasks = services.iter().all(|service| service.is_task);
    if !has_procfile || (generated.is_some() && has_only_tasks) {
        services.insert(0, Service::new(name_of("web"), &at));
    }

    let context = Toml::Text(translator.in_folder("."));
    let mut tables = Vec::new();
    for service in &mut services {
        if generated.is_none() {
            service.set("image.build", context.clone(), &at);
        }
        service.keys.push(default_memory(&at));
        if service.name.as_str() != "web" {
            continue;
        }

        if let (None, Some(script)) = (&generated, &settings.start_command) {
            service.keys.retain(|key| key.name != "command");
            service.set("command", in_shell(with_exec(script)), &at);
        }
        let runs_own_command = generated.is_none() && !service.has("command");
        add_port(
            &mut translator,
            service,
            &PortEvidence { named: None, dockerfile: &dockerfile, runs_own_command },
        );
        tables.push(Table::new("[[routes]]", vec![("process", Toml::text("web"))], &at));
    }

    let mut files = Vec::from_iter(dockerfile_path);
    if let Some(generated) = &generated {
        let mut keys = vec![("context", context)];
        for key in SettingKey::ALL {
            keys.extend(settings.get(key).map(|value| (key.name(), Toml::text(value))));
        }
        tables.push(Table::new("[image.build]", keys, &at));
        files.extend(project_file(&generated.evidence).cloned());
    } else if !has_procfile && let Some(script) = Stage::read(&dockerfile, None).command() {
        translator.note(&at, format!("the image is built with {}, whose command is `{script}`", at.file));
    }
    if has_procfile {
        files.push("Procfile".to_owned());
    }

    translator.note_dot_env(generated.as_ref());
    note_new_abilities(&mut translator, &at, &files, generated.as_ref());
    let mut translation = translator.write(app, &at, &services, &tables)?;
    translation.files = files;
    Ok(translation)
}

fn generate(translator: &mut Translator<'_>, at: &At, settings: &Settings) -> Option<Generated> {
    match generation::generate(translator, ".", settings) {
        Ok(generated) => {
            translator.note(at, generated.summary());
            for note in &generated.notes {
                translator.note(at, note);
            }
            Some(generated)
        }
        Err(error) => {
            generation::refuse(translator, at, error);
            None
        }
    }
}

/// Says what a new app would get from the same project, and how this one can get it.
fn note_new_abilities(
    translator: &mut Translator<'_>,
    at: &At,
    used: &[String],
    generated: Option<&Generated>,
) {
    let mut missed = generated.map(|generated| describe(&generated.needs)).unwrap_or_default();
    let mut flags = used.to_vec();

    let mut unused = present_files(translator);
    unused.retain(|path| !used.contains(path));
    if let Some(first) = unused.first() {
        if matches!(FileKind::of(first), Some(FileKind::Render | FileKind::Fly)) {
            flags.clear();
        }
        flags.push(first.clone());
        missed.push(format!("what is declared in {}", listed(&unused)));
    }

    if !missed.is_empty() && !flags.is_empty() {
        let text = format!(
            "the app keeps the manifest that it was first deployed with, which lacks {}; to see the plan for a new \
             manifest, {}",
            missed.join(", "),
            translator.naming_advice(&flags)
        );
        translator.note(at, text);
    }
}

fn describe(needs: &Needs) -> Vec<String> {
    let mut parts = Vec::new();
    parts.extend(needs.release_command.iter().map(|script| format!("a task that runs `{script}`")));
    parts.extend(needs.volumes.values().map(|path| format!("a volume for {path}")));

    let names: Vec<String> = needs.env.keys().chain(&needs.generated_secrets).cloned().collect();
    if !names.is_empty() {
        parts.push(format!("values for {}", listed(&names)));
    }
    parts
}
