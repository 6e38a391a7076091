//! Keeps an app with its data. A deployed app loses no database or volume, and gets no empty one in the place of data
//! that it has, whatever is recognised in its files now.

use super::app::{App, Basis, DATABASE_URL, Engine, Part, Server, Value, Variable, Volume, VolumeSize};
use crate::{Translator, yaml::At};
use holdfast_types::Name;
use std::collections::BTreeSet;

/// The label of a built image that names the variable of each database, as in `db=DATABASE_URL,logs=LOGS_URL`.
pub(super) const DATABASES_LABEL: &str = "holdfast.databases";

/// Decides which of the wanted servers the app gets.
pub(super) fn settle_servers(translator: &mut Translator<'_>, app: &mut App) {
    let release = translator.input.deployed.release.as_ref();
    let mut unclaimed = release.map(|release| release.databases.clone()).unwrap_or_default();
    unclaimed.retain(|name| app.servers.iter().all(|server| server.name != *name));

    for mut server in std::mem::take(&mut app.servers) {
        let Server { name, at, .. } = &server;
        let is_deployed =
            release.is_some_and(|it| it.databases.contains(name) || it.commands.contains_key(name));
        if is_deployed {
            app.servers.push(server);
        } else if let Some(variable) = address_from_user(translator, app, name) {
            translator.note(at, format!("you have set {variable}, so the app gets no server {name}"));
            share_url(translator, app, name, &variable);
            disconnect(app, name, "", server.basis);
        } else if server.is_postgres()
            && let Some(kept) = unclaimed.pop_first()
        {
            translator.note(
                at,
                format!("the app keeps its database {kept}, in the place of a new database {name}"),
            );
            for value in values_of(app, name) {
                if let Value::Server { name, .. } = value {
                    name.clone_from(&kept);
                }
            }
            server.name = kept;
            app.servers.push(server);
        } else if release.is_some() && server.basis == Basis::Inferred {
            let hint =
                "a deployed app gets no new server, unless you add one to the manifest of `holdfast init`";
            disconnect(app, name, hint, Basis::Inferred);
        } else {
            app.servers.push(server);
        }
    }

    for name in unclaimed {
        keep_database(translator, app, name);
    }
}

/// The variable in which the user has named another server for the one with this name.
fn address_from_user(translator: &Translator<'_>, app: &App, server: &Name) -> Option<String> {
    for Variable { name, value, .. } in app.workloads.iter().flat_map(|workload| &workload.env) {
        let Value::Server { name: own, part } = value else { continue };
        let is_address = part.is_url() || matches!(part, Part::Host | Part::HostAndPort);
        if own == server && is_address && translator.has_value(name) {
            return Some(name.clone());
        }
    }
    None
}

/// Gives the URL that the user has set in `secret` to each further variable that would have had the server's URL. A user
/// who has set only the host needs no URL.
fn share_url(translator: &Translator<'_>, app: &mut App, server: &Name, secret: &str) {
    let url = Value::Server { name: server.clone(), part: Part::Url };
    let is_url = app.workloads.iter().any(|workload| workload.variable(secret) == Some(&url));
    for variable in app.workloads.iter_mut().flat_map(|workload| &mut workload.env) {
        if variable.value == url && !translator.has_value(&variable.name) {
            variable.value = Value::Optional(if is_url { secret.to_owned() } else { variable.name.clone() });
        }
    }
}

/// The values that refer to a server.
fn values_of<'a>(app: &'a mut App, server: &'a Name) -> impl Iterator<Item = &'a mut Value> {
    let variables = app.workloads.iter_mut().flat_map(|workload| &mut workload.env);
    variables.map(|variable| &mut variable.value).filter(move |value| refers_to(value, server))
}

fn refers_to(value: &Value, server: &Name) -> bool {
    matches!(value, Value::Server { name, .. } if name == server)
}

