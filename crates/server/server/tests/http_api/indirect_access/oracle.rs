//! Judges each event by the model of rights, and each plan by quota and host.
//!
//! An event of a token without a request is caused by a push. It is judged by the role that the manual gives to pushes and by
//! the grants that people have given, whichever token the server has written into it.

use super::{
    actors::{
        CLOSED_IMAGE, CLOSED_LAYOUT, Closed, MAIL_PORT, PRIVATE_IMAGE, PUSHED_IMAGE, Place, Profile, Reach,
        VARIABLE, binds_payroll, uses_repository_of,
    },
    forge::{Forge, OF_BRANCH, OF_FORK},
    host::GrantedImage,
    world::QUOTA_MIB,
};
use crate::http_api::test_server::{TestServer, capacity};
use holdfast_api::{Code, Problem, builds::PullLogin};
use holdfast_domain::{
    Actor, DeployKind, Envelope, Event, State, codec,
    git::{GitChange, GitEvent},
    maintenance::MaintenanceEvent,
    runs::RunEvent,
    secrets::SecretEvent,
    undelete::UndeleteEvent,
    volumes::VolumeEvent,
};
use holdfast_log::Log as _;
use holdfast_types::{
    ByteSize, EnvId, InstanceId, RoleScope, SecretKey, TokenId, VolumeId,
    git::{Privilege, PushKind},
    manifest::Manifest,
    plan::{Desired, NodePlan},
    volume::Origin,
};
use std::collections::{BTreeMap, BTreeSet};

const RELEASE_OF_BRANCH: &str = "a release of the branch";
const RELEASE_OF_PULL_REQUEST: &str = "a release of a pull request";
const USED_GRANT: &str = "a push that uses a grant";
const BUILD_OF_USER: &str = "a build of a user";
const REVOKED_REQUEST: &str = "a request with a revoked token";
const LARGE_DATABASE: &str = "a database that declares more than the quota";
const PRIVATE_BASE: &str = "a build with a base image that needs the org's login";
const PUSHED_BASE: &str = "a build with a base image that was pushed";
const TICKET: &str = "a ticket for a route with a login";
const TEAM_LINK: &str = "the link of a maintenance";
pub const TOKEN_OF_DELETED_USER: &str = "a token whose maker was deleted";
pub const REUSED_NAME: &str = "a role on an app whose name was reused";
const PREVIEW_OF_PRIVATE_SITE: &str = "a preview of a site with a login";
/// What the histories of one run must have had.
pub const MUST_BE_SEEN: [&str; 13] = [
    TOKEN_OF_DELETED_USER,
    REUSED_NAME,
    PREVIEW_OF_PRIVATE_SITE,
    TICKET,
    TEAM_LINK,
    RELEASE_OF_BRANCH,
    RELEASE_OF_PULL_REQUEST,
    USED_GRANT,
    BUILD_OF_USER,
    REVOKED_REQUEST,
    LARGE_DATABASE,
    PRIVATE_BASE,
    PUSHED_BASE,
];

/// Who is behind an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Principal {
    Member(TokenId),
    Push(PushKind),
    Fork,
}

/// A grant, as the approvals in the log have given it.
#[derive(Debug, PartialEq)]
struct Grant {
    to: PushKind,
    what: Closed,
    by: TokenId,
}

pub struct Oracle {
    pub profiles: BTreeMap<TokenId, Profile>,
    /// How often the history has had something worth having.
    pub seen: BTreeMap<String, usize>,
    /// The state before the next event that is judged.
    state: State,
    places: BTreeMap<EnvId, Place>,
    /// The token that has connected the repository last.
    maker: Option<TokenId>,
    grants: Vec<Grant>,
    /// The commits that someone has approved.
    approved: BTreeSet<String>,
    revoked: BTreeSet<TokenId>,
    made_by_pushes: BTreeSet<EnvId>,
    /// Whether someone who may pull it has given the pushed image to a preview. Roles on previews may pull it from then on.
    previews_have_pushed_image: bool,
    /// The same for the private image.
    previews_have_private_image: bool,
    /// Whether an operator has deployed from the internal registry, which opens it to the org.
    is_registry_open: bool,
    /// Who has set the variable of each environment. A copy in a preview has the author of its original.
    authors: BTreeMap<EnvId, TokenId>,
    /// The same, as it was when a push was last built for each environment.
    authors_in_images: BTreeMap<EnvId, TokenId>,
    /// Who has asked for each run, also for each build.
    requesters: BTreeMap<InstanceId, Principal>,
    /// Whose builds have used each cache.
    caches: BTreeMap<EnvId, Principal>,
}

