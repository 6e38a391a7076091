//! `apply`, `deploy`, `pull` and `rollback`: show the difference, ask, send, wait, print the receipt

use super::{
    compose_notes::Notes,
    consent::{AllowArgs, require_consent, require_consent_for_manifest},
    data_questions, deploy_result,
    init_from_compose::{self, ApplyOptions, PortConsent, Secrets},
    preview_manifest,
    registries::with_registry_login_hint,
    urls::{self, Serving, WithUrls},
    write_progress,
};
use crate::{
    args::{
        Global, YesArgs,
        declarations::{Mode, Uses},
    },
    consent::Consent,
    context::{Context, EnvironmentName},
    failure::Failure,
    files,
    images::{self, Sources},
    manifest::{self, Target, selection::Selection},
    output::{self, Form},
    prompt::{ask, confirm, has_terminal, not_confirmed},
};
use clap::Args;
use holdfast_api::{
    ApplyRequest, ClientError, Code, DeployRequest, DeployRow, Difference, NewerImage, PlanAnswer,
    ProcessSelection, ReleaseRow, RollbackPlan, RollbackQuery, RollbackRequest, SecretText,
    builds::BuildRequest, routes, short_plan,
};
use holdfast_types::manifest::{DeployPolicy, Image, Manifest, Process, SCHEMA, removed_keys_warning};
use holdfast_types::{
    ByteSize, DeployId, DurationMs, EventId, Name, SecretKey, image::ImageDefaults, plan::PinnedImage,
    upgrade::ProgramVersion,
};
use serde::Serialize;
use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    rc::Rc,
};
use unicode_width::UnicodeWidthStr as _;

/// A longer subject in a plan does not push the details of the others to the right.
const SUBJECT_WIDTH_MAX: usize = 32;
/// What a rollback does with secrets that have changed, unless it is told to restore them.
const SECRETS_KEPT: &str = "They keep their present values, because an old key may have leaked.";

#[derive(Debug, Args)]
pub struct ApplyArgs {
    /// The file that describes the app: a manifest, Compose file, Dockerfile, Procfile, render.yaml, fly.toml or
    /// package.json, or - for a manifest on standard input. Can be repeated [default: holdfast.toml, else what is found]
    #[arg(long, short, value_name = "PATH")]
    pub file: Vec<PathBuf>,
    /// The app's folder below this directory, as in apps/web. The paths of -f begin there. The app may read
    /// this whole directory
    #[arg(long, value_name = "FOLDER", conflicts_with = "folder")]
    pub dir: Option<PathBuf>,
    /// Build the images, show what would change, and deploy nothing
    #[arg(long)]
    #[arg(add = Mode(Uses::READ | Uses::ENV))]
    pub plan: bool,
    /// Also take the newer images of databases and of other processes with volumes, whose tags have moved
    #[arg(long)]
    pub pull: bool,
    /// Build on the cluster [default: only if this machine has no builder, or another architecture]
    #[arg(long)]
    pub remote: bool,
    /// Deploy --env as a preview, which is deleted with its volumes after this time, as in 3d. For an existing preview,
    /// this renews the time
    #[arg(long, value_name = "DURATION")]
    pub expires: Option<DurationMs>,
    /// Set this secret as part of the deploy. Its value comes from your shell's variable of the same name, or for a
    /// preview also from .env. Can be repeated
    #[arg(long, value_name = "NAME")]
    pub secret: Vec<SecretKey>,
    /// Assign this port to a route although another program listens on it; the route gets the port when that program
    /// ends. Can be repeated. --yes does not imply this
    #[arg(long, value_name = "PORT")]
    pub take_port: Vec<u16>,
    /// Accept that the files at this path are lost when an instance is replaced, from now on. Can be repeated. --yes does
    /// not imply this
    #[arg(long, value_name = "PATH")]
    pub allow_ephemeral: Vec<String>,
    /// Let this new volume or database start empty, although the data of another one is left behind. Can be repeated.
    /// --yes does not imply this
    #[arg(long, value_name = "NAME")]
    pub start_empty: Vec<Name>,
    /// Open this route, although someone else has closed it since you last applied the file. Can be repeated. --yes does
    /// not imply this
    #[arg(long, value_name = "ROUTE")]
    pub reopen: Vec<String>,
    #[command(flatten)]
    pub compose: init_from_compose::ComposeArgs,
    #[command(flatten)]
    pub allow: AllowArgs,
    #[command(flatten)]
    pub yes: YesArgs,
}

