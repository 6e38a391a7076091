//! What a copy of an environment gets of its original. [`State::copy_terms`] is the one answer.
//!
//! | copy | secrets | visitors | work of its own |
//! |---|---|---|---|
//! | a preview | only those that come with its apply | no more than its original has | its processes, without private networks |
//! | a database that is restored beside its original | its login | none | none |
//! | an environment that is undeleted under another name | its own | those of its routes that are still free | none until it is started |

mod later_closing;
mod preview_routes;

pub(crate) use later_closing::close_previews;

use crate::{decide::Rejection, state::State};
use holdfast_types::{
    Name, OrgId, SecretKey,
    manifest::{EnvLabel, Manifest},
};
use std::collections::BTreeSet;

/// The way in which a copy comes about.
#[derive(Clone, Copy, Debug)]
pub enum CopyKind<'a> {
    /// The preview with this name, which need not exist yet.
    Preview(OrgId, &'a Name),
    /// A database that is restored into an environment of its own.
    RestoredDatabase,
    /// An environment that comes back beside its successor.
    Undeleted,
}

/// What a copy gets.
#[derive(Clone, Debug)]
pub struct CopyTerms {
    /// What it runs.
    pub manifest: Manifest,
    /// The secrets whose values it generates, whatever its apply brings.
    pub own_secrets: BTreeSet<SecretKey>,
    /// Whether its processes, its schedules and its deploys from Git wait until a user starts them.
    pub is_paused: bool,
    /// What the user would not expect of the manifest, if anything.
    pub note: Option<String>,
}

impl State {
    /// Decides what a copy with this manifest gets.
    ///
    /// # Errors
    /// A preview with copied data has a route that cannot be closed.
    pub fn copy_terms(&self, kind: CopyKind<'_>, manifest: &Manifest) -> Result<CopyTerms, Rejection> {
        let mut terms = CopyTerms {
            manifest: manifest.clone(),
            own_secrets: BTreeSet::new(),
            is_paused: false,
            note: None,
        };

        match kind {
            CopyKind::Preview(org, env) => {
                let label = EnvLabel { app: manifest.app.clone(), env: env.clone() };
                terms.note = preview_routes::close(self, org, &label, &mut terms.manifest)?;
                terms.own_secrets = generate_route_passwords(&mut terms.manifest);
            }
            CopyKind::RestoredDatabase => isolate_databases(&mut terms.manifest),
            CopyKind::Undeleted => terms.is_paused = true,
        }
        Ok(terms)
    }
}

/// Has a manifest generate the passwords of its routes, and returns their names. The value that comes with a Compose file is
/// usually production's.
fn generate_route_passwords(manifest: &mut Manifest) -> BTreeSet<SecretKey> {
    let names = manifest.route_passwords();
    for name in &names {
        manifest.secrets.required.remove(name);
        manifest.secrets.formats.remove(name);
        manifest.secrets.generate.insert(name.clone());
    }
    names
}

/// Leaves out all that would let databases be reached from outside, or act on anything but their own data.
fn isolate_databases(manifest: &mut Manifest) {
    manifest.tasks.clear();
    manifest.routes.clear();
    manifest.network = Default::default();

    for database in manifest.processes.values_mut().filter_map(|process| process.database.as_mut()) {
        database.isolated = true;
        database.standby = None;
        database.copy_from = None;
        database.copy_to_previews = false;
    }
}
