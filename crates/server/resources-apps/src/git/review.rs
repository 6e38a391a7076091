//! What a push needs before it is deployed: privileges that its token lacks, and a person's yes to what could lose or expose
//! data. Those who can push may have no role in the cluster at all.

use super::Followed;
use crate::{manifest_diff, routes::ports};
use holdfast_api::{Code, PlanAnswer, ReopenedRoute};
use holdfast_domain::{Actor, DeployKind, State, git::Identity};
use holdfast_server_http::{Caller, image_pinning};
use holdfast_types::{
    EnvId, TokenId,
    git::Privilege,
    manifest::{Manifest, Volume},
    registry::Repository,
};
use std::collections::BTreeSet;

/// What stands between two questions in the text that a person reads.
const SEPARATOR: &str = "; ";

/// The reasons for which a push waits.
#[derive(Default)]
pub(super) struct Review {
    /// What its approval grants.
    pub(super) privileges: BTreeSet<Privilege>,
    /// What its approval confirms. Each is a clause, as in "it makes port 5432 public".
    pub(super) questions: Vec<String>,
}

impl Review {
    /// Whether a push may go on, if a person has agreed to the text `approved`.
    pub(super) fn is_settled(&self, approved: Option<&str>) -> bool {
        let approved = format!("{}{SEPARATOR}", approved.unwrap_or_default());
        let is_approved =
            self.questions.iter().all(|question| approved.contains(&format!("{question}{SEPARATOR}")));
        self.privileges.is_empty() && is_approved
    }

    /// The text that a person agrees to.
    pub(super) fn text(&self) -> String {
        let mut clauses: Vec<String> = self.privileges.iter().map(need).collect();
        clauses.extend(self.questions.iter().cloned());
        clauses.join(SEPARATOR)
    }
}

fn need(privilege: &Privilege) -> String {
    format!("it needs the right to {privilege}")
}

/// The review of a manifest, as far as that needs no plan. `caller` is whom the push acts as.
pub(super) async fn of_manifest(
    followed: &Followed,
    caller: &Caller,
    env: EnvId,
    manifest: &Manifest,
) -> Review {
    let (state, ports) = ports::for_manifest(&followed.http, manifest).await;
    let mut review = Review { privileges: BTreeSet::new(), questions: questions(&state, env, manifest) };
    let Some(connection) = state.git.get(&followed.env) else { return review };

    // Until the upgrade is finalised there are no grants. A person then confirms each new use of the maker's rights.
    let acts_as_maker = connection.identity == Identity::Maker;
    let actor = if acts_as_maker { Actor::Token(TokenId::from_u128(0)) } else { caller.actor() };

    let mut missing = state.missing_privileges(actor, env, manifest, &ports);
    if followed.http.acme.has_dns_command && state.operates_cluster(connection.maker.actor) {
        missing.extend(routes_for_dns_validation(&state, actor, env, manifest));
    }

    if acts_as_maker {
        for path in state.closed_namespaces(actor, env) {
            missing.remove(&Privilege::Namespace(path));
        }
        review.questions.extend(missing.iter().map(need));
    } else {
        review.privileges = missing;
    }
    review
}

/// The new routes whose host names get a certificate through DNS only if an operator gives them out.
fn routes_for_dns_validation(state: &State, actor: Actor, env: EnvId, manifest: &Manifest) -> Vec<Privilege> {
    let mut missing = Vec::new();
    for route in manifest.routes.iter().filter_map(|route| route.key()) {
        let Some(host) = route.host() else { continue };
        let is_known = state.routes_of(env).any(|(_, own)| own.matches.host().as_ref() == Some(&host));

        let privilege = Privilege::Route(route);
        if !is_known && !state.is_approved_host(&host) && !state.is_granted(actor, &privilege) {
            missing.push(privilege);
        }
    }
    missing
}

