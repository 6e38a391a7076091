//! `holdfast git`: ties an environment to a branch, and shows what became of each push.

use super::{deploy_result, logs, urls, write::Executed, write_progress};
use crate::{
    args::declarations::Uses,
    context::{Context, EnvironmentName},
    failure::Failure,
    manifest::project_id,
    output::{self, Progress},
    password, prompt,
};
use clap::{Args, Subcommand};
use holdfast_api::{
    Code, Outcome, Problem, SecretText,
    git::{GitAction, GitConnectRequest, GitStatus, PushRow, PushToken},
    routes,
};
use holdfast_types::{DurationMs, EventId, Name, Timestamp, git::PushState, limits};
use std::collections::BTreeSet;
use tokio::time::Instant;

/// How long a command follows a push without `--timeout`.
const FOLLOW_TIMEOUT: DurationMs = DurationMs::from_secs(3600);
/// The pushes that are listed without `--wide`, besides those that wait.
const PUSHES_LISTED: usize = 10;
/// The fewest digits that name a commit.
const COMMIT_DIGITS_MIN: usize = 7;

#[derive(Debug, Subcommand)]
pub enum GitVerb {
    /// Show the connection, and what became of the latest pushes
    #[command(alias = "status")]
    #[command(add = Uses::READ | Uses::ENV)]
    Show,
    /// Deploy each push to a branch, or change the connection
    #[command(add = Uses::WRITE | Uses::ENV | Uses::WAIT)]
    Connect(Box<ConnectArgs>),
    /// Look for a new commit now; without one, build and deploy the last commit again
    #[command(add = Uses::WRITE | Uses::ENV | Uses::WAIT)]
    Deploy {
        /// The number of a pull request, instead of the branch
        #[arg(long, value_name = "NUMBER")]
        pull_request: Option<u64>,
    },
    /// Let a commit go on that waits for a person
    ///
    /// You must be able to apply it yourself. The rights that it needs beyond those of a developer become grants, which
    /// later commits may use too.
    #[command(add = Uses::WRITE | Uses::ENV | Uses::WAIT)]
    Approve {
        /// The commit, as `holdfast git` shows it. That of a fork needs its full id
        commit: String,
    },
    /// End a grant that an approval has given to the connection
    #[command(add = Uses::WRITE | Uses::ENV)]
    Revoke {
        /// The number of the grant, as `holdfast git` shows it
        grant: u32,
    },
    /// Print the output of a build
    #[command(add = Uses::READ | Uses::ENV)]
    Logs {
        /// The commit [default: the last one of the branch]
        commit: Option<String>,
        /// Print new lines as they arrive
        #[arg(long, short)]
        follow: bool,
    },
    /// Print the URL and the secret for a webhook, with which pushes are noticed at once
    #[command(add = Uses::READ | Uses::ENV)]
    Webhook,
    /// Stop deploying pushes for now
    #[command(add = Uses::WRITE | Uses::ENV)]
    Pause,
    /// Deploy the newest push, and later ones
    #[command(add = Uses::WRITE | Uses::ENV)]
    Resume,
    /// Forget the repository with its token and keys; the app keeps running
    #[command(add = Uses::WRITE | Uses::ENV)]
    Disconnect,
}

#[derive(Debug, Args)]
pub struct ConnectArgs {
    /// The URL that you would clone, for HTTPS or SSH [default: the connected one]
    url: Option<String>,
    /// The branch [default: the repository's default branch]
    #[arg(long, value_name = "NAME")]
    branch: Option<String>,
    /// The project's folder in the repository, as in apps/web
    #[arg(long, value_name = "FOLDER")]
    dir: Option<String>,
    /// The file in that folder that describes the app, as for `apply -f`. Can be repeated; '' means the files that are
    /// found
    #[arg(long = "file", short = 'f', value_name = "PATH")]
    files: Option<Vec<String>>,
    /// Deploy only pushes that change a file here, as in apps/web or ':!docs'. Can be repeated; '' means all files
    #[arg(long = "path", value_name = "PATHSPEC")]
    paths: Option<Vec<String>>,
    /// Make this published port of a Compose file public. Can be repeated
    #[arg(long, value_name = "PORT")]
    publish: Option<Vec<u16>>,
    /// The port that the app listens on, if it has no manifest and no Compose file [default: from EXPOSE, else 8080]
    #[arg(long, value_name = "PORT")]
    port: Option<std::num::NonZeroU16>,
    /// Give the token or the deploy key to the submodule with this URL too. Can be repeated; '' means none
    #[arg(long = "submodule", value_name = "URL")]
    submodules: Option<Vec<String>>,
    /// Give each pull request a preview. That needs a token
    #[arg(long)]
    previews: bool,
    /// Make no more previews
    #[arg(long, conflicts_with = "previews")]
    no_previews: bool,
    /// Ask for an access token of the forge, or read it from standard input
    #[arg(long)]
    with_token: bool,
    /// The repository's web address, if it does not follow from a URL for SSH
    #[arg(long, value_name = "URL", requires = "with_token")]
    web_url: Option<String>,
    /// The fingerprint that the SSH server must have, as in SHA256:… [default: the one that it has now]
    #[arg(long, value_name = "FINGERPRINT")]
    host_key: Option<String>,
}

