//! `holdfast git`: ties an environment to a branch, and shows what became of each push.

use super::{deploy_result, logs, urls, write_progress};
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
use holdfast_types::{DurationMs, EventId, git::PushState, limits};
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
    /// Deploy only pushes that change a file here, as in apps/web or ':!docs'. Can be repeated; '' means all files
    #[arg(long = "path", value_name = "PATHSPEC")]
    paths: Option<Vec<String>>,
    /// Make this published port of a Compose file public. Can be repeated
    #[arg(long, value_name = "PORT")]
    publish: Option<Vec<u16>>,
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

/// Runs `git`.
pub async fn run(context: &Context, verb: Option<GitVerb>) -> Result<(), Failure> {
    let verb = verb.unwrap_or(GitVerb::Show);
    let env = match &verb {
        GitVerb::Connect(args) => to_connect(context, args).await?,
        _ => context.environment()?,
    };
    let git = Git { context, env: &env };
    let act = async |action| context.write(routes::GIT_ACTION, &env.names(), &action).await;
    let (done, pull) = match verb {
        GitVerb::Show => return git.show().await,
        GitVerb::Connect(args) => {
            return git.connect(*args).await.map_err(|it| context.advised(Some(&env.app), it));
        }
        GitVerb::Logs { commit, follow } => {
            return git.logs(commit.as_deref(), logs::LogsArgs { follow, ..Default::default() }).await;
        }
        GitVerb::Webhook => return git.webhook().await,
        GitVerb::Pause => return write_progress::print_receipt(context, act(GitAction::Pause).await?).await,
        GitVerb::Resume => {
            return write_progress::print_receipt(context, act(GitAction::Resume).await?).await;
        }
        GitVerb::Revoke { grant } => {
            return write_progress::print_receipt(context, act(GitAction::Revoke { grant }).await?).await;
        }
        GitVerb::Disconnect => {
            return write_progress::print_receipt(context, act(GitAction::Disconnect).await?).await;
        }
        GitVerb::Deploy { pull_request } => (act(GitAction::Deploy { pull_request }).await?, pull_request),
        GitVerb::Approve { commit } => {
            let push = git
                .find(Some(&commit), "waits for approval", |push| push.state == PushState::Waiting)
                .await?;
            // A stranger can make another commit that begins with the same digits.
            if push.pull_request.is_some_and(|pull| pull.is_fork) && commit != push.commit.id {
                return Err(Failure::usage(
                    "a commit from a fork is approved by its full id",
                    "copy the id of the commit that you have read",
                ));
            }
            (act(GitAction::Approve { push: push.number }).await?, push.pull_request.map(|pull| pull.number))
        }
    };
    if context.wait {
        git.follow(pull, done.receipt.event).await
    } else {
        write_progress::print_receipt(context, done).await
    }
}

/// The environment to connect. Without `--app`, that is the app in a clone of the repository, or a new app that is named
/// after its folder in the repository, or after the repository.
async fn to_connect(context: &Context, args: &ConnectArgs) -> Result<EnvironmentName, Failure> {
    let is_named = context.typed.app.is_some() || urls::has_variable("HOLDFAST_APP");
    let Some(url) = args.url.as_ref().filter(|_| !is_named) else { return context.environment() };
    if let Ok(env) = context.environment()
        && args.dir.is_none()
        && project_id::is_clone(".".as_ref(), url)
    {
        return Ok(env);
    }
    let path = args
        .dir
        .as_ref()
        .filter(|dir| *dir != ".")
        .unwrap_or(url)
        .trim_end_matches('/')
        .trim_end_matches(".git");
    let app = path.rsplit(['/', ':']).next().and_then(holdfast_compose::process_of_service);
    let app =
        app.ok_or_else(|| Failure::usage("the app needs a name", "the same command with --app NAME"))?;
    let env = EnvironmentName { org: context.org.clone(), app, env: context.env.clone() };
    let is_taken = match context.read(routes::GIT, &env.names()).await {
        Ok(known) => project_id::remote_name(&known.source.url) != project_id::remote_name(url),
        Err(_) => match context.read(routes::ENV, &env.names()).await {
            Err(failure) if failure.problem.code == Code::NotFound => false,
            status => status?.release.is_some(),
        },
    };
    if is_taken {
        let next = format!(
            "the same command with --app {} to replace it, or with another name for a new app",
            env.app
        );
        return Err(Failure::new(
            Code::Conflict,
            format!("{env} exists, and does not follow this repository"),
            next,
        ));
    }
    Ok(env)
}

