//! Makes a machine the first of a new cluster, and logs the user in to it.

use super::{
    alerts,
    install::Setup,
    machine::{RUN_AGAIN, StepOutput, failure},
};
use crate::{
    args::Global,
    commands::volumes::backup_store,
    context::{
        Context,
        saved::{SavedContexts, saved_path},
    },
    failure::Failure,
    node_names, output, password, prompt,
};
use holdfast_api::{
    AppDomain, BackupStoreRequest, Client, Code, Password, PersonRequest, SecretText, TokenRole, routes,
};
use holdfast_os::{OsRandom, Random as _};
use holdfast_types::{HostName, Name};
use serde::Serialize;
use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    time::Duration,
};

const API_PORT: u16 = 7070;
/// The lifetime of this computer's token. Running `setup` again makes a new one.
const TOKEN_LIFETIME: &str = "365d";
/// A public service that resolves `ANY.203-0-113-7.sslip.io` to 203.0.113.7.
const WILDCARD_SERVICE: &str = "sslip.io";
/// How often, once a second, the new node is asked for before `setup` gives up.
const READY_POLLS: u32 = 120;
/// The advice for a server that has started, and cannot list its nodes.
const WITHOUT_LEADER: &str = "if this machine's cluster has other servers, start them. If they are gone, follow the runbook \
    majority-lost. For a new cluster, run `apt purge holdfast` there and move /var/lib/holdfast away";

/// What `setup` has made. The secrets are present only in the run that has created them.
#[derive(Serialize)]
struct Summary {
    context: Name,
    server: String,
    console: String,
    domain: HostName,
    user: Option<Name>,
    password: Option<String>,
    recovery_key: Option<String>,
}

/// Installs and starts Holdfast as a new cluster, logs the user in, and sets up the domain, backups and an owner.
pub async fn run(setup: &Setup<'_>, global: &Global) -> Result<(), Failure> {
    let address = setup.address()?;
    let domain = choose_domain(setup, address)?;
    let backups = choose_backups(setup)?;
    let console_host = choose_console_host(setup, address, domain.as_ref());

    setup.confirm(planned_changes(setup, domain.as_ref(), backups.as_ref()))?;
    setup.install()?;
    let server = start(setup, address, console_host.as_deref())?;

    // Log in, and use the saved login for the API calls that follow. It replaces any server or token given as a flag.
    let context_name = log_in(setup, &server).await?;
    let global = Global { context: Some(context_name.clone()), server: None, token: None, ..global.clone() };
    let context = Context::new(&global)?;
    wait_for_node(&context).await?;
    if let Some(domain) = domain.clone() {
        context.write(routes::DOMAIN_SET, &[], &AppDomain { domain }).await?;
    }

    let console_address = console_host.unwrap_or_else(|| SocketAddr::new(address, API_PORT).to_string());
    let app_domain = context.read(routes::DOMAIN, &[]).await?.domain;
    let mut summary = Summary {
        context: context_name,
        server: server.url,
        console: format!("https://{console_address}/"),
        domain: app_domain,
        user: None,
        password: None,
        recovery_key: None,
    };
    if let Some(request) = backups {
        summary.recovery_key = enable_backups(&context, &request).await?;
    }
    create_owner(setup, &context, &mut summary).await?;

    match domain {
        Some(domain) => setup.explain_proxy(&format!("*.{domain}")),
        None => setup.explain_proxy("your apps"),
    }
    let has_backups = context.read(routes::BACKUPS, &[]).await.is_ok_and(|status| status.store.is_some());
    let backups_advice = if has_backups {
        ""
    } else {
        "\n  Backups:  off. Turn them on with: holdfast backups enable s3://BUCKET/PREFIX"
    };
    let lacks_channel = alerts::are_off(&context).await;
    let alerts_advice = if lacks_channel && !setup.is_interactive() { alerts::ADVICE } else { "" };
    setup.form.result(&summary, || {
        format!(
            "{}{backups_advice}{alerts_advice}\n{FIRST_COMMAND}",
            text(&summary, &setup.machine.name, address)
        )
    });

    // The question follows the summary, so that a user who interrupts it has seen the password.
    if lacks_channel && setup.is_interactive() {
        alerts::offer(&context).await;
    }
    Ok(())
}

/// Keeps the console's host name, or else puts it below the domain of the apps if it can get a certificate there.
fn choose_console_host(setup: &Setup<'_>, address: IpAddr, domain: Option<&HostName>) -> Option<String> {
    if let Some(host) = setup.facts.get("console_host") {
        return Some(host.to_owned());
    }

    // A CA on the internet could not reach the edge behind a proxy or at a private address.
    let is_proxied = setup.args.behind_proxy || setup.facts.has("own_ports");
    if is_proxied || holdfast_egress::is_inside(address) {
        return None;
    }
    domain.map(|domain| format!("holdfast.{domain}"))
}