/// Runs a subcommand of `git` for the selected environment.
pub async fn run(context: &Context, verb: Option<GitVerb>) -> Result<(), Failure> {
    let verb = verb.unwrap_or(GitVerb::Show);
    let env = match &verb {
        GitVerb::Connect(args) => environment_to_connect(context, args).await?,
        _ => context.environment()?,
    };

    let git = Git { context, env: &env };
    match verb {
        GitVerb::Show => git.show().await,
        GitVerb::Connect(args) => {
            git.connect(*args).await.map_err(|failure| context.with_advice(Some(&env.app), failure))
        }
        GitVerb::Logs { commit, follow } => {
            git.logs(commit.as_deref(), logs::LogsArgs { follow, ..Default::default() }).await
        }
        GitVerb::Webhook => git.webhook().await,
        GitVerb::Pause => git.act(GitAction::Pause).await,
        GitVerb::Resume => git.act(GitAction::Resume).await,
        GitVerb::Revoke { grant } => git.act(GitAction::Revoke { grant }).await,
        GitVerb::Disconnect => git.act(GitAction::Disconnect).await,
        GitVerb::Deploy { pull_request } => {
            git.act_and_follow(GitAction::Deploy { pull_request }, pull_request).await
        }
        GitVerb::Approve { commit } => git.approve(&commit).await,
    }
}

/// Chooses the environment that `git connect` connects to the repository.
///
/// This is the selected environment if the user names an app or gives no URL, or if the current folder is a clone of
/// the repository and `--dir` is not given. Otherwise it is an environment of an app that is named after the
/// repository or `--dir`.
async fn environment_to_connect(context: &Context, args: &ConnectArgs) -> Result<EnvironmentName, Failure> {
    let is_app_named = context.typed.app.is_some() || urls::has_variable("HOLDFAST_APP");
    let url = match &args.url {
        Some(url) if !is_app_named => url,
        _ => return context.environment(),
    };

    // A clone of the whole repository is the project of the selected environment.
    if let Ok(env) = context.environment()
        && args.dir.is_none()
        && project_id::is_clone(".".as_ref(), url)
    {
        return Ok(env);
    }

    let Some(app) = new_app_name(url, args.dir.as_deref()) else {
        return Err(Failure::usage("the app needs a name", "the same command with --app NAME"));
    };
    let env = EnvironmentName { org: context.org.clone(), app, env: context.env.clone() };
    if is_used_otherwise(context, &env, url).await? {
        let what = format!("{env} exists, and does not follow this repository");
        let next = format!(
            "the same command with --app {} to replace it, or with another name for a new app",
            env.app
        );
        return Err(Failure::new(Code::Conflict, what, next));
    }
    Ok(env)
}

/// Names a new app after its folder in the repository, or else after the repository.
fn new_app_name(url: &str, dir: Option<&str>) -> Option<Name> {
    let path = match dir {
        Some(".") | None => url,
        Some(dir) => dir,
    };
    let path = path.trim_end_matches('/').trim_end_matches(".git");
    let last_part = path.rsplit(['/', ':']).next()?;
    holdfast_compose::process_of_service(last_part)
}