/// What `status` says about a connection.
pub fn summary(status: &GitStatus) -> Vec<String> {
    let source = &status.source;
    let dir = if source.dir.is_empty() { String::new() } else { format!(", in the folder {}", source.dir) };
    let mut lines = vec![format!("It follows the branch {} of {}{dir}.", source.branch, source.url)];
    lines.extend(status.paused.iter().map(|why| format!("Deploys from Git are paused: {why}")));
    lines.extend(status.problems.iter().cloned());
    let mut seen = BTreeSet::new();
    let newest = status.pushes.iter().filter(|push| seen.insert(push.pull_request.map(|it| it.number)));
    // The build of a closed pull request is gone with its preview.
    let needs_help = |push: &PushRow| {
        push.state == PushState::Waiting || (push.state == PushState::Failed && push.run.is_some())
    };
    for push in newest.filter(|push| push.pull_request.is_none() || needs_help(push)) {
        lines.push(sentence(push));
        lines.extend(push.notes.iter().map(|note| format!("  Note: {note}")));
        lines.extend(next_step(push).map(|step| format!("  Next: {step}")));
    }
    lines
}

fn sentence(push: &PushRow) -> String {
    let pull = push.pull_request.map(|it| format!(" of pull request {}", it.number)).unwrap_or_default();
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
    let pull = push.pull_request.map(|it| format!(" --pull-request {}", it.number)).unwrap_or_default();
    match push.state {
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

    async fn show(&self) -> Result<(), Failure> {
        let Self { context, env } = *self;
        let status = context.read(routes::GIT, &env.names()).await?;
        context.form.print(&status, || {
            let now = context.client.time();
            let source = &status.source;
            let mut lines = vec![format!("{env} is deployed from Git, and was connected by {}.", status.by)];
            lines.extend(summary(&status));
            lines.extend(status.tokens.iter().map(PushToken::sentence));
            lines.extend(
                status.submodules.iter().map(|url| format!("The submodule {url} gets the credentials too.")),
            );
            lines.extend(
                (!source.paths.is_empty())
                    .then(|| format!("A push must change a file in: {}", source.paths.join(" "))),
            );
            lines.extend(source.previews.then(|| "Each pull request gets a preview.".to_owned()));
            lines.extend(
                status.checked.map(|at| format!("The repository was checked {} ago.", output::ago(at, now))),
            );
            lines.extend(
                status.notified.map(|at| format!("The last webhook came {} ago.", output::ago(at, now))),
            );
            lines.extend(
                status.host_fingerprint.iter().map(|it| format!("The SSH server's key is pinned as {it}")),
            );
            lines.extend(status.deploy_key.iter().map(|key| format!("The deploy key is: {key}")));
            lines.iter().for_each(|line| output::line(&context.advice(line)));
            if !status.grants.is_empty() {
                output::line("");
                output::rows(context.form, &status.grants, now);
            }
            output::line("");
            let count = if output::is_wide() { usize::MAX } else { PUSHES_LISTED };
            output::rows(context.form, &status.pushes[..count.min(status.pushes.len())], now);
        });
        Ok(())
    }

    async fn logs(&self, commit: Option<&str>, args: logs::LogsArgs) -> Result<(), Failure> {
        let fits = |push: &PushRow| push.run.is_some() && (commit.is_some() || push.pull_request.is_none());
        let push = self.find(commit, "has a build", fits).await?;
        let waits =
            |it: &PushRow| it.number == push.number && it.state == PushState::Building && it.why.is_some();
        if waits(&push) && !args.follow {
            self.note(&sentence(&push));
            return Ok(());
        }
        self.until(EventId::ZERO, |status| status.pushes.iter().find(|it| waits(it)).map(sentence)).await?;
        let in_env = Some(self.target(&push));
        logs::run(self.context, logs::LogsArgs { instance: push.run, tail: Some(u32::MAX), in_env, ..args })
            .await
    }

    async fn webhook(&self) -> Result<(), Failure> {
        let mut webhook = self.context.read(routes::GIT_WEBHOOK, &self.env.names()).await?;
        let has_name = !webhook.url.starts_with('/');
        if !has_name {
            webhook.url.insert_str(
                0,
                self.context.client.server().split('#').next().unwrap_or_default().trim_end_matches('/'),
            );
        }
        self.context.form.print(&webhook, || {
            output::line("Add a webhook for pushes and pull requests in the settings of the repository:");
            output::line(&format!("  URL     {}", webhook.url));
            output::line(&format!("  Secret  {}", webhook.secret.reveal()));
        });
        if !has_name {
            self.note("note: the forge must reach this URL and trust its certificate; a server with --console-host has a public one");
        }
        Ok(())
    }

    /// The newest push that fits, of a commit that begins with these digits.
    async fn find(
        &self,
        commit: Option<&str>,
        that: &str,
        fits: impl Fn(&PushRow) -> bool,
    ) -> Result<PushRow, Failure> {
        let status = self.context.read(routes::GIT, &self.env.names()).await?;
        let is_named = |push: &PushRow| {
            commit.is_none_or(|it| it.len() >= COMMIT_DIGITS_MIN && push.commit.id.starts_with(it))
        };
        status.pushes.into_iter().find(|push| is_named(push) && fits(push)).ok_or_else(|| {
            let commit = commit.map(|it| format!(" {it}")).unwrap_or_default();
            Failure::new(
                Code::NotFound,
                format!("{} has no commit{commit} that {that}", self.env),
                "holdfast git",
            )
        })
    }

    async fn connect(&self, args: ConnectArgs) -> Result<(), Failure> {
        let ConnectArgs {
            url,
            branch,
            dir,
            paths,
            publish,
            submodules,
            previews,
            no_previews,
            with_token,
            web_url,
            host_key,
        } = args;
        let token =
            with_token.then(|| password::ask_secret("Access token: ")).transpose()?.map(SecretText::new);
        let publish = publish.map(|ports| ports.into_iter().collect());
        let previews = (previews || no_previews).then_some(previews);
        let submodules = submodules.map(|urls| urls.into_iter().collect());
        let request = GitConnectRequest {
            url,
            branch,
            dir,
            paths,
            publish,
            previews,
            token,
            web_url,
            host_key,
            submodules,
        };
        let done = self.context.write(routes::GIT_CONNECT, &self.env.names(), &request).await?;
        if !self.context.wait {
            return write_progress::print_receipt(self.context, done).await;
        }
        done.receipt.result.warnings.iter().for_each(|warning| self.note(&format!("warning: {warning}")));
        let event = done.receipt.event;
        let status = self
            .until(event, |it| (it.checked.is_none() && it.problems.is_empty()).then(|| "Connecting".into()))
            .await?;
        self.note(&format!(
            "Connected {} to the branch {} of {}",
            self.env, status.source.branch, status.source.url
        ));
        status
            .host_fingerprint
            .iter()
            .for_each(|it| self.note(&format!("The SSH server's key is pinned as {it}")));
        if status.checked.is_none() {
            match &status.deploy_key {
                Some(key) => {
                    self.note(
                        "Add this deploy key in the settings of the repository. It needs no write access.",
                    );
                    self.context.form.result(&status, || key.clone());
                }
                None => self.context.form.result(&status, || status.problems.join("; ")),
            }
            if status.deploy_key.is_none() || !self.context.form.is_text() || !prompt::has_terminal() {
                self.note("The first deploy then starts by itself; follow it with: holdfast git");
                return Ok(());
            }
            self.until(event, |it| {
                it.checked.is_none().then(|| format!("Waiting. {}", it.problems.join("; ")))
            })
            .await?;
        }
        if status.notified.is_none() {
            self.note("Pushes are noticed within 30 seconds, or at once with: holdfast git webhook");
        }
        self.follow(None, event).await
    }

    /// Reads the connection for as long as `wait` says what is waited for.
    async fn until(
        &self,
        at_least: EventId,
        wait: impl Fn(&GitStatus) -> Option<String>,
    ) -> Result<GitStatus, Failure> {
        let deadline = self.context.deadline(FOLLOW_TIMEOUT);
        let client = self.context.client.clone().at_least(at_least);
        let read = async || client.read(routes::GIT, &self.env.names()).await;
        let mut progress = Progress::new(self.context.form);
        while let Ok(status) = write_progress::retry_until(&read, deadline, &mut progress).await
            && Instant::now() < deadline
        {
            let Some(line) = wait(&status) else { return Ok(status) };
            progress.show(&line);
            tokio::time::sleep(limits::WAIT_POLL.into()).await;
        }
        Err(executed(Code::StillGoing, "stopped waiting for the commit".to_owned(), None))
    }

    /// Follows the newest push of a pull request, or of the branch, to its end.
    async fn follow(&self, pull: Option<u64>, at_least: EventId) -> Result<(), Failure> {
        let context = self.context;
        let newest = |it: &GitStatus| {
            it.pushes.iter().find(|push| push.pull_request.map(|it| it.number) == pull).cloned()
        };
        let is_busy = |push: &PushRow| push.state.is_pending() && push.state != PushState::Waiting;
        let wait = |it: &GitStatus| {
            newest(it).filter(|push| it.paused.is_none() && is_busy(push)).map(|push| sentence(&push))
        };
        let status = self.until(at_least, wait).await?;
        let push = newest(&status)
            .ok_or_else(|| executed(Code::StillGoing, "no commit was seen".to_owned(), None))?;
        let target = self.target(&push);
        push.notes.iter().for_each(|note| self.note(&format!("note: {note}")));
        match (push.state, push.deploy) {
            (PushState::Deploying, Some(deploy)) => {
                self.note(&format!("Built {}", push.commit));
                let row = write_progress::deploy_to_end(context, &target, deploy, at_least).await;
                let row = row.map_err(|ended| ended.of_read(&target.wait_deploy(deploy)))?;
                context
                    .form
                    .print(&row, || deploy_result::print_followed(&row, &deploy_result::live(&row, None)));
                deploy_result::failure(context, &target, &row).await.map_or(Ok(()), Err)?;
            }
            (PushState::Deployed | PushState::Skipped, _) => context.form.result(&push, || sentence(&push)),
            (PushState::Failed | PushState::Unknown, _) => {
                if context.form.is_text() && push.deploy.is_none() {
                    logs::show_last(context, &target, |log| Some(log.instance) == push.run).await;
                }
                return Err(executed(Code::BuildFailed, sentence(&push), next_step(&push)));
            }
            _ => return Err(executed(Code::StillGoing, sentence(&push), next_step(&push).or(status.paused))),
        }
        urls::print(context, &urls::read(context, &target).await);
        Ok(())
    }
}

fn executed(code: Code, what: String, next: Option<String>) -> Failure {
    Problem::new(code, what)
        .with_outcome(Outcome::Executed)
        .with_hint(next.as_deref().unwrap_or("holdfast git"))
        .into()
}