/// Lists what `setup` does after the installation, to follow the words "This will".
fn planned_changes(
    setup: &Setup<'_>,
    domain: Option<&HostName>,
    backups: Option<&BackupStoreRequest>,
) -> Vec<String> {
    let cluster = if setup.facts.has("data") {
        "keep its cluster, and restart Holdfast if a setting changes; apps keep running"
    } else {
        "start a new cluster (to add the machine to one, pass --join)"
    };
    let mut changes = vec![
        cluster.to_owned(),
        format!("serve the API and the console on port {API_PORT}, behind TLS and a login"),
    ];

    if let Some(domain) = domain {
        changes.push(format!("give apps names below {domain}"));
    }
    if let Some(url) = backups.and_then(|store| store.url.as_ref()) {
        changes.push(format!("back up to {url}"));
    }
    changes
}

const FIRST_COMMAND: &str = "To deploy an app, run this in its folder: holdfast apply";

/// Formats the result of the setup as text: how to reach the console, how to log in, and which names the apps get.
fn text(summary: &Summary, machine: &str, address: IpAddr) -> String {
    let Summary { context, console, domain, .. } = summary;
    let mut lines = vec![format!("✓ Holdfast runs on {machine}, and you are logged in (context {context}).")];

    // On the API port the console has the cluster's own certificate, which browsers do not trust.
    let warning = if console.ends_with(&format!(":{API_PORT}/")) {
        " (your browser will warn about its certificate)"
    } else {
        ""
    };
    lines.push(format!("  Console:  {console}{warning}"));

    match (&summary.user, &summary.password) {
        (Some(user), Some(password)) => {
            lines.push(format!("  Log in:   {user}, with the password {password} (shown only now)"))
        }
        (Some(user), None) => lines
            .push(format!("  Log in:   {user}. For a new password: holdfast users set {user} --password")),
        (None, _) => {}
    }

    if domain.is_local() {
        lines.push(
            "  Apps:     have no public names yet. Give them some with: holdfast domain set NAME".to_owned(),
        );
    } else {
        lines.push(format!("  Apps:     https://APP.{domain}"));
        // The domain that is derived from the machine's address is resolved by a public DNS service.
        let needs_dns_record = *domain != wildcard_domain(address);
        if needs_dns_record {
            lines.push(format!("  DNS:      point *.{domain} at {address}"));
        }
    }
    lines.join("\n")
}

fn wildcard_domain(address: IpAddr) -> HostName {
    let label = match address {
        IpAddr::V4(address) => address.to_string().replace('.', "-"),
        // The short form could begin or end with a hyphen.
        IpAddr::V6(address) => address.segments().map(|segment| format!("{segment:x}")).join("-"),
    };
    HostName::from_input(&format!("{label}.{WILDCARD_SERVICE}"))
        .expect("it has only digits, letters and hyphens")
}

/// Returns the domain for the apps, from the flags or by asking the user. Returns `None` to keep the current domain.
fn choose_domain(setup: &Setup<'_>, address: IpAddr) -> Result<Option<HostName>, Failure> {
    let wildcard = wildcard_domain(address);
    if let Some(domain) = &setup.args.domain {
        return Ok(Some(domain.clone()));
    }
    if setup.args.wildcard_dns {
        return Ok(Some(wildcard));
    }
    if !setup.is_interactive() {
        return Ok(None);
    }

    // Ask until the answer is a valid domain or empty. A machine that already has data keeps its domain by default.
    let has_cluster = setup.facts.has("data");
    let when_to_skip = if has_cluster { "to change nothing" } else { "if you have none" };
    loop {
        let answer =
            prompt::ask(&format!("A domain for your apps, as in apps.example.com (Enter {when_to_skip}): "))?;
        if answer.is_empty() {
            break;
        }
        match HostName::from_input(answer.trim_start_matches("*.")) {
            Ok(domain) => return Ok(Some(domain)),
            Err(error) => output::note(&error.to_string()),
        }
    }
    if has_cluster {
        return Ok(None);
    }

    // The user has no domain, so offer the wildcard domain.
    output::note(&format!(
        "Apps can have names such as shop.{wildcard}. A public DNS service resolves those, and sees each lookup."
    ));
    let answer = prompt::ask("Use such names? [y/N] ")?.to_ascii_lowercase();
    if matches!(answer.as_str(), "y" | "yes") { Ok(Some(wildcard)) } else { Ok(None) }
}

