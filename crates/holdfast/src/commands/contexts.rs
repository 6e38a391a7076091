//! `contexts`: saved servers, and the current one. Contacts no server.

use crate::{
    args::{
        Global,
        declarations::{GlobalFlag, Uses},
    },
    context::{
        DEFAULT_SERVER,
        saved::{SavedContexts, saved_path},
        sudo_user::SudoUser,
    },
    failure::Failure,
    output,
};
use clap::Subcommand;
use holdfast_types::Name;
use serde::Serialize;
use std::path::Path;

/// A context as it is listed. Its token is not shown.
#[derive(Serialize)]
struct Row {
    name: Name,
    server: String,
    token: bool,
    in_use: bool,
}

impl Row {
    fn new(name: Name, context: &SavedContexts) -> Self {
        let server = context.server.clone().unwrap_or_else(|| DEFAULT_SERVER.to_owned());
        Self { name, server, token: context.token.is_some(), in_use: false }
    }
}

#[derive(Debug, Subcommand)]
pub enum ContextsVerb {
    /// List contexts; the current one has a star
    #[command(add = Uses::LOCAL | GlobalFlag::Wide)]
    List,
    /// Switch to a context
    #[command(add = Uses::LOCAL)]
    Use {
        /// The name of the context
        name: Name,
    },
    /// Add a context with the server of --server and the token of HOLDFAST_TOKEN, and switch to it
    #[command(add = Uses::LOCAL | GlobalFlag::Server | GlobalFlag::Token)]
    Add {
        /// The name [default: the host of the server]
        name: Option<Name>,
    },
    /// Rename a context
    #[command(add = Uses::LOCAL)]
    Rename {
        /// The name of the context
        name: Name,
        /// Its new name
        to: Name,
    },
    /// Remove a context with its token
    #[command(add = Uses::LOCAL)]
    Remove {
        /// The name of the context
        name: Name,
    },
    /// Copy root's current context and its token to your own user. Run this with sudo
    #[command(add = Uses::LOCAL)]
    Share,
}

/// Runs one verb.
pub fn run(verb: Option<ContextsVerb>, global: &Global) -> Result<(), Failure> {
    let Some(path) = saved_path() else {
        return Err(Failure::usage("no config file to save contexts in", "name a file with HOLDFAST_CONFIG"));
    };
    let mut saved = SavedContexts::load(Some(&path))?;
    match verb.unwrap_or(ContextsVerb::List) {
        ContextsVerb::List => {
            list(&saved, global);
            return Ok(());
        }
        ContextsVerb::Share => return share(&saved),
        ContextsVerb::Use { name } => saved.select(&name)?,
        ContextsVerb::Add { name } => add(&mut saved, name, global)?,
        ContextsVerb::Rename { name, to } => rename(&mut saved, &name, to)?,
        ContextsVerb::Remove { name } => remove(&mut saved, &name)?,
    }

    store(&saved, &path)?;
    output::note(&format!(
        "in use: {} ({}), saved in {}",
        saved.name(),
        saved.servers().join(","),
        path.display()
    ));
    Ok(())
}

fn store(saved: &SavedContexts, path: &Path) -> Result<(), Failure> {
    saved.save(path).map_err(|error| {
        Failure::usage(format!("{}: {error}", path.display()), "name another file with HOLDFAST_CONFIG")
    })
}

fn list(saved: &SavedContexts, global: &Global) {
    let mut rows = vec![Row { in_use: true, ..Row::new(saved.name(), saved) }];
    for (name, context) in &saved.contexts {
        rows.push(Row::new(name.clone(), context));
    }
    rows.sort_by(|left, right| left.name.cmp(&right.name));

    output::list(global.form(), &rows, &["", "CONTEXT", "SERVER", "TOKEN"], "", |row| {
        let star = if row.in_use { "*" } else { "" };
        let token = if row.token { "saved" } else { "none" };
        vec![star.to_owned(), row.name.to_string(), row.server.clone(), token.to_owned()]
    });
}

fn add(saved: &mut SavedContexts, name: Option<Name>, global: &Global) -> Result<(), Failure> {
    let Some(server) = &global.server else {
        return Err(Failure::usage("no server given", "holdfast contexts add NAME --server URL"));
    };
    for url in crate::context::servers(server) {
        if let Err(why) = url.parse::<holdfast_api::ServerAddress>() {
            return Err(Failure::usage(why, "holdfast contexts add NAME --server https://HOST:7070"));
        }
    }

    match (name, &global.token) {
        (None, Some(token)) => saved.keep(server, token),
        (name, token) => {
            let name = name.unwrap_or_else(|| saved.name_for(server));
            require_unused_name(saved, &name)?;
            saved.create_and_select(name);
            saved.server = Some(server.clone());
            saved.token = token.clone();
        }
    }
    Ok(())
}

fn rename(saved: &mut SavedContexts, name: &Name, to: Name) -> Result<(), Failure> {
    require_unused_name(saved, &to)?;
    if *name == saved.name() {
        saved.name = Some(to);
        return Ok(());
    }
    let context = saved.contexts.remove(name).ok_or_else(|| missing(name))?;
    saved.contexts.insert(to, context);
    Ok(())
}

fn remove(saved: &mut SavedContexts, name: &Name) -> Result<(), Failure> {
    if *name == saved.name() {
        let Some(other) = saved.contexts.keys().next().cloned() else {
            *saved = SavedContexts::default();
            return Ok(());
        };
        saved.select(&other)?;
    }
    saved.contexts.remove(name).map(drop).ok_or_else(|| missing(name))
}

fn share(saved: &SavedContexts) -> Result<(), Failure> {
    let (Some(server), Some(token)) = (&saved.server, &saved.token) else {
        return Err(Failure::usage("root has no saved token", "sudo holdfast contexts"));
    };
    let Some(caller) = SudoUser::current() else {
        return Err(Failure::usage(
            "this command must be run with sudo by a regular user",
            "sudo holdfast contexts share",
        ));
    };
    let message =
        caller.save(server, token).map_err(|why| Failure::local(format!("it is not saved: {why}")))?;
    output::note(&message);
    Ok(())
}

/// A context must not be overwritten.
fn require_unused_name(saved: &SavedContexts, name: &Name) -> Result<(), Failure> {
    let is_current = *name == saved.name() && *saved != SavedContexts::default();
    if is_current || saved.contexts.contains_key(name) {
        let what = format!("context `{name}` already exists");
        return Err(Failure::usage(what, format!("holdfast contexts remove {name}")));
    }
    Ok(())
}

fn missing(name: &Name) -> Failure {
    Failure::usage(format!("there is no context `{name}`"), "holdfast contexts")
}
