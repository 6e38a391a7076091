//! Why a request was let through a login or a maintenance, and for how long that holds.
//!
//! Invariant: a WebSocket or another stream ends as soon as the plan in effect would refuse the request that began it.

use super::headers::{USER_HEADERS, USER_ID, elements, remove_path_overrides};
use crate::{routing_table::Table, state::EdgeState, visitors::KnownVisitor};
use futures_util::future::BoxFuture;
use holdfast_os::{Clock as _, SystemClock};
use holdfast_types::{EnvId, PathPrefix, RouteId, Timestamp, manifest::is_below_any, visit::LoginEvents};
use hyper::{
    HeaderMap,
    header::{AUTHORIZATION, CACHE_CONTROL, CONTENT_SECURITY_POLICY, HeaderValue, SET_COOKIE, VARY},
};
use std::{sync::Arc, time::Duration};

/// The longest time between two looks at the clock, which may jump, for a stream whose session expires.
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// Headers that tell a CDN to store a response, whatever `Cache-Control` says.
const CDN_DIRECTIVES: [&str; 4] =
    ["cdn-cache-control", "cloudflare-cdn-cache-control", "surrogate-control", "x-accel-expires"];

/// What a request has shown. The default is that of a request to an open route.
#[derive(Clone, Debug, Default)]
pub struct Pass {
    pub visit: Option<Visit>,
    /// The public path of a route with a login that the request is for.
    pub public_path: Option<PathPrefix>,
    /// Whether `Authorization` has a token for visiting, which no app must get.
    pub has_bearer_token: bool,
    /// Whether it has no login, while other paths of its host need one.
    pub is_beside_login: bool,
    /// The hash of the key with which the request passes a maintenance.
    pub team_key: Option<[u8; 32]>,
}

/// A visitor who has logged in, or a script with a token.
#[derive(Clone, Debug)]
pub struct Visit {
    pub visitor: Arc<KnownVisitor>,
    pub login: LoginEvents,
    /// When its session or its token expires.
    pub expires: Option<Timestamp>,
    /// Whether a page at another host name of the environment has caused the request.
    pub is_from_sibling: bool,
    /// The `Set-Cookie` header with a renewed session.
    pub renewal: Option<HeaderValue>,
}

impl Pass {
    /// Tells the app who the visitor is. The client's own such headers must be removed before.
    pub fn request(&self, headers: &mut HeaderMap) {
        if self.has_bearer_token {
            headers.remove(AUTHORIZATION);
        }
        if self.is_beside_login {
            remove_path_overrides(headers);
        }

        let Some(visit) = &self.visit else { return };
        for name in USER_HEADERS {
            headers.insert(name, visit.visitor.name.clone());
        }
        headers.insert(USER_ID, visit.visitor.identity.clone());
    }

    /// Whether other clients must not get the response.
    pub const fn is_personal(&self) -> bool {
        self.visit.is_some() || self.team_key.is_some()
    }

    /// Keeps a personal response from shared caches and from other sites, and hands the browser its renewed session.
    pub fn response(&self, headers: &mut HeaderMap) {
        if self.is_personal() {
            make_private(headers);
        }
        let Some(visit) = &self.visit else { return };

        // Sibling names share the browser's cache, and can fill it by a navigation.
        headers.append(VARY, HeaderValue::from_static("Sec-Fetch-Site, Sec-Fetch-Mode"));
        if visit.is_from_sibling {
            headers.append(VARY, HeaderValue::from_static("Origin, Referer"));
        }
        // A site's service worker hides from the edge that a page is in a frame.
        headers.append(CONTENT_SECURITY_POLICY, HeaderValue::from_static("frame-ancestors 'self'"));
        if let Some(renewal) = &visit.renewal {
            headers.append(SET_COOKIE, renewal.clone());
        }
    }

    /// Ends when the request would no longer be admitted.
    pub fn until_invalid(self, shared: Arc<EdgeState>, env: EnvId, route: RouteId) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            loop {
                let next_table = shared.active.next_table();
                let now = SystemClock.now();
                if !self.is_valid(&shared.active.table(), env, route, now) {
                    return;
                }

                match self.visit.as_ref().and_then(|visit| visit.expires) {
                    Some(expires) => {
                        let wait = Duration::from(expires.since(now)).min(EXPIRY_CHECK_INTERVAL);
                        let _changed_or_due = tokio::time::timeout(wait, next_table).await;
                    }
                    None => next_table.await,
                }
            }
        })
    }

    fn is_valid(&self, table: &Table, env: EnvId, route: RouteId, now: Timestamp) -> bool {
        // The streams of a route that was removed drain as usual, unless only a login had admitted them.
        let Some(route) = table.by_id(route) else { return self.visit.is_none() };

        if let Some(maintenance) = &route.maintenance
            && (self.team_key.is_none() || self.team_key != maintenance.key_hash)
        {
            return false;
        }
        if !route.rules.login {
            return true;
        }

        match &self.visit {
            Some(visit) => {
                let has_expired = visit.expires.is_some_and(|end| now >= end);
                !has_expired
                    && table.visitors.admitted(visit.visitor.planned.id, visit.login, env, now).is_some()
            }
            None => {
                self.public_path.as_ref().is_some_and(|path| is_below_any(path, &route.rules.public_paths))
            }
        }
    }
}

/// An app does not know that it is behind a login, and may call its responses `public`. A CDN would then give them to
/// anyone.
fn make_private(headers: &mut HeaderMap) {
    let mut directives: Vec<&[u8]> = vec![b"private"];
    for directive in elements(headers, CACHE_CONTROL) {
        let name = directive.split(|byte| *byte == b'=').next().unwrap_or_default();
        let is_replaced =
            ["", "public", "private", "s-maxage"].iter().any(|it| name.eq_ignore_ascii_case(it.as_bytes()));
        if !is_replaced {
            directives.push(directive);
        }
    }

    let value = HeaderValue::from_bytes(&directives.join(&b", "[..])).expect("made of valid values");
    headers.insert(CACHE_CONTROL, value);
    for name in CDN_DIRECTIVES {
        headers.remove(name);
    }
}