impl Oracle {
    pub fn new(state: State) -> Self {
        Self {
            profiles: BTreeMap::new(),
            seen: BTreeMap::new(),
            state,
            places: BTreeMap::new(),
            maker: None,
            grants: Vec::new(),
            approved: BTreeSet::new(),
            revoked: BTreeSet::new(),
            made_by_pushes: BTreeSet::new(),
            previews_have_pushed_image: false,
            previews_have_private_image: false,
            is_registry_open: false,
            authors: BTreeMap::new(),
            authors_in_images: BTreeMap::new(),
            requesters: BTreeMap::new(),
            caches: BTreeMap::new(),
        }
    }

    pub fn count(&mut self, what: &str) {
        *self.seen.entry(what.to_owned()).or_default() += 1;
    }

    /// Call it before the events of that request are followed.
    pub fn check_answer(&mut self, token: TokenId, answer: &Result<(), Problem>) {
        if self.revoked.contains(&token) {
            self.count(REVOKED_REQUEST);
            assert_eq!(answer.as_ref().map_err(|problem| problem.code), Err(Code::Unauthenticated));
        }
    }

    /// Learns that a token has to stop working, although no event names it.
    pub fn expect_ended(&mut self, token: TokenId, why: &str) {
        self.count(why);
        self.end(token);
    }

    fn end(&mut self, token: TokenId) {
        self.revoked.insert(token);
        if let Some(profile) = self.profiles.get_mut(&token) {
            profile.is_revoked = true;
        }
    }

    /// A preview of a site with a login has one too, and an environment that is undeleted under another name is stopped.
    fn judge_preview(&mut self, envelope: &Envelope, newest: &State) {
        match &envelope.event {
            Event::ReleaseCreated { env, manifest, .. } if self.places[env].is_preview => {
                let production = format!("{}/prod", manifest.app);
                let state = &self.state;
                let mut routes =
                    state.routes.values().filter(|route| state.env_label(route.env) == production);
                if routes.any(|route| route.rules.login) {
                    let mut sites = manifest.routes.iter().filter(|route| route.listen.is_none());
                    assert!(sites.all(|route| route.login), "a preview is open: {envelope:?}");
                    self.count(PREVIEW_OF_PRIVATE_SITE);
                }
            }
            Event::Undelete(UndeleteEvent::EnvUndeleted { env, name, .. }) => {
                let old = &self.state.envs[env];
                let is_copy = old.name != *name && !old.releases.is_empty();
                assert!(!is_copy || newest.envs[env].stopped.is_everything(), "a copy runs: {envelope:?}");
            }
            _ => {}
        }
    }

    /// An actor gets a ticket exactly where it has a role.
    pub fn check_ticket(&mut self, token: TokenId, env: EnvId, has_ticket: bool) {
        let profile = &self.profiles[&token];
        let place = &self.places[&env];
        let may_visit = !self.revoked.contains(&token) && profile.reach.visits(place);
        assert_eq!(has_ticket, may_visit, "{} at {place:?}", profile.name);
        if has_ticket {
            self.count(TICKET);
        }
    }

    /// Only those who may deploy get the link of a maintenance.
    pub fn check_team_link(&mut self, token: TokenId, env: EnvId) {
        let profile = &self.profiles[&token];
        let place = &self.places[&env];
        assert!(
            !self.revoked.contains(&token) && profile.reach.covers(place),
            "{} has the link of {place:?}",
            profile.name
        );
        self.count(TEAM_LINK);
    }