/// Returns the store for backups, from `--backups` or by asking the user. Returns `None` if no store is chosen.
fn choose_backups(setup: &Setup<'_>) -> Result<Option<BackupStoreRequest>, Failure> {
    let url = match &setup.args.backups {
        Some(url) => url.clone(),
        None if setup.is_interactive() => {
            prompt::ask("A bucket for backups, as in s3://BUCKET/PREFIX (Enter to skip): ")?
        }
        None => String::new(),
    };
    if url.is_empty() {
        return Ok(None);
    }
    if !["s3://", "file://", "/"].iter().any(|start| url.starts_with(start)) {
        let what = format!("{url} is no place for backups; nothing was changed");
        return Err(Failure::usage(
            what,
            "name s3://BUCKET/PREFIX, or a directory on the server that begins with /",
        ));
    }

    let key_file = None;
    let mut request = backup_store::request(&url, key_file)?;
    let lacks_credentials =
        url.starts_with("s3://") && !request.credentials.contains_key("AWS_ACCESS_KEY_ID");
    if lacks_credentials && setup.is_interactive() {
        let answers = [
            ("AWS_ENDPOINT", prompt::ask("Its endpoint, as in https://s3.example.com (Enter for AWS): ")?),
            ("AWS_REGION", prompt::ask("Its region (Enter if it has none): ")?),
            ("AWS_ACCESS_KEY_ID", prompt::ask("The id of the access key: ")?),
            ("AWS_SECRET_ACCESS_KEY", password::ask_secret("The secret of the access key: ")?),
        ];
        for (name, value) in answers {
            if !value.is_empty() {
                request.credentials.insert(name.to_owned(), SecretText::new(value));
            }
        }
    }
    Ok(Some(request))
}

/// A server that has started.
struct Server {
    /// Its URL for this computer, with its fingerprint.
    url: String,
    /// Its URL on its own machine.
    local_url: String,
}

fn start(setup: &Setup<'_>, address: IpAddr, console_host: Option<&str>) -> Result<Server, Failure> {
    let [any, loopback]: [IpAddr; 2] = match address {
        IpAddr::V4(_) => [Ipv4Addr::UNSPECIFIED.into(), Ipv4Addr::LOCALHOST.into()],
        IpAddr::V6(_) => [Ipv6Addr::UNSPECIFIED.into(), Ipv6Addr::LOCALHOST.into()],
    };

    let mut settings = setup.settings()?;
    settings.push(("listen", SocketAddr::new(any, API_PORT).to_string()));
    if setup.args.behind_proxy {
        settings.push(("acme-directory", "off".to_owned()));
    }
    if let Some(host) = console_host {
        settings.push(("console-host", host.to_owned()));
    }
    let lines: Vec<String> =
        settings.into_iter().map(|(key, value)| format!("{key} = {}", toml::Value::from(value))).collect();

    let local_url = format!("https://{}", SocketAddr::new(loopback, API_PORT));
    let mut call = vec!["start_first", &local_url];
    call.extend(lines.iter().map(String::as_str));
    let started = setup.step("start Holdfast", &call)?;

    // The fingerprint comes through SSH, so the first connection to the API is already checked.
    let fingerprint = field(&started, "status", "/fingerprint")?;
    let api_address = if setup.machine.is_local() { loopback } else { address };
    Ok(Server { url: format!("https://{}#{fingerprint}", SocketAddr::new(api_address, API_PORT)), local_url })
}

/// A text in the JSON that a command on the server has printed.
fn field(answer: &StepOutput, name: &'static str, pointer: &str) -> Result<String, Failure> {
    let json = answer.get(name).and_then(|json| serde_json::from_str::<serde_json::Value>(json).ok());
    let text = json.and_then(|json| Some(json.pointer(pointer)?.as_str()?.to_owned()));
    text.ok_or_else(|| Failure::local(format!("the server's {name} has no {pointer}")))
}

/// Switches to a context with a working token of an owner, which is made if there is none. Returns the context's name.
async fn log_in(setup: &Setup<'_>, server: &Server) -> Result<Name, Failure> {
    let anonymous = Client::new(&server.url, None).map_err(Failure::of_read)?;
    if let Err(error) = anonymous.read(routes::VERSION, &[]).await {
        let what = format!("Holdfast runs on {}, but this computer cannot reach it", setup.machine.name);
        let next = format!(
            "allow TCP port {API_PORT} in the firewall of your provider, and run the same command again"
        );
        return Err(failure(Code::Unavailable, &what, &error.to_string(), &next));
    }

    let path = saved_path().ok_or_else(|| {
        Failure::usage("there is no file to save the login in", "name one with HOLDFAST_CONFIG")
    })?;
    let mut saved = SavedContexts::load(Some(&path))?;
    let token = match saved_owner_token(&saved, server).await? {
        Some(token) => token,
        None => create_token(setup, server)?,
    };

    saved.keep(&server.url, &token);
    saved.save(&path).map_err(|error| Failure::usage(format!("{}: {error}", path.display()), RUN_AGAIN))?;
    Ok(saved.name())
}