/// Whether an environment follows another repository than `url`, or has a release and follows none.
async fn is_used_otherwise(context: &Context, env: &EnvironmentName, url: &str) -> Result<bool, Failure> {
    if let Ok(connection) = context.read(routes::GIT, &env.names()).await {
        return Ok(project_id::remote_name(&connection.source.url) != project_id::remote_name(url));
    }
    match context.read(routes::ENV, &env.names()).await {
        Ok(status) => Ok(status.release.is_some()),
        Err(failure) if failure.problem.code == Code::NotFound => Ok(false),
        Err(failure) => Err(failure),
    }
}

/// Describes a connection for `status`: its branch, its problems, its newest push, and pull requests that need the
/// user.
pub fn summary(status: &GitStatus) -> Vec<String> {
    let source = &status.source;
    let dir = if source.dir.is_empty() { String::new() } else { format!(", in the folder {}", source.dir) };
    let mut lines = vec![format!("It follows the branch {} of {}{dir}.", source.branch, source.url)];
    if !source.files.is_empty() {
        lines.push(format!("The app is described by {}.", source.files.join(" and ")));
    }
    if let Some(why) = &status.paused {
        lines.push(format!("Deploys from Git are paused: {why}"));
    }
    lines.extend(status.problems.iter().cloned());

    // Pushes are listed newest first. Only the newest of the branch and of each pull request counts.
    let mut seen = BTreeSet::new();
    for push in &status.pushes {
        let is_newest = seen.insert(pull_number(push));
        if is_newest && (push.pull_request.is_none() || needs_user(push)) {
            lines.push(sentence(push));
            lines.extend(push.notes.iter().map(|note| format!("  Note: {note}")));
            lines.extend(next_step(push).map(|step| format!("  Next: {step}")));
        }
    }
    lines
}

/// Whether a push waits for approval or has a failed build. The build of a closed pull request is gone with its
/// preview.
fn needs_user(push: &PushRow) -> bool {
    push.state == PushState::Waiting || (push.state == PushState::Failed && push.run.is_some())
}

fn pull_number(push: &PushRow) -> Option<u64> {
    push.pull_request.map(|pull| pull.number)
}

/// The newest push of a pull request, or of the branch.
fn newest_push(status: &GitStatus, pull: Option<u64>) -> Option<&PushRow> {
    status.pushes.iter().find(|push| pull_number(push) == pull)
}

/// Whether the build of a push has not started yet.
fn is_build_delayed(push: &PushRow) -> bool {
    push.state == PushState::Building && push.why.is_some()
}

/// Returns the lines that `git show` prints below the [`summary`]: credentials, settings, and the latest checks.
fn details(status: &GitStatus, now: Timestamp) -> Vec<String> {
    let source = &status.source;
    let mut lines: Vec<String> = status.tokens.iter().map(PushToken::sentence).collect();
    for url in &status.submodules {
        lines.push(format!("The submodule {url} gets the credentials too."));
    }
    if !source.paths.is_empty() {
        lines.push(format!("A push must change a file in: {}", source.paths.join(" ")));
    }
    if source.previews {
        lines.push("Each pull request gets a preview.".to_owned());
    }

    if let Some(checked) = status.checked {
        lines.push(format!("The repository was checked {} ago.", output::ago(checked, now)));
    }
    if let Some(notified) = status.notified {
        lines.push(format!("The last webhook came {} ago.", output::ago(notified, now)));
    }

    if let Some(fingerprint) = &status.host_fingerprint {
        lines.push(format!("The SSH server's key is pinned as {fingerprint}"));
    }
    if let Some(key) = &status.deploy_key {
        lines.push(format!("The deploy key is: {key}"));
    }
    lines
}

impl ConnectArgs {
    /// Makes the request of `git connect`. With `--with-token` it asks for the token.
    fn into_request(self) -> Result<GitConnectRequest, Failure> {
        let mut token = None;
        if self.with_token {
            token = Some(SecretText::new(password::ask_secret("Access token: ")?));
        }

        let is_preview_choice_given = self.previews || self.no_previews;
        Ok(GitConnectRequest {
            url: self.url,
            branch: self.branch,
            dir: self.dir,
            files: self.files,
            paths: self.paths,
            publish: self.publish.map(|ports| ports.into_iter().collect()),
            port: self.port,
            previews: is_preview_choice_given.then_some(self.previews),
            token,
            web_url: self.web_url,
            host_key: self.host_key,
            submodules: self.submodules.map(|urls| urls.into_iter().collect()),
        })
    }
}