#[derive(Debug, Args)]
pub struct DeployArgs {
    /// The image: registry/name:tag, registry/name@sha256:…, oci:PATH:tag, or local:NAME from the container engine here
    #[arg(long, value_name = "REF")]
    pub image: String,
    /// The process or task that gets the image [default: all that have no image of their own]
    #[arg(long, value_name = "NAME", value_parser = crate::commands::process_name::parse)]
    pub process: Option<Name>,
    #[command(flatten)]
    pub yes: YesArgs,
}

#[derive(Debug, Args)]
pub struct PullArgs {
    /// The processes or tasks [default: all whose images apply keeps, such as databases]
    #[arg(value_name = "PROCESS", value_parser = crate::commands::process_name::parse)]
    pub processes: Vec<Name>,
    #[command(flatten)]
    pub yes: YesArgs,
}

#[derive(Debug, Args)]
pub struct RollbackArgs {
    /// The number or id of the release [default: the last successful one]
    pub release: Option<String>,
    /// Also restore the secrets and variables that the release had. This brings back any key that you have replaced since
    #[arg(long)]
    pub with_secrets: bool,
    /// Also remove the logins, passwords and allowed addresses that routes have got since that release
    #[arg(long)]
    pub reopen: bool,
    #[command(flatten)]
    pub yes: YesArgs,
}

/// Reads the manifest of a project, builds and sends its images, and deploys it to the selected environment.
pub async fn apply(context: &Context, global: &Global, args: ApplyArgs) -> Result<(), Failure> {
    let mut selection = Selection { dir: args.dir.clone(), files: args.file.clone() };
    let may_ask_about_ports = !args.plan && !args.yes.yes;
    let port_consent = if may_ask_about_ports { PortConsent::Ask } else { PortConsent::FlagsOnly };
    let env = context.env.as_str();
    let target = if args.expires.is_some() { Target::Preview(env) } else { Target::Env(env) };

    // Variables that the user has named with `--secret` need no further consent.
    let mut grants = args.allow.grants();
    grants.typed.extend(args.secret.iter().map(ToString::to_string));

    // A Compose file or a Dockerfile is translated into a manifest. A manifest is not translated, and is read below.
    let translated = init_from_compose::translate_unless_manifest(
        context,
        &mut selection,
        &args.compose,
        global,
        &grants,
        ApplyOptions { port_consent, target, secrets: &args.secret },
    )
    .await?;

    // The user's answers may have changed the selection.
    let grants = selection.grants(&grants)?;
    let file = &selection.manifest_path();
    let project = manifest::project_id::of_folder(&selection.first_directory());
    let is_named_by_folder =
        init_from_compose::is_named_by_folder(&selection, &args.compose, global, &grants)?;
    let naming = if is_named_by_folder { Naming::ByFolder } else { Naming::Explicit };

    let is_translated = translated.is_some();
    let (loaded, mut secrets, mut notes) = match translated {
        Some(translated) => translated,
        None => {
            let consent = Rc::new(Consent::new(files::parent(file), &grants));
            let read_result = manifest::read(file, target, &consent).map_err(Failure::from);
            let loaded = require_consent_for_manifest(context, &consent, read_result).await?;
            (loaded, Secrets::new(), Notes::default())
        }
    };

    let (mut loaded, is_preview) = preview_manifest::manifest_for(context, loaded, target).await?;
    add_named_secrets(&mut secrets, args.secret, is_preview)?;
    remove_keys_for_old_server(context, &mut loaded.manifest).await;
    if let Some(app) = &global.app
        && *app != loaded.manifest.app
    {
        return Err(Failure::usage(
            format!("--app is {app}, and {} is the manifest of {}", file.display(), loaded.manifest.app),
            "leave --app out, or name the other manifest with -f",
        ));
    }

    let mut sources = Sources::find(context, &loaded).await?;
    for note in sources.leave_out_private_files(is_preview)? {
        context.form.note(&format!("note: {note}"));
    }
    // Ask for consent again. The images and the manifest of a preview may read more than the user has allowed so far.
    require_consent(&loaded.consent)?;

    let app = &loaded.manifest.app;
    if let Some(dir) = &selection.dir
        && !context.app().is_ok_and(|own| own == *app)
    {
        context
            .form
            .note(&format!("note: other commands find this app in {}, or with --app {app}", dir.display()));
    }

    // A translation has shown these notes already.
    if !is_translated {
        notes = Notes::of_builds(&loaded, &sources.notes_of_generated_builds());
        notes.show_new(context.form);
    }

    let build_secrets = manifest::build_secrets(&loaded.manifest, &loaded.builds);
    let mut manifest = sources.send_all(context, loaded, &BuildRequest { expires: args.expires }).await?;
    fill_ports_for_old_server(context, &mut manifest).await;

    let mode = if args.plan { ApplyMode::PlanOnly } else { ApplyMode::Apply(args.yes, naming) };
    let request = ApplyRequest {
        take_ports: args.take_port.into_iter().collect(),
        allow_ephemeral: args.allow_ephemeral.into_iter().collect(),
        start_empty: args.start_empty.into_iter().collect(),
        reopen: args.reopen.into_iter().collect(),
        project,
        pull: args.pull,
        expires: args.expires,
        secrets,
        ..ApplyRequest::new(context.env.clone(), manifest)
    };
    if let Err(failure) = apply_manifest(context, request, mode, &build_secrets).await {
        return Err(with_hint_to_send(failure, &sources));
    }

    // Remember which notes the user has seen, so that the next apply shows only new ones.
    if !args.plan && context.form.is_text() {
        notes.remember();
    }
    Ok(())
}