/// Finds a saved token that the server accepts as an owner's.
async fn saved_owner_token(saved: &SavedContexts, server: &Server) -> Result<Option<String>, Failure> {
    let contexts = std::iter::once(saved).chain(saved.contexts.values());
    for context in contexts.filter(|context| context.server.as_ref() == Some(&server.url)) {
        let client = Client::new(&server.url, context.token.clone()).map_err(Failure::of_read)?;
        let identity = client.read(routes::WHOAMI, &[]).await;
        if identity.is_ok_and(|identity| identity.role == TokenRole::Owner) {
            return Ok(context.token.clone());
        }
    }
    Ok(None)
}

/// Creates a token on the server's own machine, named after this user and this computer.
fn create_token(setup: &Setup<'_>, server: &Server) -> Result<String, Failure> {
    let wanted_name = format!("{}-on-{}", owner_name(setup), node_names::host_name());
    let name = wanted_name.parse().unwrap_or_else(|_| node_names::host_name());
    let call = ["create_token", &server.local_url, name.as_str(), TOKEN_LIFETIME];
    let created = setup.step("create a token", &call)?;
    field(&created, "receipt", "/result/secret")
}

async fn wait_for_node(context: &Context) -> Result<(), Failure> {
    for _ in 0..READY_POLLS {
        let nodes =
            context.rows(routes::NODES, &[]).await.map_err(|failure| failure.with_hint(WITHOUT_LEADER))?;
        if nodes.iter().any(|node| node.silent_roles().next().is_none()) {
            return Ok(());
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    Err(Failure::cannot_start(
        "the server answers, but its agent or edge does not",
        Some("on the server: journalctl -n 20 -u holdfast"),
    ))
}

/// Returns the recovery key, if it is new. It is printed at once, because a later step may fail.
async fn enable_backups(context: &Context, request: &BackupStoreRequest) -> Result<Option<String>, Failure> {
    let enabled = context.write(routes::BACKUPS_SET, &[], request).await;
    let enabled = enabled.inspect_err(|_| {
        context.form.note("Holdfast runs, but backups are not set up. Run the same command again, with a store that works or with none.");
        context.form.note("You can also turn them on later with `holdfast backups enable URL`, which also has --skip-check.");
    });
    let key = enabled?.receipt.result.secret;
    match &key {
        Some(key) if context.form.is_text() => output::outcome(&format!(
            "Backups are on. This recovery key opens them, and is shown only now. Keep it away from the server:\n  {key}\n"
        )),
        Some(_) => {}
        None => context.form.note("Backups are on, and the recovery key is unchanged. If you lack it, see: holdfast help backups enable"),
    }
    Ok(key)
}

fn owner_name(setup: &Setup<'_>) -> Name {
    let own = ["SUDO_USER", "USER"].into_iter().flat_map(std::env::var).find(|name| name != "root");
    let name = setup.args.user.clone().or_else(|| own?.to_lowercase().parse().ok());
    name.unwrap_or_else(|| "admin".parse().expect("a valid name"))
}

/// Creates a user for the console, unless the cluster has one.
async fn create_owner(setup: &Setup<'_>, context: &Context, summary: &mut Summary) -> Result<(), Failure> {
    let name = owner_name(setup);
    let users = context.rows(routes::MEMBERS, &[]).await?;
    if users.iter().any(|user| user.name == name) {
        summary.user = Some(name);
    } else if users.is_empty() || setup.args.user.is_some() {
        let password = format!("{:024x}", OsRandom.u128() >> 32);
        let request = PersonRequest {
            name: name.clone(),
            role: TokenRole::Owner,
            on: Vec::new(),
            password: Some(Password::new(&password)),
        };
        context.write(routes::MEMBER_ADD, &[], &request).await?;
        summary.user = Some(name);
        summary.password = Some(password);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcard_names_are_valid_for_both_families() {
        let name = |address: &str| wildcard_domain(address.parse().unwrap()).to_string();
        assert_eq!(name("203.0.113.7"), "203-0-113-7.sslip.io");
        assert_eq!(name("2001:db8::"), "2001-db8-0-0-0-0-0-0.sslip.io");
    }
}
