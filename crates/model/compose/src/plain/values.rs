//! Settles where the value of each variable comes from, what the builds get, and which values are still missing.

use super::{
    app::{App, Basis, Image, Part, Value, Variable},
    document::listed,
};
use crate::{Message, Topic, Translator, add_message, passwords::is_password_name};
use holdfast_dockerfile::is_for_browsers;
use holdfast_types::SecretKey;
use std::collections::BTreeMap;

/// The domains under which other platforms name their apps.
const PLATFORM_DOMAINS: [&str; 4] = [".herokuapp.com", ".onrender.com", ".fly.dev", ".flycast"];
/// The host in the URL that a build gets for a server. No name below `invalid` exists.
const PLACEHOLDER_HOST: &str = "no-server-during-builds.invalid";
/// What a build gets for a generated secret. It is as long as a real one, because frameworks check that.
const PLACEHOLDER_SECRET: &str = "placeholder-during-builds-and-never-the-value-of-the-real-secret";

/// Settles all variables. Those that still need a value are named in one note.
pub(super) fn settle(translator: &mut Translator<'_>, app: &mut App) {
    check_variables(translator, app);
    leave_out_unset(translator, app);
    for index in 0..app.builds.len() {
        give_to_build(translator, app, index);
    }
    if app.has_several_images() {
        refer_to_user_values(translator, app);
    }
    report_missing(translator, app);
}

fn variables(app: &App) -> impl Iterator<Item = &Variable> {
    app.workloads.iter().flat_map(|workload| &workload.env)
}

fn check_variables(translator: &mut Translator<'_>, app: &App) {
    for Variable { name, value, at } in variables(app) {
        match value {
            Value::Literal(text) if PLATFORM_DOMAINS.iter().any(|domain| text.contains(domain)) => {
                let text = format!(
                    "{name} names a host of the old platform; `holdfast vars set NAME=VALUE` gives it another value"
                );
                translator.note(at, text);
            }
            Value::Generated { .. } | Value::FromUser { .. } if name.parse::<SecretKey>().is_err() => {
                translator
                    .refuse(at, format!("the name {name:?} may have only letters, digits and underscores"));
            }
            _ => {}
        }
    }
}

/// An app that works already is not held up by a variable that Holdfast has only concluded it needs.
fn leave_out_unset(translator: &mut Translator<'_>, app: &mut App) {
    let is_deployed = translator.input.deployed.release.is_some();
    let mut left_out = BTreeMap::new();
    for workload in &mut app.workloads {
        for variable in std::mem::take(&mut workload.env) {
            match &variable.value {
                Value::Optional(secret) if !translator.has_value(secret) => {}
                Value::FromUser { secret, hint, basis: Basis::Inferred }
                    if is_deployed && !translator.has_value(secret) =>
                {
                    left_out.insert(secret.clone(), hint.clone());
                }
                _ => workload.env.push(variable),
            }
        }
    }

    if !left_out.is_empty() {
        let text = format!("the app seems to need {}; {}", with_hints(&left_out), set_advice(&left_out));
        translator.note(&app.workloads[0].at, text);
    }
}

/// Gives a build the variables that it reads. A static site has no other way to get them.
fn give_to_build(translator: &mut Translator<'_>, app: &mut App, index: usize) {
    let is_site = app.builds[index].is_site();
    let reads_all = is_site || app.builds[index].reads_variables();
    let Some(owner) = app.workloads.iter().find(|workload| workload.image == Image::Built(index)) else {
        return;
    };

    let mut args = BTreeMap::new();
    let mut secrets = Vec::new();
    let mut placeholders = Vec::new();
    for Variable { name, value, .. } in &owner.env {
        let is_public = is_for_browsers(name);
        // The build takes a variable for browsers from the environment by itself.
        if name.parse::<SecretKey>().is_err() || (is_public && translator.has_value(name)) {
            continue;
        }

        match value {
            Value::Literal(text) | Value::Expression(text) if is_public || reads_all => {
                let has_login = text.contains('@') && text.contains("://");
                let is_password = !is_public && (is_password_name(name) || has_login);
                if !is_password && !text.contains("${secrets.") {
                    args.insert(name.clone(), text.clone());
                }
            }
            Value::FromUser { secret, .. } if reads_all && secret == name && !is_public => {
                secrets.push(name.clone())
            }
            Value::Generated { .. } | Value::Server { .. } if reads_all && !is_site => {
                args.insert(name.clone(), placeholder(app, value));
                placeholders.push(name.clone());
            }
            _ => {}
        }
    }

    let build = &mut app.builds[index];
    if !placeholders.is_empty() {
        let text = format!(
            "the build gets placeholders for {}, because no build can reach a database or read a generated secret; the \
             app gets the real values when it starts",
            listed(&placeholders)
        );
        translator.note(&build.at, text);
    }
    args.append(&mut build.args);
    build.args = args;
    build.secrets.extend(secrets);
}