/// A server of version 1.1 cannot read some keys that a file which worked with it now gets.
async fn remove_keys_for_old_server(context: &Context, manifest: &mut Manifest) {
    if !manifest.is_new_in_1_2() {
        return;
    }

    // Any error is left to the plan, which follows.
    let Ok(server) = context.client.read(routes::VERSION, &[]).await else { return };
    if server.version.parse::<ProgramVersion>().is_ok_and(|version| version < ProgramVersion::new(1, 2, 0))
        && let Some(warning) = removed_keys_warning(&manifest.remove_keys_of_1_2())
    {
        context.form.note(&format!("warning: {warning}"));
    }
}

/// Replaces `${routes.PROCESS.port}` for a server of version 1.0, which would pass that text on to the app. A process
/// that names no port then gets the usual one, as it did with the command line of that version.
async fn fill_ports_for_old_server(context: &Context, manifest: &mut Manifest) {
    let names = manifest.processes_with_port_reference();
    if names.is_empty() {
        return;
    }

    // This operation is as new as the reference. Any other error is left to the plan, which follows.
    let request = ApplyRequest::new(context.env.clone(), manifest.clone());
    let answer = context.client.post(routes::ROUTE_URLS, &[&context.org], &request).await;
    if !answer.is_err_and(|error| error.code() == Some(Code::NotFound)) {
        return;
    }

    for name in names {
        if let Some(port) = manifest.fill_port(&name, &ImageDefaults::default()) {
            context.form.note(&format!(
                "note: {name} gets port {port}; only servers of version 1.1 or later take the port from the image"
            ));
        }
    }
}

/// Adds the value of each `--secret`, which is in the variable of the same name. A preview can also have it from the
/// project's files.
fn add_named_secrets(secrets: &mut Secrets, names: Vec<SecretKey>, is_preview: bool) -> Result<(), Failure> {
    for name in names {
        match std::env::var(name.as_str()) {
            Ok(value) if !value.is_empty() => _ = secrets.insert(name, SecretText::new(value)),
            _ if is_preview && secrets.contains_key(&name) => {}
            _ => return Err(Failure::usage(format!("the variable {name} is not set"), "export it")),
        }
    }
    Ok(())
}

/// If the server has not found an image that this machine could send, says how to send it.
fn with_hint_to_send(failure: Failure, sources: &Sources) -> Failure {
    match sources.flags_to_send() {
        Some(flags) if failure.problem.code == Code::ImageNotFound => {
            failure.with_hint(format!("to send the image from this machine, the same command with {flags}"))
        }
        _ => failure,
    }
}

/// Whether the apply follows after the difference.
#[derive(Clone, Copy, Debug)]
enum ApplyMode {
    PlanOnly,
    Apply(YesArgs, Naming),
}