/// Leaves the variables that refer to a server to the user.
fn disconnect(app: &mut App, server: &Name, hint: &str, basis: Basis) {
    for variable in app.workloads.iter_mut().flat_map(|workload| &mut workload.env) {
        if !refers_to(&variable.value, server) {
            continue;
        }
        // An app that has a URL seldom needs its parts, so those do not hold up a deploy.
        let is_url = matches!(variable.value, Value::Server { part, .. } if part.is_url());
        variable.value = match basis {
            Basis::Inferred if !is_url => Value::Optional(variable.name.clone()),
            _ => Value::from_user(&variable.name, hint, basis),
        };
    }
}

/// Keeps a deployed database that no file asks for now, with the variable that it had.
fn keep_database(translator: &mut Translator<'_>, app: &mut App, name: Name) {
    let label = translator.deployed_label(DATABASES_LABEL).unwrap_or_default();
    let prefix = format!("{name}=");
    let variable = label.split(',').find_map(|entry| entry.strip_prefix(&prefix)).unwrap_or(DATABASE_URL);

    let at = app.workloads[0].at.clone();
    let is_free = match app.workloads[0].variable(variable) {
        None | Some(Value::FromUser { .. }) => true,
        Some(_) => false,
    };
    if is_free {
        app.set_variable(&Variable::new(
            variable,
            Value::Server { name: name.clone(), part: Part::Url },
            &at,
        ));
    }

    note_kept(translator, &at, &format!("database {name}"));
    app.servers.push(Server { name, at, engine: Engine::postgres(), basis: Basis::Declared });
}

fn note_kept(translator: &mut Translator<'_>, at: &At, what: &str) {
    let text = format!(
        "the app keeps its {what}, although no file asks for it now; to remove it, write a manifest with `holdfast init`"
    );
    translator.note(at, text);
}

/// Decides which of the wanted volumes the app gets.
pub(super) fn settle_volumes(translator: &mut Translator<'_>, app: &mut App) {
    let mut unclaimed = deployed_volumes(translator, app);
    let deployed_names: BTreeSet<Name> = unclaimed.iter().map(|volume| volume.name.clone()).collect();
    unclaimed.retain(|deployed| app.volumes.iter().all(|volume| volume.name != deployed.name));

    // A volume at the same path is the same volume, whatever a file calls it now.
    let mut new_volumes = Vec::new();
    for mut volume in std::mem::take(&mut app.volumes) {
        let same = unclaimed
            .iter()
            .position(|it| it.path == volume.path && volume.processes.contains(&it.processes[0]));
        if deployed_names.contains(&volume.name) {
            app.volumes.push(volume);
        } else if let Some(index) = same {
            volume.name = unclaimed.remove(index).name;
            app.volumes.push(volume);
        } else {
            new_volumes.push(volume);
        }
    }

    for volume in new_volumes {
        if volume.basis == Basis::Inferred && !unclaimed.is_empty() {
            let text = format!(
                "the app seems to keep data in {} now, but it has a volume at {}, so it gets no new one; to move the \
                 volume, write a manifest with `holdfast init`",
                volume.path, unclaimed[0].path
            );
            translator.note(&volume.at, text);
        } else {
            app.volumes.push(volume);
        }
    }

    for volume in unclaimed {
        note_kept(translator, &volume.at, &format!("volume {}", volume.name));
        app.volumes.push(volume);
    }
}

/// The deployed volumes of the processes that the app still has. A volume never shrinks, so their size does not matter.
fn deployed_volumes(translator: &Translator<'_>, app: &App) -> Vec<Volume> {
    let mut volumes: Vec<Volume> = Vec::new();
    for (name, process, path) in &translator.input.deployed.mounts {
        let Some(workload) = app.workload(process.as_str()).filter(|workload| !workload.is_task()) else {
            continue;
        };
        match volumes.iter_mut().find(|volume| volume.name == *name) {
            Some(volume) if volume.processes.contains(process) => {}
            Some(volume) => volume.processes.push(process.clone()),
            None => volumes.push(Volume {
                name: name.clone(),
                at: workload.at.clone(),
                path: path.clone(),
                size: VolumeSize::Default,
                processes: vec![process.clone()],
                basis: Basis::Declared,
            }),
        }
    }
    volumes
}
