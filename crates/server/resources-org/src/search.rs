//! Search of an org's resources, and of nodes, servers, users and tokens. A caller finds what its lists would show.

use crate::{events::unreadable, grants, resource_names::Catalog};
use holdfast_api::{OrgSearchQuery, ResourceRef, SearchGroup, SearchResults};
use holdfast_domain::{Actor, Subject, state::Route};
use holdfast_server_http::{Permission, Read, Result, missing};
use holdfast_types::{EventId, HostName, OrgId, ResourceKind, RoleScope, limits, plan::RouteMatch};

/// Matches of each type, unless the query has a limit.
const DEFAULT_ROWS: usize = 8;
/// Characters of a query that count.
const QUERY_CHARS_MAX: usize = 512;
/// Words of a query that count.
const WORDS_MAX: usize = 4;
/// A shorter part of an id would match by chance.
const ID_CHARS_MIN: usize = 6;

/// How well something matches, best first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fit {
    Exact,
    Prefix,
    WordPrefix,
    Inside,
}

/// The position of a match in the results. The lower comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Rank {
    fit: Fit,
    /// Orders matches that fit equally well.
    tie_break: isize,
}

struct Search<'a> {
    read: &'a Read<OrgSearchQuery>,
    catalog: &'a Catalog,
    org: RoleScope,
    words: Vec<&'a str>,
    /// The query as a host name and a path.
    url: Option<(HostName, &'a str)>,
    /// The query as a part of an id.
    id: Option<&'a str>,
}

/// `GET /v1/orgs/{org}/search`
pub(crate) async fn find(read: Read<OrgSearchQuery>, org: OrgId) -> Result<SearchResults> {
    let catalog = Catalog::of(&read.http, read.caller).await?;
    let turn = read.http.search_turns.take(&read.caller, &read.state).await?;
    let work = tokio::task::spawn_blocking(move || {
        let _turn = turn;
        search(&read, &catalog, org)
    });
    work.await.map_err(|error| unreadable(&error))?
}

/// Searches resources of all types. The group with the best match comes first. Blocks while it reads the log.
fn search(read: &Read<OrgSearchQuery>, catalog: &Catalog, org: OrgId) -> Result<SearchResults> {
    let state = &catalog.visible.state;
    let mut text = read.query.q.trim();
    if let Some((end, _)) = text.char_indices().nth(QUERY_CHARS_MAX) {
        text = &text[..end];
    }
    if text.is_empty() {
        return Ok(SearchResults::default());
    }

    let org_scope = state.org_scope(org).ok_or_else(|| missing("the org"))?;
    let words = text.split_whitespace().take(WORDS_MAX).collect();
    let search = Search { read, catalog, org: org_scope, words, url: as_url(text), id: as_id(text) };

    let replicas = state.instances.iter().filter(|(_, instance)| !instance.is_run).map(|(id, _)| id);
    let runs = state.envs.keys().flat_map(|env| state.runs.of(*env)).map(|(id, _)| id);
    let newest_changes = catalog.configs.changes.keys().rev().copied();
    let newest_deploys = catalog.history.deploys.keys().rev().copied();
    let newest_releases = state.releases.keys().rev().copied();
    let namespaces = state.config.paths.values().copied();

    // Groups that match equally well stay in this order.
    let candidates = [
        search.subjects(ResourceKind::Environment, state.envs.keys().copied().map(Subject::Environment)),
        search.subjects(ResourceKind::Route, state.routes.keys().copied().map(Subject::Route)),
        search.subjects(ResourceKind::Node, state.nodes.keys().copied().map(Subject::Node)),
        search.subjects(ResourceKind::Member, state.members.keys().copied().map(Subject::Member)),
        search.subjects(ResourceKind::Namespace, namespaces.map(Subject::Namespace)),
        search.keys(),
        search.subjects(ResourceKind::Volume, state.volumes.all.keys().copied().map(Subject::Volume)),
        search.subjects(ResourceKind::Person, state.person_names.values().copied().map(Subject::Person)),
        search.subjects(ResourceKind::Token, state.tokens.keys().copied().map(Subject::Token)),
        search.subjects(ResourceKind::Change, newest_changes.map(Subject::Change)),
        search.subjects(ResourceKind::Instance, replicas.copied().map(Subject::Instance)),
        search.subjects(ResourceKind::Run, runs.map(Subject::Instance)),
        search.subjects(ResourceKind::Deploy, newest_deploys.map(Subject::Deploy)),
        search.subjects(ResourceKind::Release, newest_releases.map(Subject::Release)),
        search.event(text)?,
    ];

    let mut groups: Vec<(Fit, SearchGroup)> = candidates.into_iter().flatten().collect();
    groups.sort_by_key(|(best_fit, _)| *best_fit);
    Ok(SearchResults { groups: groups.into_iter().map(|(_, group)| group).collect() })
}