/// Where the name of the app comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Naming {
    /// A file or a flag names it.
    Explicit,
    /// It is the name of the folder, which another project may have too.
    ByFolder,
}

/// Shows the plan for a manifest. In the mode `Apply`, it then asks for a confirmation and deploys the manifest.
async fn apply_manifest(
    context: &Context,
    mut request: ApplyRequest,
    mode: ApplyMode,
    build_secrets: &BTreeSet<SecretKey>,
) -> Result<(), Failure> {
    let env = EnvironmentName {
        org: context.org.clone(),
        app: request.manifest.app.clone(),
        env: request.env.clone(),
    };

    let mut plan = read_plan(context, &env, &request, mode).await?;
    plan.warnings.extend(plan.build_secret_warnings(build_secrets));

    if let ApplyMode::PlanOnly = mode {
        context.form.print(&plan, || difference(&env, &plan.changes, output::line));
        show_warnings(context, &env, &plan);
        show_refusals(context, &plan);
        return Ok(());
    }

    // Deploy the digests that were shown, even if a tag has moved.
    request.digest = Some(plan.image.digest.clone());
    request.digests = plan.images.iter().map(|(name, image)| (name.clone(), image.digest.clone())).collect();

    // A request with `--request-id` is sent even if it changes nothing, so that its outcome can be looked up.
    if plan.changes.is_empty() && !context.has_given_request_id() {
        show_warnings(context, &env, &plan);
        if plan.rolling.is_none()
            && let Some(problem) = NewerImage::refusal(&plan.newer_images)
        {
            return Err(problem.into());
        }

        // An app that is only named after its folder may belong to another project, and must then be left alone.
        let may_be_other_app =
            plan.is_of_other_project && matches!(mode, ApplyMode::Apply(_, Naming::ByFolder));

        // Other users may have changed the environment, and the manifest already has their changes. In that case the
        // apply only records that this project has seen them.
        if plan.has_unseen_changes && !may_be_other_app {
            context.write(routes::APPLY, &[&env.org], &request).await?;
        }
        return nothing_to_do(context, &env, &plan).await;
    }

    if context.form.is_text() {
        difference(&env, &plan.changes, output::note);
    }
    show_warnings(context, &env, &plan);
    if let ApplyMode::Apply(yes, naming) = mode
        && !plan.changes.is_empty()
    {
        answer_questions(&mut request, &plan, yes, naming)?;
        confirm(yes, &format!("Deploy {env}?"))?;
    }

    let done = context.write(routes::APPLY, &[&env.org], &request).await?;
    write_progress::finish(context, Some(&env), done).await
}

/// Asks the server what the request would change. A conflict may come from a new version of a database, so a user who
/// can be asked is offered the upgrade.
async fn read_plan(
    context: &Context,
    env: &EnvironmentName,
    request: &ApplyRequest,
    mode: ApplyMode,
) -> Result<PlanAnswer, Failure> {
    let manifest = &request.manifest;
    let mut plan = context.client.plan(&env.org, request).await;

    let can_ask = matches!(mode, ApplyMode::Apply(yes, _) if !yes.yes)
        && has_terminal()
        && context.wait
        && !context.has_given_request_id();
    let is_conflict = plan.as_ref().is_err_and(|error| error.code() == Some(Code::Conflict));
    if can_ask && is_conflict && manifest.databases().next().is_some() {
        super::db::upgrade::offer(context, env, manifest).await?;
        plan = context.client.plan(&env.org, request).await;
    }

    plan.map_err(|error| {
        let failure = Failure::of_read(error);
        let image = refused_image(manifest, &failure);
        context.with_advice(Some(&env.app), with_registry_login_hint(failure, image))
    })
}

/// The image whose field the failure names, or else the image of the app.
fn refused_image<'a>(manifest: &'a Manifest, failure: &Failure) -> &'a str {
    for (name, reference) in manifest.images() {
        if failure.problem.path == Some(manifest.image_path(name)) {
            return reference;
        }
    }
    &manifest.image.reference
}

/// Prints the warnings of a plan. With JSON standard error has only problems; `--plan` includes the warnings.
fn show_warnings(context: &Context, env: &EnvironmentName, plan: &PlanAnswer) {
    for warning in &plan.warnings {
        context.form.note(&context.advice_about(Some(&env.app), &format!("warning: {warning}")));
    }
}