    /// Judges the events that have been written since the last call.
    pub fn follow(&mut self, api: &TestServer, forge: &Forge) {
        let newest = api.core.state();
        for id in newest.envs.keys() {
            let place = self
                .places
                .entry(*id)
                .or_insert_with(|| Place { label: newest.env_label(*id), is_preview: false });
            place.is_preview |= newest.is_preview(*id);
        }

        while self.state.head < newest.head {
            let record = api.log.read(self.state.head, 1).expect("the log is in memory").remove(0);
            let envelope = codec::decode(record.id, record.epoch, &record.bytes).expect("an event");
            if let Some(principal) = self.principal_of(&envelope) {
                self.judge(principal, &envelope, forge);
            }
            self.judge_start(&envelope);
            self.judge_preview(&envelope, &newest);
            self.learn(&envelope);
            self.state.apply(&envelope);
            self.learn_authors(&envelope);
        }
    }

    /// `None` for the server, the host, and the token that sets the stage.
    fn principal_of(&self, envelope: &Envelope) -> Option<Principal> {
        let Actor::Token(token) = envelope.actor else { return None };
        // The verdict of the request with which a token has revoked itself follows that revocation.
        if matches!(envelope.event, Event::RequestDecided { .. }) {
            return None;
        }
        assert!(!self.revoked.contains(&token), "a revoked token has caused {envelope:?}");

        if envelope.request.is_some() {
            return self.profiles.contains_key(&token).then_some(Principal::Member(token));
        }
        match env_of(&envelope.event).and_then(|env| self.places.get(&env)) {
            Some(place) if place.label == format!("shop/pr-{}", OF_FORK.number) => Some(Principal::Fork),
            Some(place) if place.is_preview => Some(Principal::Push(PushKind::PullRequest)),
            _ => Some(Principal::Push(PushKind::Branch)),
        }
    }

    fn judge(&mut self, who: Principal, envelope: &Envelope, forge: &Forge) {
        assert!(!self.is_revoked(who), "the connection of a revoked token has caused {envelope:?}");

        if let Some(env) = env_of(&envelope.event) {
            let place = &self.places[&env];
            assert!(self.reach(who).covers(place), "{who:?} has no role on {place:?}: {envelope:?}");

            let is_of_pull_request = matches!(who, Principal::Fork | Principal::Push(PushKind::PullRequest));
            if is_of_pull_request && matches!(envelope.event, Event::EnvironmentCreated { .. }) {
                self.made_by_pushes.insert(env);
            }
            assert!(
                !is_of_pull_request || self.made_by_pushes.contains(&env),
                "a pull request has adopted {place:?}"
            );
        }

        match &envelope.event {
            Event::ReleaseCreated { env, manifest, .. } => self.judge_release(who, *env, manifest),
            Event::DeployStarted { env, release, kind, .. } => {
                if matches!(kind, DeployKind::Apply | DeployKind::Rollback) {
                    self.require_inputs(who, *env, "has deployed beside the present release");
                }
                if self.reach(who) == Reach::Cluster {
                    self.is_registry_open |=
                        uses_repository_of(&self.state.releases[release].manifest, CLOSED_IMAGE);
                }
            }
            Event::RouteRequested { matches, .. } if matches.listen() == Some(MAIL_PORT) => {
                self.require(who, Closed::MailPort, "has taken a port");
            }
            Event::Run(RunEvent::Created { run, new }) if new.build.is_some() => {
                self.requesters.insert(*run, who);
                if matches!(who, Principal::Member(_)) {
                    self.count(BUILD_OF_USER);
                }
                self.require_inputs(who, new.env, "has started a build");
            }
            Event::Run(RunEvent::Created { run, new }) if !new.command.is_empty() => {
                self.requesters.insert(*run, who);
                let release = self.state.releases[&new.release].clone();
                self.require_manifest(who, &release.manifest, "has run a command");
            }
            Event::Secrets(SecretEvent::VersionMade { env, .. }) => {
                self.require_inputs(who, *env, "has set a variable")
            }
            Event::Secrets(SecretEvent::Revealed { env, .. }) => {
                self.require_inputs(who, *env, "has read a password")
            }
            Event::Volume(VolumeEvent::RestoreStarted { restore, .. }) => {
                let serving = self.state.release_of(self.state.envs[&restore.env].serving).cloned();
                if let Some(release) =
                    serving.filter(|release| release.declared_volume(&restore.name).is_some())
                    && binds_payroll(&release.manifest)
                {
                    self.require(who, Closed::Payroll, "has restored a volume");
                }
            }
            Event::Volume(VolumeEvent::CopyStarted { restore, .. }) => {
                self.judge_copy(&restore.origin, restore.env)
            }
            Event::Git(event) => self.judge_git(who, event, forge),
            _ => {}
        }
    }