fn sentence(push: &PushRow) -> String {
    let pull = pull_number(push).map(|number| format!(" of pull request {number}")).unwrap_or_default();
    let state = match push.state {
        PushState::Waiting => "waits for approval".to_owned(),
        PushState::Deployed => "was deployed".to_owned(),
        PushState::Failed | PushState::Unknown | PushState::Skipped => "was not deployed".to_owned(),
        state => format!("is {state}"),
    };
    let why = push.why.as_ref().map_or(".".to_owned(), |why| format!(": {why}"));
    format!("Commit {}{pull} {state}{why}", push.commit.short())
}

fn next_step(push: &PushRow) -> Option<String> {
    let pull = pull_number(push).map(|number| format!(" --pull-request {number}")).unwrap_or_default();
    match push.state {
        PushState::Waiting
            if push.why.as_ref().is_some_and(|why| why.contains(holdfast_api::git::LACKS_VALUES)) =>
        {
            Some(format!(
                "set those values. Only to start without them: holdfast git approve {}",
                push.commit.id
            ))
        }
        PushState::Waiting => Some(format!("holdfast git approve {}", push.commit.id)),
        PushState::Failed | PushState::Unknown => {
            Some(format!("push a correction, or try again with: holdfast git deploy{pull}"))
        }
        _ => None,
    }
}

/// The commands for one environment.
struct Git<'a> {
    context: &'a Context,
    env: &'a EnvironmentName,
}