/// Says after `--plan` for what the apply would be refused.
fn show_refusals(context: &Context, plan: &PlanAnswer) {
    for empty in &plan.empty_starts {
        context.form.note(&format!("warning: {}; {}", empty.problem(), empty.remedy()));
    }
    for reopened in &plan.reopened_routes {
        context.form.note(&format!("warning: {}", output::plain(&reopened.problem())));
    }
}

/// Asks what `--yes` does not answer, and adds the answers to the request.
fn answer_questions(
    request: &mut ApplyRequest,
    plan: &PlanAnswer,
    yes: YesArgs,
    naming: Naming,
) -> Result<(), Failure> {
    if plan.is_of_other_project && naming == Naming::ByFolder {
        data_questions::confirm_other_project(yes, &request.manifest.app)?;
    }
    if let Some(empty) = plan.empty_starts.first() {
        return Err(data_questions::refuse_empty_start(empty));
    }

    for port in &plan.ports_in_use {
        confirm_port(yes, *port)?;
        request.take_ports.insert(*port);
    }
    for uncovered in &plan.uncovered {
        data_questions::confirm_uncovered(yes, uncovered)?;
        if uncovered.has_data {
            request.allow_ephemeral.insert(uncovered.path.clone());
        }
    }
    for reopened in &plan.reopened_routes {
        data_questions::confirm_reopening(yes, reopened)?;
        request.reopen.insert(reopened.route.clone());
    }
    Ok(())
}

/// Reports an apply that changes nothing. If the deploy of this manifest is still running, the command follows it.
async fn nothing_to_do(context: &Context, env: &EnvironmentName, plan: &PlanAnswer) -> Result<(), Failure> {
    if context.wait
        && let Some(deploy) = plan.rolling
    {
        return follow_running_deploy(context, env, plan, deploy).await;
    }

    let advice = match plan.rolling {
        Some(deploy) => format!(". A deploy is in progress; follow it with: {}", env.wait_deploy(deploy)),
        None => String::new(),
    };
    let serving = urls::read(context, env).await;
    match context.form {
        Form::Json => output::outcome_json(&WithUrls { result: plan, serving: &serving }),
        Form::Text => output::outcome(&format!("{env}: no changes{advice}\n")),
    }
    urls::print(context, &serving);
    Ok(())
}

/// Waits for a deploy that an earlier command has started, and prints how it ends.
async fn follow_running_deploy(
    context: &Context,
    env: &EnvironmentName,
    plan: &PlanAnswer,
    deploy: DeployId,
) -> Result<(), Failure> {
    let name = if output::is_verbose() { format!("deploy {deploy}") } else { "the deploy".to_owned() };
    context.form.note(&format!("{env}: no changes; following {name}, which is in progress"));
    let row = write_progress::deploy_to_end(context, env, deploy, EventId::ZERO)
        .await
        .map_err(|ended| ended.into_read_failure(&env.wait_deploy(deploy)))?;

    let failure = deploy_result::failure(context, env, &row).await;
    let serving = if failure.is_none() { urls::read(context, env).await } else { Serving::default() };
    let result = WithUrls { result: Followed { plan, deploy: &row }, serving: &serving };
    match context.form {
        Form::Json => output::outcome_json(&result),
        Form::Text if serving.is_idle() => {
            deploy_result::print_followed(&row, &deploy_result::succeeded(&row))
        }
        Form::Text => {
            let success = context.advice_about(Some(&env.app), &deploy_result::live(&row, None));
            deploy_result::print_followed(&row, &success);
        }
    }
    urls::print(context, &serving);
    deploy_result::warn_of_kills(context, env, &row).await;

    match failure {
        Some(failure) => Err(context.with_advice(Some(&env.app), failure)),
        None => Ok(()),
    }
}

/// The JSON output of an apply that changed nothing and followed a running deploy.
#[derive(Debug, Serialize)]
struct Followed<'a> {
    #[serde(flatten)]
    plan: &'a PlanAnswer,
    deploy: &'a DeployRow,
}