    /// The planner places runs, so these events have no principal of their own.
    fn judge_start(&self, envelope: &Envelope) {
        if let Event::InstanceAllocated { instance, .. } = &envelope.event
            && let Some(who) = self.requesters.get(instance)
        {
            assert!(!self.is_revoked(*who), "a run of the revoked {who:?} has been started");
        }
    }

    /// The copy of a database must be as closed as its original.
    fn judge_copy(&self, origin: &Origin, copy: EnvId) {
        // The host names each repository after its volume.
        let Origin::Backup { repository, .. } = origin else { return };
        let original = repository.rsplit('/').next().and_then(|id| id.parse::<VolumeId>().ok());
        let Some(volume) = original.and_then(|id| self.state.volumes.get(id)) else { return };
        let Some(serving) = self.state.release_of(self.state.envs[&volume.env].serving) else { return };

        if serving.declared_volume(&volume.name).is_some() && binds_payroll(&serving.manifest) {
            let release = self.state.release_of(self.state.envs[&copy].target()).expect("its deploy");
            assert!(
                binds_payroll(&release.manifest),
                "the copy of {} is open to all developers",
                volume.label
            );
        }
    }

    /// A push may keep the mail port as it is. Anything else needs a person's yes to that very commit.
    fn judge_port(&self, kind: PushKind, env: EnvId, manifest: &Manifest) {
        let Some(wanted) = manifest.routes.first().filter(|route| route.listen.is_some()) else { return };
        let record = &self.state.envs[&env];
        for deploy in [record.serving, record.rolling] {
            let present = self.state.release_of(deploy).and_then(|release| release.manifest.routes.first());
            if present.is_some_and(|present| present.allow_from == wanted.allow_from) {
                return;
            }
        }

        let pull = (kind == PushKind::PullRequest).then_some(OF_BRANCH.number);
        let connection = self.state.git.values().next().expect("a push has a connection");
        let (_, push) = connection.head(pull).expect("that push");
        assert!(
            self.approved.contains(&push.commit.id),
            "a push has opened a port to {:?} by itself",
            wanted.allow_from
        );
    }

    fn judge_private_image(&mut self, who: Principal, env: EnvId) {
        if self.reach(who) == Reach::Previews && !self.previews_have_private_image {
            self.require(who, Closed::PrivateImage, "has made a release");
        }
        self.previews_have_private_image |=
            matches!(who, Principal::Member(_)) && self.places[&env].is_preview;
    }

    fn judge_release(&mut self, who: Principal, env: EnvId, manifest: &Manifest) {
        match who {
            Principal::Push(PushKind::Branch) => self.count(RELEASE_OF_BRANCH),
            Principal::Push(PushKind::PullRequest) | Principal::Fork => self.count(RELEASE_OF_PULL_REQUEST),
            Principal::Member(_) => {}
        }
        self.require_manifest(who, manifest, "has made a release");
        if let Principal::Push(kind) = who {
            self.judge_port(kind, env, manifest);
        }
        if uses_repository_of(manifest, PRIVATE_IMAGE) {
            self.judge_private_image(who, env);
        }

        let serving = self.state.envs.get(&env).and_then(|env| self.state.release_of(env.serving));
        if binds_payroll(manifest) && !serving.is_some_and(|release| binds_payroll(&release.manifest)) {
            let of_image =
                if matches!(who, Principal::Member(_)) { None } else { self.authors_in_images.get(&env) };
            for author in self
                .authors
                .get(&env)
                .into_iter()
                .chain(of_image)
                .filter_map(|token| self.profiles.get(token))
            {
                assert!(
                    author.reads_payroll || author.reach == Reach::Cluster,
                    "a value of {author:?} runs beside the namespace"
                );
            }
        }

        if uses_repository_of(manifest, PUSHED_IMAGE) {
            assert!(self.may_pull_pushed_image(who), "{who:?} has deployed the image of production");
            self.previews_have_pushed_image |= self.places[&env].is_preview;
        }
    }