/// A value of the right form that leads nowhere.
fn placeholder(app: &App, value: &Value) -> String {
    let Value::Server { name, part } = value else { return PLACEHOLDER_SECRET.to_owned() };
    let is_postgres = app.servers.iter().any(|server| server.name == *name && server.is_postgres());
    match part {
        Part::Url if is_postgres => format!("postgresql://placeholder@{PLACEHOLDER_HOST}/placeholder"),
        Part::UrlAs(form) => form.apply(&format!("postgresql://placeholder@{PLACEHOLDER_HOST}/placeholder")),
        Part::Url => format!("redis://{PLACEHOLDER_HOST}"),
        Part::Host => PLACEHOLDER_HOST.to_owned(),
        Part::Port => "1".to_owned(),
        Part::HostAndPort => format!("{PLACEHOLDER_HOST}:1"),
        Part::User | Part::Password | Part::Database => "placeholder".to_owned(),
    }
}

/// In an app with several images, a value that the user sets reaches a process only if the manifest refers to it, or
/// the user names the process. So the manifest refers to each value that overrides one of its own.
fn refer_to_user_values(translator: &mut Translator<'_>, app: &mut App) {
    for variable in app.workloads.iter_mut().flat_map(|workload| &mut workload.env) {
        let is_fixed = matches!(variable.value, Value::Literal(_) | Value::Expression(_));
        if is_fixed && translator.has_value(&variable.name) {
            variable.value = Value::Optional(variable.name.clone());
        }
    }

    let text = "the app has several images, so a variable that its files do not list needs --process when you set it";
    translator.note(&app.workloads[0].at, text);
}

/// Says in one message which variables need a value, and how to set them all.
fn report_missing(translator: &mut Translator<'_>, app: &App) {
    let mut missing = BTreeMap::new();
    let mut first_at = None;
    for variable in variables(app) {
        if let Value::FromUser { secret, hint, .. } = &variable.value
            && !translator.has_value(secret)
        {
            missing.insert(secret.clone(), hint.clone());
            first_at.get_or_insert(&variable.at);
        }
    }
    let Some(at) = first_at else { return };

    let mut text = format!("the app needs a value for {}; ", with_hints(&missing));
    let for_builds: Vec<String> = app.builds.iter().flat_map(|build| &build.secrets).cloned().collect();
    if !for_builds.is_empty() && !translator.input.folder.is_commit() {
        text += &format!("a build on this machine also reads {} from your shell; ", for_builds.join(", "));
    }
    text += &set_advice(&missing);

    add_message(&mut translator.notes, Message { topic: Topic::MissingValues, ..at.message(&text) });
}

fn with_hints(hints: &BTreeMap<String, String>) -> String {
    let mut names = Vec::new();
    for (name, hint) in hints {
        names.push(if hint.is_empty() { name.clone() } else { format!("{name} ({hint})") });
    }
    names.join(", ")
}

/// A build gets no secret as a variable for browsers, so those have to be plain variables.
fn set_advice(hints: &BTreeMap<String, String>) -> String {
    let mut secret_names = Vec::new();
    let mut assignments = Vec::new();
    for name in hints.keys() {
        if is_for_browsers(name) {
            assignments.push(format!("{name}=VALUE"));
        } else {
            secret_names.push(name.as_str());
        }
    }

    let mut commands = Vec::new();
    if !assignments.is_empty() {
        commands.push(format!("holdfast vars set {}", assignments.join(" ")));
    }
    if !secret_names.is_empty() {
        commands.push(format!("holdfast secrets set {}", secret_names.join(" ")));
    }
    let pronoun = if hints.len() == 1 { "it" } else { "them" };
    format!("set {pronoun} with: {}", commands.join(" && "))
}