/// Prints the short plan or, with `--verbose`, every field.
fn difference(env: &EnvironmentName, changes: &[Difference], print: fn(&str)) {
    if changes.is_empty() {
        print(&format!("{env}: no changes"));
        return;
    }

    print(&env.to_string());
    if !output::is_verbose() {
        for line in short_lines(changes) {
            print(&line);
        }
        return;
    }

    for change in changes {
        let path = &change.path;
        let line = match (&change.before, &change.after) {
            (None, Some(after)) => format!("  + {path} = {after}"),
            (Some(before), None) => format!("  - {path} = {before}"),
            (Some(before), Some(after)) => format!("  ~ {path} = {before} → {after}"),
            (None, None) => format!("    {path}"),
        };
        print(&output::plain(&line));
    }
}

/// The short plan, with the details in one column.
fn short_lines(changes: &[Difference]) -> Vec<String> {
    let groups = short_plan(changes);
    let widths = groups.iter().map(|group| group.subject.width());
    let width = widths.filter(|width| *width <= SUBJECT_WIDTH_MAX).max().unwrap_or_default();

    let mut lines = Vec::new();
    for group in &groups {
        let first = group.details.first().map_or("", String::as_str);
        let subject = output::padded(&group.subject, width);
        lines.push(format!("  {} {subject}  {first}", group.mark).trim_end().to_owned());
        lines.extend(group.details.iter().skip(1).map(|detail| format!("    {:width$}  {detail}", "")));
    }
    lines
}

/// Asks for the number of a port that another program uses; scripts pass `--take-port`.
fn confirm_port(yes: YesArgs, port: u16) -> Result<(), Failure> {
    let next = format!("the same command with --take-port {port}, or another port");
    if yes.yes || !has_terminal() {
        let what =
            format!("another program listens on port {port}, and that was not confirmed; nothing was sent");
        return Err(not_confirmed(&what, &next));
    }

    let answer = ask(&format!("Type {port} to take that port when the other program ends: "))?;
    if answer == port.to_string() {
        Ok(())
    } else {
        Err(not_confirmed(&format!("port {port} was not confirmed; nothing was sent"), &next))
    }
}

/// Deploys an image with the current manifest or, for a new app, with a minimal one.
pub async fn deploy(context: &Context, args: DeployArgs) -> Result<(), Failure> {
    let env = context.environment()?;
    let image = images::send_typed(context, &env.app, &args.image).await?;

    let current_release = match context.client.read(routes::ENV, &env.names()).await {
        Ok(status) => status.release,
        Err(ClientError::Problem(problem)) if problem.code == Code::NotFound => None,
        Err(error) => return Err(Failure::of_read(error)),
    };
    let Some(current_release) = current_release else {
        let manifest = minimal_manifest(env.app, args.process, image);
        let request = ApplyRequest::new(env.env, manifest);
        let mode = ApplyMode::Apply(args.yes, Naming::Explicit);
        return apply_manifest(context, request, mode, &BTreeSet::new()).await;
    };

    // Check that a process would get the image, and show the change before asking for a confirmation.
    let process = args.process.as_ref();
    check_image_has_process(&current_release, process, &args.image)?;
    if context.form.is_text() {
        difference(&env, &[image_change(&current_release, process, &image)], output::note);
        if let Some(process) = process
            && let Some(warning) = old_image_warning(&current_release.images, process)
        {
            output::note(&context.advice(&warning));
        }
    }
    confirm(args.yes, &format!("Deploy {env}?"))?;

    let request = DeployRequest { image, process: args.process };
    let done = context
        .write(routes::DEPLOY, &env.names(), &request)
        .await
        .map_err(|failure| with_registry_login_hint(failure, &request.image))?;
    write_progress::finish(context, Some(&env), done).await
}

/// Deploys the images that some tags of the current release name now.
pub async fn pull(context: &Context, args: PullArgs) -> Result<(), Failure> {
    let env = context.environment()?;
    confirm(args.yes, &format!("Update images of {env}? A process with a newer image restarts."))?;

    let request = ProcessSelection { processes: args.processes };
    let mut done = context.write(routes::PULL, &env.names(), &request).await?;

    // Without a change, the receipt names the deploy that brought the current release, which is not this command's.
    let result = &mut done.receipt.result;
    if result.unchanged.is_some() && !done.is_recovered {
        result.deploy = None;
        result.unchanged = Some("there is no newer image".to_owned());
    }
    write_progress::finish(context, Some(&env), done).await
}