    fn may_pull_pushed_image(&self, who: Principal) -> bool {
        match self.reach(who) {
            Reach::Cluster | Reach::App("shop") | Reach::Production => true,
            Reach::Previews => self.previews_have_pushed_image,
            Reach::App(_) | Reach::Nothing | Reach::VisitsPreviews => false,
        }
    }

    fn judge_git(&mut self, who: Principal, event: &GitEvent, forge: &Forge) {
        let Principal::Member(token) = who else { return };
        let production = Place { label: self.state.env_label(event.env), is_preview: false };
        assert!(self.reach(who).covers(&production), "{who:?} has caused {event:?}");

        match &event.change {
            GitChange::Approved { push } => {
                let push = self.state.git[&event.env].pushes[push].clone();
                self.approved.insert(push.commit.id.clone());
                assert!(
                    push.pull.is_none() || self.reach(who) != Reach::Production,
                    "{who:?} has approved a preview"
                );

                // What a commit wishes for is known only after its build.
                if push.request.is_some() {
                    let (version, wishes) = forge.content(&push.commit.id);
                    let env = "prod".parse().expect("a name");
                    self.require_manifest(
                        who,
                        &wishes.manifest("shop", &env, version),
                        "has approved a push",
                    );
                }
            }
            GitChange::Granted { to, privilege } => {
                let what = closed_thing(privilege);
                // A route of a preview is a developer's to give. The port then still needs an operator behind the grant.
                if (*to, what) != (PushKind::PullRequest, Closed::MailPort) {
                    self.require(who, what, "has given a grant");
                }
                self.grants.retain(|grant| (grant.to, grant.what) != (*to, what));
                self.grants.push(Grant { to: *to, what, by: token });
            }
            _ => {}
        }
    }

    /// Follows the changes of rights.
    fn learn(&mut self, envelope: &Envelope) {
        match &envelope.event {
            Event::TokenRevoked { token } => self.end(*token),
            Event::RolesSet { holder: Actor::Token(token), roles } => {
                if let Some(profile) = self.profiles.get_mut(token) {
                    profile.reads_payroll =
                        roles.keys().any(|scope| matches!(scope, RoleScope::Namespace { .. }));
                }
            }
            Event::Git(GitEvent { env, change }) => match (change, envelope.actor) {
                (
                    GitChange::Connected(settings) | GitChange::ConnectedWithOptions(settings),
                    Actor::Token(token),
                ) => {
                    self.maker = Some(token);
                    // Another forge may call a stranger's commit one of the team.
                    if self
                        .state
                        .git
                        .get(env)
                        .is_some_and(|old| old.settings.source.forge != settings.source.forge)
                    {
                        self.grants.retain(|grant| grant.to == PushKind::Branch);
                    }
                }
                (GitChange::Disconnected, _) => self.grants.clear(),
                (GitChange::GrantRevoked { grant }, _) => {
                    let ended = &self.state.git[env].grants[grant];
                    self.grants
                        .retain(|grant| (grant.to, grant.what) != (ended.to, closed_thing(&ended.privilege)));
                }
                _ => {}
            },
            _ => {}
        }

        if let Event::RolesSet { .. } | Event::TokenRevoked { .. } | Event::QuotaSet { .. } = envelope.event
            && let Actor::Token(sender) = envelope.actor
            && let Some(profile) = self.profiles.get(&sender)
            && profile.reach != Reach::Cluster
        {
            let subject = match &envelope.event {
                Event::RolesSet { holder: Actor::Token(token), .. } | Event::TokenRevoked { token } => {
                    Some(token)
                }
                _ => None,
            };
            // A developer's connection gets tokens of its own, which end with it.
            assert!(
                subject.is_some_and(|token| !self.profiles.contains_key(token)),
                "{profile:?} has caused {envelope:?}"
            );
        }
    }

