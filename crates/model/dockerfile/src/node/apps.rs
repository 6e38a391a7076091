//! Finds the apps in the subfolders of a project that is no app itself, so that the user can choose one.

use super::{
    frameworks::{self, SERVER_LIBRARIES},
    launch,
    package::Package,
    project::Project,
    scripts,
    shell::{Call, Target},
    workspace::Member,
};
use crate::{
    folder::resolve,
    settings::{Answer, Choice, Question},
};

/// Asks which member to deploy. Returns `None` if the project is an app itself, or has no members that are apps.
pub(super) fn question(project: &Project<'_>) -> Option<Question> {
    if !project.is_root() || project.members.is_empty() || is_app_itself(project) {
        return None;
    }

    let choices = choices(project, &project.members);
    let reason = "this folder is the root of a workspace, and is no app itself".to_owned();
    if choices.is_empty() { None } else { Some(Question { reason, choices }) }
}

/// The answers that choose an app in a subfolder of a project that is no workspace.
pub(super) fn in_subfolders(project: &Project<'_>) -> Vec<Choice> {
    let mut subfolders = Vec::new();
    for path in project.source.children(".", "") {
        let path = resolve(".", &path);
        if let Some(package) = project.package_at(&path) {
            subfolders.push(Member { path, package: Package::clone(&package) });
        }
    }
    choices(project, &subfolders)
}

fn choices(project: &Project<'_>, members: &[Member]) -> Vec<Choice> {
    let mut choices = Vec::new();
    for member in members {
        if let Some(title) = app_title(project, member) {
            let effect = format!("deploy {title} app in {}", member.path);
            choices.push(Choice { effect, answer: Answer::Directory(member.path.clone()) });
        }
    }
    choices
}

fn is_app_itself(project: &Project<'_>) -> bool {
    let source = project.source;
    if source.settings.start_command.is_some() || source.settings.output_dir.is_some() {
        return true;
    }

    // A script that starts every member is no single app.
    if let Some(script) = launch::declared_script(project, &mut Vec::new()) {
        let commands = scripts::commands(project, &script);
        return !commands
            .iter()
            .any(|it| matches!(Call::parse(&it.words), Some(Call { target: Target::Members, .. })));
    }

    // The root may only list a framework for its members.
    let has_config = frameworks::detect(&project.package).is_some_and(|it| it.config_file(source).is_some());
    has_config || !source.existing_paths("index.html server.js").is_empty()
}

/// The kind of app that a member is, as in `a Next.js`. A library is none.
fn app_title(project: &Project<'_>, member: &Member) -> Option<&'static str> {
    let Member { path, package } = member;
    let has_start =
        package.script("start").is_some_and(|script| !scripts::is_for_development(project, script));
    let is_library = !package.0["exports"].is_null() || !package.0["peerDependencies"].is_null();
    let has_page = project.root.has(&format!("{path}/index.html"));

    match frameworks::detect(package) {
        _ if is_library && !has_start && !has_page => None,
        Some(framework) if !framework.is_bundler || has_page => Some(framework.title),
        _ if has_start || package.has_any(SERVER_LIBRARIES) => Some("a Node.js"),
        _ => None,
    }
}