/// The line of the plan for a new image of one process, or of the whole app.
fn image_change(release: &ReleaseRow, process: Option<&Name>, image: &str) -> Difference {
    let path = match process {
        Some(name) => format!("processes.{name}.image"),
        None => "image.ref".to_owned(),
    };
    let own_image = process.and_then(|name| release.images.get(name));
    let old_image = own_image.unwrap_or(&release.image);
    Difference { path, before: Some(old_image.reference.clone()), after: Some(image.to_owned()) }
}

/// Refuses an image that no process would get, before a plan is shown for it.
fn check_image_has_process(release: &ReleaseRow, process: Option<&Name>, image: &str) -> Result<(), Failure> {
    let names = release.images.keys().map(Name::as_str).collect::<Vec<_>>().join(", ");
    let (code, what) = match process {
        None if release.has_only_own_images => (
            Code::InvalidRequest,
            format!("each process has its own image, so name the one that gets this: {names}"),
        ),
        // If all run the app's image, the release does not list them, and the server checks the name.
        Some(name) if !release.images.is_empty() && !release.images.contains_key(name) => (
            Code::NoSuchProcess,
            format!("no process or task {name} in this environment; available: {names}"),
        ),
        _ => return Ok(()),
    };
    let image = holdfast_api::shell::quoted(image);
    Err(Failure::new(code, what, format!("holdfast deploy --image {image} --process NAME")))
}

/// The warning if others have the image that one process gives up: a migration would run in the old one.
fn old_image_warning(images: &BTreeMap<Name, PinnedImage>, process: &Name) -> Option<String> {
    let own = images.get(process)?;
    let others = images.iter().filter(|(name, image)| *name != process && *image == own);
    let others = others.map(|(name, _)| name.as_str()).collect::<Vec<_>>().join(", ");
    if others.is_empty() {
        return None;
    }
    Some(format!("warning: the old image stays in {others}; to change several at once, use holdfast apply"))
}

/// One process with the image's own command and no way in.
fn minimal_manifest(app: Name, name: Option<Name>, reference: String) -> Manifest {
    let name = name.unwrap_or_else(|| "web".parse().expect("a valid name"));
    let process = Process::new(ByteSize::from_mib(256));
    Manifest {
        schema: SCHEMA,
        sleep_after: None,
        app,
        image: Image { reference },
        processes: BTreeMap::from([(name, process)]),
        tasks: Default::default(),
        routes: Vec::new(),
        volumes: Vec::new(),
        secrets: Default::default(),
        config: Default::default(),
        deploy: DeployPolicy::default(),
        network: Default::default(),
    }
}

/// Rolls the selected environment back to an earlier release.
pub async fn rollback(context: &Context, args: RollbackArgs) -> Result<(), Failure> {
    let RollbackArgs { release, with_secrets, reopen, yes } = args;
    let env = context.environment()?;

    // A script that names the release does not have to pass `--yes`.
    let is_explicit_script = release.is_some() && !has_terminal();
    let needs_confirmation = !yes.yes && !is_explicit_script;

    let query = RollbackQuery { target: release.clone(), reopen };
    let plan = match context.client.read_with(routes::ROLLBACK_PLAN, &env.names(), &query).await {
        // A conflict ends the command here. With `--request-id` the rollback is sent anyway, so that its outcome can
        // be looked up.
        Err(ClientError::Problem(problem))
            if problem.code == Code::Conflict && !context.has_given_request_id() =>
        {
            return Err(Failure::of_read(ClientError::Problem(problem)));
        }
        // The plan is only for display. After any other error, go on and let the rollback itself report the problem.
        result => result.ok(),
    };

    if let Some(plan) = &plan
        && context.form.is_text()
    {
        show_rollback(context, &env, plan);
        if !plan.changed_secrets.is_empty() {
            let number = plan.release.number;
            let advice = if with_secrets {
                "They get their earlier values back.".to_owned()
            } else if needs_confirmation {
                format!(
                    "{SECRETS_KEPT} To restore them too, run this instead: holdfast rollback {number} --with-secrets"
                )
            } else {
                // The rollback starts without a question, so it is too late to suggest `--with-secrets`.
                format!(
                    "{SECRETS_KEPT} To restore them afterwards: holdfast secrets rollback VERSION (holdfast secrets \
                     history lists the versions)"
                )
            };
            warn_of_changed_secrets(context, plan, &advice);
        }
    }

    if needs_confirmation {
        let destination = match (&plan, &release) {
            (Some(plan), _) => format!("release {}", plan.release.number),
            (None, Some(release)) => format!("release {release}"),
            (None, None) => "the last release that worked".to_owned(),
        };
        confirm(yes, &format!("Roll {env} back to {destination}?"))?;
    }

    // Request exactly the release that the plan has shown, except with `--request-id`. A repeated request must have
    // the same body, and the plan of a repeated command may show another release.
    let shown_release = match plan {
        Some(plan) if !context.has_given_request_id() => Some(plan.release.id.to_string()),
        _ => None,
    };
    let request = RollbackRequest { release: release.or(shown_release), with_secrets, reopen };
    let done = context.write(routes::ROLLBACK, &env.names(), &request).await?;
    write_progress::finish(context, Some(&env), done).await
}