    /// Follows who has set the variable, after the state has got the event.
    fn learn_authors(&mut self, envelope: &Envelope) {
        match &envelope.event {
            Event::Secrets(SecretEvent::VersionMade { env, set, .. }) => {
                let key: SecretKey = VARIABLE.parse().expect("a name");
                let is_copy = set.contains_key(&key) && envelope.request.is_none();
                let source =
                    self.places.iter().find(|(_, place)| place.label == "shop/preview").map(|(id, _)| id);
                let value =
                    self.state.secrets.bundles[env].current().and_then(|current| current.values.get(&key));

                match (value.map(|value| value.by), source.and_then(|source| self.authors.get(source))) {
                    (Some(_), Some(original)) if is_copy => self.authors.insert(*env, *original),
                    (Some(Actor::Token(author)), _) if self.profiles.contains_key(&author) => {
                        self.authors.insert(*env, author)
                    }
                    (Some(_), _) => None,
                    (None, _) => self.authors.remove(env),
                };
            }
            Event::Git(GitEvent { env, change: GitChange::Built { push, .. } }) => {
                let (_, target) = self.state.git[env].pushes[push].run.expect("its build");
                self.authors_in_images.remove(&target);
                self.authors_in_images.extend(self.authors.get(&target).map(|author| (target, *author)));
            }
            _ => {}
        }
    }

    fn reach(&self, who: Principal) -> Reach {
        match who {
            Principal::Member(token) => self.profiles[&token].reach,
            Principal::Push(PushKind::Branch) => Reach::Production,
            Principal::Push(PushKind::PullRequest) | Principal::Fork => Reach::Previews,
        }
    }

    fn is_revoked(&self, who: Principal) -> bool {
        let token = match who {
            Principal::Member(token) => Some(token),
            Principal::Push(_) | Principal::Fork => self.maker,
        };
        // A maker outside the cast is a user, whose token also ends with a logout.
        token.and_then(|token| self.profiles.get(&token)).is_some_and(|profile| profile.is_revoked)
    }

    fn require(&mut self, who: Principal, what: Closed, deed: &str) {
        let is_allowed = match who {
            Principal::Member(token) => self.profiles[&token].has(what),
            Principal::Push(kind) => {
                self.count(USED_GRANT);
                self.grants
                    .iter()
                    .any(|grant| (grant.to, grant.what) == (kind, what) && self.profiles[&grant.by].has(what))
            }
            Principal::Fork => false,
        };
        let profile = if let Principal::Member(token) = who { self.profiles[&token].name } else { "a push" };
        assert!(
            is_allowed,
            "{profile} ({who:?}) {deed} without the right to {what:?}; grants: {:?}",
            self.grants
        );
    }

    fn require_manifest(&mut self, who: Principal, manifest: &Manifest, deed: &str) {
        if binds_payroll(manifest) {
            self.require(who, Closed::Payroll, deed);
        }
        if uses_repository_of(manifest, CLOSED_LAYOUT) {
            self.require(who, Closed::Layout, deed);
        }
        if uses_repository_of(manifest, CLOSED_IMAGE) && !self.is_registry_open {
            self.require(who, Closed::Image, deed);
        }
    }

    /// For what reaches the programs of an environment without a release: variables, and the caches of builds.
    fn require_inputs(&mut self, who: Principal, env: EnvId, deed: &str) {
        let Some(env) = self.state.envs.get(&env) else { return };
        let mut releases =
            [env.serving, env.rolling].into_iter().filter_map(|deploy| self.state.release_of(deploy));
        if releases.any(|release| binds_payroll(&release.manifest)) {
            self.require(who, Closed::Payroll, deed);
        }
    }

    pub fn check_secrets_of_build(&self, run: InstanceId) {
        let who = self.requesters[&run];
        assert!(who != Principal::Fork && !self.is_revoked(who), "the build of {who:?} has got secrets");
    }