impl Search<'_> {
    /// The best matches of one type, and how well the first fits.
    fn group<T>(
        &self,
        kind: ResourceKind,
        matches: impl Iterator<Item = (Rank, T)>,
        resource: impl Fn(T) -> ResourceRef,
    ) -> Option<(Fit, SearchGroup)> {
        let query = &self.read.query;
        if query.kind.is_some_and(|wanted| wanted != kind) {
            return None;
        }

        let mut matches: Vec<_> = matches.collect();
        matches.sort_by_key(|(rank, _)| *rank);
        let &(best_rank, _) = matches.first()?;

        let total = matches.len() as u64;
        let limit = query.limit.unwrap_or(DEFAULT_ROWS).clamp(1, limits::PAGE_ROWS);
        let rows = matches.into_iter().take(limit).map(|(_, item)| resource(item)).collect();
        Some((best_rank.fit, SearchGroup { kind, total, rows }))
    }

    fn subjects(&self, kind: ResourceKind, all: impl Iterator<Item = Subject>) -> Option<(Fit, SearchGroup)> {
        let matches = all.filter_map(|subject| Some((self.rank(subject)?, subject)));
        let shown = matches.filter(|(_, subject)| self.is_shown(*subject));
        self.group(kind, shown, |subject| self.catalog.resource(subject))
    }

    /// Keys by their names, in the namespace that has them.
    fn keys(&self) -> Option<(Fit, SearchGroup)> {
        let namespaces = self.catalog.visible.state.config.namespaces.iter();
        let namespaces = namespaces.filter(|(id, _)| self.is_shown(Subject::Namespace(**id)));
        let matches = namespaces.flat_map(|(_, namespace)| {
            let keys = namespace.entries.iter().filter(|(_, entry)| entry.value().is_some());
            keys.filter_map(move |(key, _)| Some((rank(&self.words, key.as_str())?, (&namespace.path, key))))
        });
        self.group(ResourceKind::Key, matches, |(path, key)| ResourceRef {
            kind: ResourceKind::Key,
            id: key.to_string(),
            name: key.to_string(),
            namespace: Some(path.clone()),
            ..ResourceRef::default()
        })
    }

    /// The event with this number. Blocks.
    fn event(&self, text: &str) -> Result<Option<(Fit, SearchGroup)>> {
        let visible = &self.catalog.visible;
        let number = text.trim_start_matches("event").trim_start_matches([' ', '#']).parse::<u64>();
        let Some(number) = number.ok().filter(|number| (1..=visible.state.head.get()).contains(number))
        else {
            return Ok(None);
        };

        let events =
            self.read.http.core.events(EventId::new(number - 1), 1).map_err(|error| unreadable(&error))?;
        let matches = events.into_iter().filter(|event| visible.has(event));
        Ok(self.group(
            ResourceKind::Event,
            matches.map(|event| (Rank { fit: Fit::WordPrefix, tie_break: 0 }, event.event.kind())),
            |kind| ResourceRef {
                kind: ResourceKind::Event,
                id: number.to_string(),
                name: format!("{number} {kind}"),
                ..ResourceRef::default()
            },
        ))
    }

    fn is_shown(&self, subject: Subject) -> bool {
        let state = &self.catalog.visible.state;
        let caller = &self.read.caller;
        let is_allowed = match subject {
            Subject::Token(id) => !grants::visible(state, caller, Actor::Token(id)).is_empty(),
            Subject::Person(id) => !grants::visible(state, caller, Actor::Person(id)).is_empty(),
            Subject::Node(_) => caller.may(state, Permission::ReadServer, &RoleScope::Cluster),
            Subject::Member(_) => caller.may(state, Permission::Read, &RoleScope::Cluster),
            _ => {
                let scope = self.catalog.scope(subject).filter(|scope| self.org.contains(scope));
                scope.is_some_and(|scope| caller.may(state, Permission::Read, &scope))
            }
        };
        is_allowed && !self.catalog.is_deleted(subject)
    }

    /// Matches a subject by its name, by its id, and by its app, URL or address. Returns the best rank.
    fn rank(&self, subject: Subject) -> Option<Rank> {
        let state = &self.catalog.visible.state;
        let by_name = match subject {
            // Too many of these have the same name.
            Subject::Instance(_) | Subject::Deploy(_) | Subject::Release(_) => None,
            Subject::Token(id) if !state.tokens.get(&id)?.lives(state.at) => None,
            _ => rank(&self.words, &self.catalog.name(subject)),
        };

        let by_detail = match subject {
            Subject::Environment(id) => {
                let app = Subject::App(state.envs.get(&id)?.app);
                rank(&self.words, &self.catalog.name(app)).or_else(|| self.by_id(app))
            }
            Subject::Route(id) => self.by_url(state.routes.get(&id)?),
            Subject::Node(id) | Subject::Member(id) if self.is_shown(Subject::Node(id)) => {
                let hosts = state.host(id).into_iter();
                let addresses =
                    hosts.flat_map(|host| host.own.iter().chain(&host.public).chain(&host.endpoint));
                addresses.filter_map(|address| rank(&self.words, &address.to_string())).min()
            }
            _ => None,
        };

        [by_name, by_detail, self.by_id(subject)].into_iter().flatten().min()
    }

    fn by_id(&self, subject: Subject) -> Option<Rank> {
        let part = self.id?;
        let id = holdfast_server_http::receipt::id_of(subject, "");
        rank(&[part], &id).map(|_| Rank { fit: Fit::Exact, tie_break: 0 })
    }

    /// Routes that serve the URL come first, the most specific before all; then the others of its host name.
    fn by_url(&self, route: &Route) -> Option<Rank> {
        let (name, wanted) = self.url.as_ref()?;
        let host = route.matches.host().filter(|host| host.covers(name.as_str()))?;
        let wildcard = if host.wildcard_parent().is_some() { isize::from(i16::MAX) } else { 0 };
        Some(match &route.matches {
            RouteMatch::Http { path, .. } if !path.matches(wanted) => {
                Rank { fit: Fit::Prefix, tie_break: wildcard }
            }
            RouteMatch::Http { path, .. } => {
                Rank { fit: Fit::Exact, tie_break: wildcard - path.as_str().len() as isize }
            }
            _ => Rank { fit: Fit::Exact, tie_break: wildcard },
        })
    }
}

