//! Checks of the server from this machine: whether it answers and is ready, the two clocks, and the token.

use super::{Finding, edges, problems};
use crate::{context::Context, output::span};
use holdfast_api::{Code, Fault, Whoami, routes};
use holdfast_os::Clock as _;
use holdfast_types::{DurationMs, Timestamp};
use std::net::SocketAddr;

/// The maximum clock difference: leases are measured in seconds.
const CLOCK_SKEW_MAX: DurationMs = DurationMs::from_secs(2);
/// Shows whether the clock is synchronized.
const SET_CLOCK: &str = "timedatectl set-ntp true, on the machine whose clock is wrong";
/// A token that expires sooner needs attention; one with a short lifetime only in the last quarter of it.
const TOKEN_EXPIRY_WARNING: DurationMs = DurationMs::from_secs(7 * 24 * 3600);

/// Runs the checks that need the server. It stops early if the server does not answer or does not accept the token.
pub(super) async fn check(context: &Context, resolver: Option<SocketAddr>) -> Vec<Finding> {
    let client = &context.client;
    let began = holdfast_os::SystemClock.now();
    let response = client.read(routes::VERSION, &[]).await;

    // Get the server's address only now, because the request may have failed over to another server.
    let server = client.server();
    let version = match response {
        Ok(version) => version,
        Err(error) => {
            let next = "holdfast status --server URL";
            return vec![Finding::attention("server", format!("{server}: {error}"), next)];
        }
    };
    let ended = holdfast_os::SystemClock.now();

    let mut findings = vec![Finding::ok("server", format!("{server} answers, Holdfast {}", version.version))];
    if let Some(server_time) = version.at {
        findings.push(check_clock(server_time, began, ended));
    }
    findings.push(check_readiness(context).await);

    // Prefer the server's clock, because the token expires by that clock.
    let now = version.at.unwrap_or(ended);
    match client.read(routes::WHOAMI, &[]).await {
        Ok(identity) => findings.push(check_token(&identity, now)),
        Err(error) => {
            findings.push(Finding::attention("token", error.to_string(), "export HOLDFAST_TOKEN=…"));
            return findings;
        }
    }

    match problems::read(context, Some(&context.org)).await {
        // The org does not exist for this user, so check only the cluster.
        Err(error) if error.code() == Some(Code::NotFound) => {
            findings.extend(problems::findings(problems::read(context, None).await));
            let what = format!("you have no org {}; name one with --org", context.org);
            findings.push(Finding::skipped("routes", what));
        }
        response => {
            findings.extend(problems::findings(response));
            findings.extend(edges::check(context, resolver).await);
        }
    }
    findings
}

async fn check_readiness(context: &Context) -> Finding {
    match context.client.read(routes::HEALTH_READY, &[]).await {
        Ok(ready) => match Fault::of_readiness(Ok(&ready)) {
            Some(fault) => problems::finding(&fault),
            None => Finding::ok("ready", format!("accepts writes, at event {}", ready.head)),
        },
        Err(error) => problems::finding(&Fault::NotReady { detail: error.to_string(), hint: None }),
    }
}

/// Compares the clocks; the server's was read between `began` and `ended`.
fn check_clock(server: Timestamp, began: Timestamp, ended: Timestamp) -> Finding {
    let behind = server.since(ended);
    let ahead = began.since(server);
    if behind.max(ahead) <= CLOCK_SKEW_MAX {
        return Finding::ok("clock", "agrees with the server's");
    }
    let (by, how) = if behind > ahead { (behind, "behind") } else { (ahead, "ahead of") };
    let what = format!("this machine's clock is {} {how} the server's", span(by.roughly()));
    Finding::attention("clock", what, SET_CLOCK)
}

fn check_token(who: &Whoami, now: Timestamp) -> Finding {
    let role = serde_json::to_value(who.role).ok();
    let role = role.as_ref().and_then(|role| role.as_str()).unwrap_or("no role");
    let what = format!("{}, {role}", who.principal);

    let Some(end) = who.expires else { return Finding::ok("token", what) };
    if end >= now.plus(warning_period(who, end)) {
        return Finding::ok("token", what);
    }

    let next = match &who.member {
        Some(name) => format!("holdfast login {name} --replace"),
        None => format!("holdfast tokens create NAME --role {role}{}", scope_flags(who)),
    };
    Finding::attention("token", format!("{what}; it expires in {}", span(end.since(now))), next)
}

/// How long before its `end` a token needs attention.
fn warning_period(who: &Whoami, end: Timestamp) -> DurationMs {
    let Some(token) = who.token else { return TOKEN_EXPIRY_WARNING };
    let lifetime = end.since(token.time());
    DurationMs::from_ms(lifetime.as_ms() / 4).min(TOKEN_EXPIRY_WARNING)
}

/// The flags that give a new token the scope of this one.
fn scope_flags(who: &Whoami) -> String {
    // A role on the cluster beside one on an org is the default, which needs no flags.
    let has_cluster_role = who.roles.iter().any(|row| row.on == holdfast_types::RoleScope::Cluster);
    if has_cluster_role && who.roles.len() > 1 {
        return String::new();
    }

    match who.roles.iter().find(|row| row.role == who.role) {
        Some(row) => format!(" {}", row.on.flags()),
        None => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::{super::CheckStatus, *};

    #[test]
    fn clock_skew_check_allows_for_round_trip_time() {
        let at = Timestamp::from_ms;
        let verdict = |server| check_clock(at(server), at(100_000), at(103_000)).verdict;
        assert_eq!(verdict(101_000), CheckStatus::Ok);
        assert_eq!(verdict(98_500), CheckStatus::Ok);
        assert_eq!(verdict(97_000), CheckStatus::Attention);
        assert_eq!(verdict(106_000), CheckStatus::Attention);
        assert!(check_clock(at(200_000), at(100_000), at(100_001)).what.contains("behind"));
    }

    #[test]
    fn warns_when_token_nears_expiry() {
        let hour = 3_600_000;
        let made = 1_000_000_000;
        let verdict = |life: u64, after: u64| {
            let who = Whoami {
                principal: "ann".into(),
                member: Some("ann".parse().expect("a name")),
                role: holdfast_api::TokenRole::Viewer,
                roles: Vec::new(),
                org: None,
                token: Some(holdfast_types::TokenId::from_parts(Timestamp::from_ms(made), 1)),
                expires: Some(Timestamp::from_ms(made + life)),
                cluster: String::new(),
            };
            let found = check_token(&who, Timestamp::from_ms(made + after));
            assert!(
                found.verdict == CheckStatus::Ok
                    || found.next.as_deref() == Some("holdfast login ann --replace")
            );
            found.verdict
        };
        assert_eq!(verdict(12 * hour, hour), CheckStatus::Ok);
        assert_eq!(verdict(12 * hour, 10 * hour), CheckStatus::Attention);
        assert_eq!(verdict(90 * 24 * hour, 80 * 24 * hour), CheckStatus::Ok);
        assert_eq!(verdict(90 * 24 * hour, 84 * 24 * hour), CheckStatus::Attention);
    }
}