fn warn_of_changed_secrets(context: &Context, plan: &RollbackPlan, advice: &str) {
    let names = plan.changed_secrets.iter().map(SecretKey::as_str).collect::<Vec<_>>().join(", ");
    let number = plan.release.number;
    output::note(&context.advice(&format!(
        "warning: these secrets or variables have changed since release {number} served: {names}. {advice}"
    )));
}

fn show_rollback(context: &Context, env: &EnvironmentName, plan: &RollbackPlan) {
    let RollbackPlan { release, changes, warnings, .. } = plan;
    let ReleaseRow { number, created, author, failure, .. } = release;
    let age = output::ago(*created, context.client.time());
    output::note(&format!("Release {number} was created {age} ago by {author}."));
    difference(env, changes, output::note);

    if let Some(failure) = failure {
        output::note(
            &context.advice(&format!("warning: a deploy of release {number} has failed: {failure}")),
        );
    }
    for warning in warnings {
        output::note(&context.advice(&format!("warning: {warning}")));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_golden::assert_wording;

    #[test]
    fn deploy_of_one_process_names_those_that_keep_its_image() {
        let name = |text: &str| text.parse::<Name>().expect("valid");
        let image = |reference: &str| PinnedImage {
            reference: reference.into(),
            digest: holdfast_types::Digest::from_sha256([0; 32]),
        };
        let images = [("web", "shop:1"), ("migrate", "shop:1"), ("db", "postgres:17")];
        let images = BTreeMap::from(images.map(|(process, reference)| (name(process), image(reference))));
        assert_wording!(
            "image stays in another process",
            old_image_warning(&images, &name("web")).expect("a reason")
        );
        assert_eq!(old_image_warning(&images, &name("db")), None);
    }

    #[test]
    fn image_that_no_process_would_get_is_refused_before_the_plan() {
        let [db, web] = ["db", "web"].map(|text| text.parse::<Name>().expect("valid"));
        let digest = holdfast_types::Digest::from_sha256([0; 32]);
        let image = PinnedImage { reference: "postgres:17".into(), digest };
        let mut release = ReleaseRow {
            commit: None,
            id: holdfast_types::ReleaseId::from_u128(1),
            number: 1,
            images: BTreeMap::from([(db.clone(), image.clone())]),
            image,
            changed_images: Vec::new(),
            has_only_own_images: true,
            created: holdfast_types::Timestamp::from_ms(0),
            author: String::new(),
            state: holdfast_api::ReleaseState::RolledBack,
            failure: None,
            current: true,
        };
        let refusal = |release: &ReleaseRow, process: Option<&Name>| {
            check_image_has_process(release, process, "shop:2").err().map(|failure| failure.problem.code)
        };
        assert_eq!(refusal(&release, None), Some(Code::InvalidRequest));
        assert_eq!(refusal(&release, Some(&web)), Some(Code::NoSuchProcess));
        assert_eq!(refusal(&release, Some(&db)), None);
        release.has_only_own_images = false;
        assert_eq!(refusal(&release, None), None);
    }

    #[test]
    fn minimal_manifest_is_valid() {
        let manifest =
            minimal_manifest("shop".parse().expect("valid"), None, "registry.example/shop:1".into());
        assert_eq!(manifest.check(), Ok(()));
    }
}