impl Git<'_> {
    fn note(&self, text: &str) {
        self.context.form.note(&self.context.advice_about(Some(&self.env.app), text));
    }

    /// The environment that gets a push.
    fn target(&self, push: &PushRow) -> EnvironmentName {
        EnvironmentName { env: push.env.clone().unwrap_or_else(|| self.env.env.clone()), ..self.env.clone() }
    }

    async fn send(&self, action: GitAction) -> Result<Executed, Failure> {
        self.context.write(routes::GIT_ACTION, &self.env.names(), &action).await
    }

    /// Sends an action, and prints its receipt.
    async fn act(&self, action: GitAction) -> Result<(), Failure> {
        let done = self.send(action).await?;
        write_progress::print_receipt(self.context, done).await
    }

    /// Sends an action that starts a deploy of a pull request or of the branch, and follows that unless `--no-wait` is
    /// given.
    async fn act_and_follow(&self, action: GitAction, pull: Option<u64>) -> Result<(), Failure> {
        let done = self.send(action).await?;
        if self.context.wait {
            self.follow(pull, done.receipt.event).await
        } else {
            write_progress::print_receipt(self.context, done).await
        }
    }

    async fn approve(&self, commit: &str) -> Result<(), Failure> {
        let push =
            self.find(Some(commit), "waits for approval", |push| push.state == PushState::Waiting).await?;

        // A stranger can make another commit that begins with the same digits.
        let is_from_fork = push.pull_request.is_some_and(|pull| pull.is_fork);
        if is_from_fork && commit != push.commit.id {
            return Err(Failure::usage(
                "a commit from a fork is approved by its full id",
                "copy the id of the commit that you have read",
            ));
        }
        self.act_and_follow(GitAction::Approve { push: push.number }, pull_number(&push)).await
    }

    async fn show(&self) -> Result<(), Failure> {
        let status = self.context.read(routes::GIT, &self.env.names()).await?;
        self.context.form.print(&status, || self.print_status(&status));
        Ok(())
    }

    fn print_status(&self, status: &GitStatus) {
        let Self { context, env } = *self;
        let now = context.client.time();

        let mut lines = vec![format!("{env} is deployed from Git, and was connected by {}.", status.by)];
        lines.extend(summary(status));
        lines.extend(details(status, now));
        for line in &lines {
            output::line(&context.advice(line));
        }

        if !status.grants.is_empty() {
            output::line("");
            output::rows(context.form, &status.grants, now);
        }

        output::line("");
        let total = status.pushes.len();
        let count = if output::is_wide() { total } else { total.min(PUSHES_LISTED) };
        output::rows(context.form, &status.pushes[..count], now);
    }

    /// Prints the log of the build of a commit, by default of the newest one of the branch.
    async fn logs(&self, commit: Option<&str>, args: logs::LogsArgs) -> Result<(), Failure> {
        let push = self
            .find(commit, "has a build", |push| {
                push.run.is_some() && (commit.is_some() || push.pull_request.is_none())
            })
            .await?;
        if is_build_delayed(&push) && !args.follow {
            self.note(&sentence(&push));
            return Ok(());
        }

        self.poll_while(EventId::ZERO, |status| {
            let delayed = status.pushes.iter().find(|row| row.number == push.number && is_build_delayed(row));
            delayed.map(sentence)
        })
        .await?;

        let in_env = Some(self.target(&push));
        let args =
            logs::LogsArgs { instance: push.run, tail: Some(u32::MAX), no_lifecycle: true, in_env, ..args };
        logs::run(self.context, args).await
    }

    async fn webhook(&self) -> Result<(), Failure> {
        let mut webhook = self.context.read(routes::GIT_WEBHOOK, &self.env.names()).await?;
        let is_only_path = webhook.url.starts_with('/');
        if is_only_path {
            let server = self.context.client.server();
            let without_fingerprint = server.split('#').next().unwrap_or_default();
            webhook.url.insert_str(0, without_fingerprint.trim_end_matches('/'));
        }

        self.context.form.print(&webhook, || {
            output::line("Add a webhook for pushes and pull requests in the settings of the repository:");
            output::line(&format!("  URL     {}", webhook.url));
            output::line(&format!("  Secret  {}", webhook.secret.reveal()));
        });
        if is_only_path {
            self.note(
                "note: the forge must reach this URL and trust its certificate; a server with --console-host has a \
                 public one",
            );
        }
        Ok(())
    }

    /// Finds the newest push that meets a condition, and whose commit begins with the digits in `commit`, if given.
    /// `condition_text` describes the condition in the error.
    async fn find(
        &self,
        commit: Option<&str>,
        condition_text: &str,
        condition: impl Fn(&PushRow) -> bool,
    ) -> Result<PushRow, Failure> {
        let status = self.context.read(routes::GIT, &self.env.names()).await?;
        for push in status.pushes {
            let is_named = commit
                .is_none_or(|digits| digits.len() >= COMMIT_DIGITS_MIN && push.commit.id.starts_with(digits));
            if is_named && condition(&push) {
                return Ok(push);
            }
        }

        let digits = commit.map(|digits| format!(" {digits}")).unwrap_or_default();
        let what = format!("{} has no commit{digits} that {condition_text}", self.env);
        Err(Failure::new(Code::NotFound, what, "holdfast git"))
    }

    /// Connects the environment to a branch, and follows the first deploy.
    async fn connect(&self, args: ConnectArgs) -> Result<(), Failure> {
        let Self { context, env } = *self;
        let request = args.into_request()?;
        let done = context.write(routes::GIT_CONNECT, &env.names(), &request).await?;
        if !context.wait {
            return write_progress::print_receipt(context, done).await;
        }
        for warning in &done.receipt.result.warnings {
            self.note(&format!("warning: {warning}"));
        }

        let event = done.receipt.event;
        let status = self.wait_for_first_attempt(event).await?;
        self.note(&format!(
            "Connected {env} to the branch {} of {}",
            status.source.branch, status.source.url
        ));
        if let Some(fingerprint) = &status.host_fingerprint {
            self.note(&format!("The SSH server's key is pinned as {fingerprint}"));
        }

        // If the server could not read the repository, show the deploy key that it needs, or else its problems.
        let has_read_repository = status.checked.is_some();
        if !has_read_repository {
            match &status.deploy_key {
                Some(key) => {
                    self.note(
                        "Add this deploy key in the settings of the repository. It needs no write access.",
                    );
                    context.form.result(&status, || key.clone());
                }
                None => context.form.result(&status, || status.problems.join("; ")),
            }

            // A user at a terminal can add the deploy key while this command waits.
            let can_add_key_now =
                status.deploy_key.is_some() && context.form.is_text() && prompt::has_terminal();
            if !can_add_key_now {
                self.note("The first deploy then starts by itself; follow it with: holdfast git");
                return Ok(());
            }
            self.wait_for_access(event).await?;
        }

        let has_received_webhook = status.notified.is_some();
        if !has_received_webhook {
            self.note("Pushes are noticed within 30 seconds, or at once with: holdfast git webhook");
        }
        let pull_request = None;
        self.follow(pull_request, event).await
    }

    /// Waits until the server has read the repository or has failed to.
    async fn wait_for_first_attempt(&self, at_least: EventId) -> Result<GitStatus, Failure> {
        self.poll_while(at_least, |status| {
            let has_tried = status.checked.is_some() || !status.problems.is_empty();
            if has_tried { None } else { Some("Connecting".into()) }
        })
        .await
    }

    /// Waits until the server has read the repository.
    async fn wait_for_access(&self, at_least: EventId) -> Result<GitStatus, Failure> {
        self.poll_while(at_least, |status| match status.checked {
            Some(_) => None,
            None => Some(format!("Waiting. {}", status.problems.join("; "))),
        })
        .await
    }

    /// Waits while the newest push of a pull request, or of the branch, makes progress without the user.
    async fn wait_for_build(&self, pull: Option<u64>, at_least: EventId) -> Result<GitStatus, Failure> {
        self.poll_while(at_least, |status| {
            let push = newest_push(status, pull)?;
            let is_busy = push.state.is_pending() && push.state != PushState::Waiting;
            if is_busy && status.paused.is_none() { Some(sentence(push)) } else { None }
        })
        .await
    }

    /// Reads the status again and again while `progress_line` returns a line, which is shown. Returns the last status.
    async fn poll_while(
        &self,
        at_least: EventId,
        progress_line: impl Fn(&GitStatus) -> Option<String>,
    ) -> Result<GitStatus, Failure> {
        let deadline = self.context.deadline(FOLLOW_TIMEOUT);
        let client = self.context.client.clone().at_least(at_least);
        let read_status = async || client.read(routes::GIT, &self.env.names()).await;

        let mut progress = Progress::new(self.context.form);
        while let Ok(status) = write_progress::retry_until(&read_status, deadline, &mut progress).await
            && Instant::now() < deadline
        {
            let Some(line) = progress_line(&status) else { return Ok(status) };
            progress.show(&line);
            tokio::time::sleep(limits::WAIT_POLL.into()).await;
        }
        Err(failure_after_write(Code::StillGoing, "stopped waiting for the commit".to_owned(), None))
    }

    /// Waits for the newest push to be built and deployed, and prints the result.
    ///
    /// The push belongs to the pull request `pull`, or to the branch if `pull` is `None`. Every read includes the event
    /// `at_least`.
    async fn follow(&self, pull: Option<u64>, at_least: EventId) -> Result<(), Failure> {
        let context = self.context;
        let status = self.wait_for_build(pull, at_least).await?;
        let Some(push) = newest_push(&status, pull) else {
            return Err(failure_after_write(Code::StillGoing, "no commit was seen".to_owned(), None));
        };
        let target = self.target(push);
        for note in &push.notes {
            self.note(&format!("note: {note}"));
        }

        match (push.state, push.deploy) {
            (PushState::Deploying, Some(deploy)) => {
                self.note(&format!("Built {}", push.commit));
                let row = write_progress::deploy_to_end(context, &target, deploy, at_least)
                    .await
                    .map_err(|error| error.into_read_failure(&target.wait_deploy(deploy)))?;
                context.form.print(&row, || {
                    let duration = None;
                    let success = deploy_result::live(&row, duration);
                    deploy_result::print_followed(&row, &context.advice_about(Some(&target.app), &success))
                });
                deploy_result::warn_of_kills(context, &target, &row).await;
                if let Some(failure) = deploy_result::failure(context, &target, &row).await {
                    return Err(failure);
                }
            }
            (PushState::Deployed | PushState::Skipped, _) => context.form.result(push, || sentence(push)),
            (PushState::Failed | PushState::Unknown, _) => {
                // If the push has failed before its deploy began, show the end of the build log.
                if context.form.is_text() && push.deploy.is_none() {
                    logs::show_last(context, &target, |log| Some(log.instance) == push.run).await;
                }
                return Err(failure_after_write(Code::BuildFailed, sentence(push), next_step(push)));
            }
            _ => {
                let next = next_step(push).or_else(|| status.paused.clone());
                return Err(failure_after_write(Code::StillGoing, sentence(push), next));
            }
        }

        let serving = urls::read(context, &target).await;
        urls::print(context, &serving);
        Ok(())
    }
}

fn failure_after_write(code: Code, what: String, next: Option<String>) -> Failure {
    Problem::new(code, what)
        .with_outcome(Outcome::Executed)
        .with_hint(next.as_deref().unwrap_or("holdfast git"))
        .into()
}