/// How well a name that has all the words matches, in any case. Shorter names come first.
pub fn rank(words: &[&str], name: &str) -> Option<Rank> {
    let name = name.as_bytes();
    let mut worst = Fit::Exact;
    for word in words {
        let fit = best_fit(word.as_bytes(), name)?;
        worst = worst.max(fit);
    }
    Some(Rank { fit: worst, tie_break: name.len() as isize })
}

/// How well the best occurrence of a word fits a name; none if the name does not contain it.
fn best_fit(word: &[u8], name: &[u8]) -> Option<Fit> {
    let occurrences =
        name.windows(word.len()).enumerate().filter(|(_, part)| part.eq_ignore_ascii_case(word));
    let fits = occurrences.map(|(start, _)| match start {
        0 if word.len() == name.len() => Fit::Exact,
        0 => Fit::Prefix,
        _ if name[start - 1].is_ascii_alphanumeric() => Fit::Inside,
        _ => Fit::WordPrefix,
    });
    fits.min()
}

pub fn as_url(text: &str) -> Option<(HostName, &str)> {
    let rest = text.split_once("://").map_or(text, |(_, rest)| rest).split(['?', '#']).next()?;
    let (authority, path) = rest.find('/').map_or((rest, "/"), |start| rest.split_at(start));
    let host = authority.rsplit('@').next()?.split(':').next()?;
    Some((HostName::from_input(host).ok()?, path))
}

/// Pages and commands abbreviate ids, as in `ins_…5FAV12`.
pub fn as_id(text: &str) -> Option<&str> {
    let part = text.trim_end_matches(['…', '.']).rsplit(['…', '.', '_']).next()?;
    (part.len() >= ID_CHARS_MIN && part.bytes().all(|byte| byte.is_ascii_alphanumeric())).then_some(part)
}