/// The images of a manifest that the caller is forbidden to pull, and that a person may be allowed to.
pub(super) async fn closed_images(
    followed: &Followed,
    caller: &Caller,
    manifest: &Manifest,
) -> BTreeSet<Privilege> {
    let references: BTreeSet<&str> = manifest.images().map(|(_, reference)| reference).collect();

    let mut closed = BTreeSet::new();
    // All images that were pushed for an app have one repository, so a grant for one would open them all.
    for reference in references.into_iter().filter(|reference| Repository::of(reference).is_none()) {
        let resolved = image_pinning::resolve(&followed.http, caller, followed.org, reference, None).await;
        let is_closed = match resolved.map_err(|error| error.problem.code) {
            Err(Code::Forbidden) => true,
            Err(Code::RegistryUnauthorized) => maker_can_pull(followed, reference).await,
            _ => false,
        };
        if is_closed {
            closed.insert(Privilege::of_image(reference));
        }
    }
    closed
}

/// A registry refuses a misspelt name as it refuses an image that needs the machine's login. Only the latter is worth a
/// wait.
async fn maker_can_pull(followed: &Followed, reference: &str) -> bool {
    let state = followed.http.core.state();
    let Some(connection) = followed.connection() else { return false };
    let Ok(maker) = Caller::deploying_as(&state, state.holder_of(connection.maker.actor)) else {
        return false;
    };
    image_pinning::resolve(&followed.http, &maker, followed.org, reference, None).await.is_ok()
}

/// The questions that only the plan of a push shows.
pub(super) fn of_plan(plan: &PlanAnswer) -> Vec<String> {
    let mut questions = Vec::new();
    for port in &plan.ports_in_use {
        questions.push(format!("it takes port {port} from another program"));
    }
    for uncovered in plan.uncovered.iter().filter(|uncovered| uncovered.has_data) {
        questions.push(format!(
            "{} would keep its files in {} outside of its volume",
            uncovered.process, uncovered.path
        ));
    }
    for empty in &plan.empty_starts {
        questions.push(format!("{} ({})", empty.problem(), empty.remedy()));
    }
    questions.extend(plan.reopened_routes.iter().map(ReopenedRoute::problem));
    questions
}

/// Lists the changes in a manifest that a user must approve although they need no privilege, such as a new public port.
fn questions(state: &State, env: EnvId, new: &Manifest) -> Vec<String> {
    let mut questions = Vec::new();

    // Ports are asked about even if the connection has a grant for them, because a grant does not say who may connect.
    for declared in &new.routes {
        let Some(matches) = declared.key() else { continue };
        let Some(port) = matches.listen() else { continue };

        let Some((_, existing)) = state.routes_of(env).find(|(_, route)| route.matches == matches) else {
            questions.push(format!("it makes port {port} public"));
            continue;
        };
        if existing.process != declared.process || existing.rules.allow_from != declared.allow_from {
            questions.push(format!("it changes the process or the allowed addresses of port {port}"));
        }
    }

    // The remaining questions are about peers and data. A preview needs a grant for each peer anyway, and its data is
    // temporary.
    if state.is_preview(env) {
        return questions;
    }

    let current = state.envs.get(&env).and_then(|record| manifest_diff::target(state, record));
    let old = current.map(|release| &*release.manifest);
    for peer in &new.network.allow_from {
        let was_allowed = old.is_some_and(|old| old.network.allow_from.contains(peer));
        if !was_allowed {
            questions.push(format!("it lets {peer} connect to its instances"));
        }
    }
    for name in manifest_diff::opened_to_previews(old, new) {
        questions.push(format!("it lets previews copy the database {name}"));
    }

    // Adopted volumes are in no commit, and outlive each.
    for before in current.iter().flat_map(|release| &release.declared().volumes) {
        questions.extend(volume_question(state, env, before, new));
    }
    questions
}

/// How a manifest protects the data of a present volume less than before.
fn volume_question(state: &State, env: EnvId, before: &Volume, new: &Manifest) -> Option<String> {
    let name = &before.name;
    let names = state.volume_names_for(env, new);

    let Some(after) = new.volumes.iter().find(|volume| names.current_name(&volume.name) == name) else {
        return if before.disposable { None } else { Some(format!("it stops using the volume {name}")) };
    };
    if after.disposable && !before.disposable {
        return Some(format!("it makes the volume {name} disposable"));
    }

    let (_, volume) = state.volumes.named(env, name, 0)?;
    let old = volume.backup.as_ref()?;
    let new = state.backup_policy_after(volume, after, DeployKind::Apply);
    if new.is_none_or(|new| new.keeps_less_than(old)) {
        return Some(format!("it keeps fewer backups of the volume {name}"));
    }
    None
}