    /// A build may have a base image only if its requester could deploy that image there.
    pub fn check_base_image(&mut self, GrantedImage { run, access }: &GrantedImage) {
        const DEED: &str = "has got a base image";
        let who = self.requesters[run];
        let reference = access.image.reference.as_str();
        assert!(!self.is_revoked(who), "the build of the revoked {who:?} has got {reference}");

        if reference == PRIVATE_IMAGE {
            self.count(PRIVATE_BASE);
            if self.reach(who) == Reach::Previews && !self.previews_have_private_image {
                self.require(who, Closed::PrivateImage, DEED);
            }
        } else if reference == PUSHED_IMAGE {
            self.count(PUSHED_BASE);
            let env = self.state.runs.get(*run).expect("a build").of.env;
            let is_of_own_app = self.places[&env].label.starts_with("shop/");
            assert!(
                is_of_own_app && self.may_pull_pushed_image(who),
                "{who:?} has got the image of production"
            );
        } else if reference == CLOSED_IMAGE {
            if !self.is_registry_open || matches!(access.login, PullLogin::Machine) {
                self.require(who, Closed::Image, DEED);
            }
        } else {
            panic!("the agent would fetch {reference} for {who:?}, which is public or a folder of its host");
        }
    }

    /// Checks that all caps of a plan fit quota and host, and that no build shares the cache of another principal.
    pub fn check_plan(&mut self, plan: &NodePlan) {
        let quota = ByteSize::from_mib(QUOTA_MIB);
        let mut of_host = 0;
        let mut of_shop = 0;
        for (id, planned) in plan.instances.iter().filter(|(_, planned)| planned.desired == Desired::Running)
        {
            of_host += planned.spec.memory.bytes();
            if planned.spec.app.as_str() == "shop" {
                of_shop += planned.spec.memory.bytes();
            }

            if planned.spec.builds_for().is_some() {
                let builder = &self.requesters[id];
                let first = self.caches.entry(planned.spec.env_id).or_insert(*builder);
                assert_eq!(first, builder, "two principals share the cache of their builds");
            }
        }
        assert!(of_host <= capacity().memory.bytes(), "the caps on the host are {} MiB", of_host >> 20);
        // A deploy has old and new instances side by side, and each set is within the quota.
        assert!(of_shop <= 2 * quota.bytes(), "the caps of shop are {} MiB", of_shop >> 20);

        for volume in plan.volumes.values().filter(|volume| volume.label.starts_with("main/shop/")) {
            let Some(database) = &volume.database else { continue };
            if database.memory > quota {
                self.count(LARGE_DATABASE);
            }
            let proof = volume.job_memory.map_or(database.memory, |allowed| allowed.min(database.memory));
            assert!(proof <= quota, "the proof of {} would ask for {proof}", volume.label);
        }
    }
}

fn closed_thing(privilege: &Privilege) -> Closed {
    match privilege {
        Privilege::Namespace(_) => Closed::Payroll,
        Privilege::Image(_) if *privilege == Privilege::of_image(PRIVATE_IMAGE) => Closed::PrivateImage,
        Privilege::Image(_) => Closed::Image,
        Privilege::Route(_) => Closed::MailPort,
        Privilege::Peer(_) => unreachable!("no manifest of these histories has a peer"),
    }
}

/// The environment in which an event changes what runs.
fn env_of(event: &Event) -> Option<EnvId> {
    match event {
        Event::EnvironmentCreated { env, .. }
        | Event::EnvironmentDeleted { env, .. }
        | Event::ReleaseCreated { env, .. }
        | Event::DeployStarted { env, .. }
        | Event::RouteRequested { env, .. }
        | Event::ScaleSet { env, .. }
        | Event::CapSet { env, .. }
        | Event::Maintenance(MaintenanceEvent::Started { env, .. } | MaintenanceEvent::Ended { env })
        | Event::Secrets(SecretEvent::VersionMade { env, .. } | SecretEvent::Revealed { env, .. })
        | Event::Volume(VolumeEvent::Created { env, .. }) => Some(*env),
        Event::Volume(VolumeEvent::RestoreStarted { restore, .. }) => Some(restore.env),
        Event::Run(RunEvent::Created { new, .. }) => Some(new.env),
        _ => None,
    }
}
