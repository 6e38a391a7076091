//! `holdfast builder`: the program of a build on the cluster. Its agent starts it in a container or a microVM.
//!
//! It gets a commit or a user's files, builds them with Buildah, and hands the images to its agent. It reads a project and
//! exports an image with the same code as `holdfast apply`.

mod buildah;
mod checkout;
mod private_images;
mod project;
mod secret_values;
mod user_files;

use super::{
    agent_link::AgentLink,
    build_engine::failure,
    build_secrets,
    file_sync::{Order, Update},
    layers,
    push::{Registry, Target},
};
use crate::{
    failure::Failure,
    output::{self, Form},
};
use buildah::Buildah;
use holdfast_api::builds::{AGENT_PORT, AgentCall, BuildCall, BuildJob, Checkout, FILES_PORT, send};
use holdfast_oci::Platform;
use std::{collections::BTreeMap, io, net::Ipv4Addr, time::Duration};
use tokio::{
    io::AsyncReadExt as _,
    net::{TcpListener, TcpStream},
};

/// How long the builder waits for its agent, and then for a user's command line.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);

/// A part of the builder that runs as a process of its own.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub enum Part {
    /// Fetches the commit. The credentials for Git end with this process.
    Fetch,
}

fn io_failure(error: io::Error) -> Failure {
    failure(error.to_string())
}

/// Runs the builder, or one part of it.
pub fn run(part: Option<Part>) -> Result<(), Failure> {
    if std::env::var_os("HOLDFAST_PROCESS").is_none_or(|name| name != holdfast_types::build::RUN_NAME) {
        return Err(Failure::usage("only an agent starts a builder", "holdfast apply --remote"));
    }
    for (name, value) in buildah::VARIABLES {
        // SAFETY: this process has one thread so far.
        unsafe { std::env::set_var(name, value) };
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(io_failure)?;
    match part {
        Some(Part::Fetch) => holdfast_os::block_on(&runtime, checkout::serve_fetch()),
        None => holdfast_os::block_on(&runtime, serve()),
    }
}

async fn accept(listener: TcpListener, who: &str) -> Result<TcpStream, Failure> {
    let accepted = tokio::time::timeout(CONNECT_TIMEOUT, listener.accept()).await;
    let (stream, _) =
        accepted.map_err(|_| failure(format!("{who} has not connected")))?.map_err(io_failure)?;
    stream.set_nodelay(true).map_err(io_failure)?;
    Ok(stream)
}

async fn listen(port: u16) -> Result<TcpListener, Failure> {
    TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await.map_err(io_failure)
}

/// Runs one build. If the build fails, this tells the agent why, and ends the process.
async fn serve() -> Result<(), Failure> {
    let user_listener = listen(FILES_PORT).await?;
    let agent_listener = listen(AGENT_PORT).await?;
    let agent = AgentLink(accept(agent_listener, "its agent").await?.into());

    let result = run_job(&agent, user_listener).await;
    let is_full = buildah::is_disk_full();
    buildah::remove_working_files();
    let Err(failed) = result else { return Ok(()) };

    let why = if is_full || failed.problem.detail.to_lowercase().contains("no space left") {
        "it needed more disk space; a build gets half of what its host has free, up to the agent's --build-cache"
    } else {
        &failed.problem.detail
    };
    output::notes(&failed.text());
    let _agent_closes = agent.call::<()>(AgentCall::Failed(why.replace('\n', "; "))).await;
    std::process::exit(1)
}

async fn run_job(agent: &AgentLink, user_listener: TcpListener) -> Result<(), Failure> {
    let job: BuildJob = agent.ask_server(BuildCall::Job).await?;
    let settings = agent.call(AgentCall::Settings).await?;
    let why_empty = buildah::prepare(&settings).map_err(io_failure)?;
    let cache_note =
        why_empty.map(|why| format!("note: this build starts with an empty cache, because {why}"));
    if let Some(note) = &cache_note {
        output::note(note);
    }

    let registry = Registry::Agent(agent);
    let target =
        Target { registry, form: Form::Text, repository: job.repository(), platform: Platform::host() };
    match &job.checkout {
        Some(checkout) => build_commit(agent, &target, &job, checkout).await,
        None => {
            let user = accept(user_listener, "the command that started it").await?;
            build_files(agent, &target, &job, user, cache_note).await
        }
    }
}

async fn build_commit(
    agent: &AgentLink,
    target: &Target<'_>,
    job: &BuildJob,
    checkout: &Checkout,
) -> Result<(), Failure> {
    output::note(&format!("Fetching {:.8} from {}", checkout.commit, checkout.source.url));
    let (commit, files) = checkout::fetch(agent, checkout).await?;
    output::note(&format!("Fetched {commit}"));

    let is_deployed: bool = agent.ask_server(BuildCall::Fetched { commit, files }).await?;
    if !is_deployed {
        output::note("This commit is not deployed, so nothing is built.");
        return Ok(());
    }

    let project = project::read(agent, target, job, checkout).await?;
    let mut recipes = Vec::new();
    let mut notes = Vec::new();
    for inputs in project.builds.values() {
        let mut recipe = inputs.recipe();
        notes.extend(build_secrets::check_mounts(&recipe.dockerfile, &recipe.build)?);
        notes.extend(buildah::adapt(&mut recipe, &inputs.context)?);
        recipes.push(recipe);
    }

    let buildah = Buildah::begin(agent, job, &recipes, Some(Box::new(project.apply)), &mut notes).await?;
    for note in notes {
        output::note(&format!("note: {note}"));
    }

    let mut images = BTreeMap::new();
    for ((reference, inputs), recipe) in project.builds.iter().zip(&recipes) {
        let scratch = layers::scratch()?;
        let context = inputs.copy_context(scratch.path(), &project.consent)?;
        let digest = buildah.build(target, recipe, &context, async |_line| {}).await?;
        images.insert(reference.clone(), digest);
    }
    agent.call(AgentCall::Built(images)).await
}

/// Builds the files that a user sends. `cache_note` is in the log already, and the user gets it too.
async fn build_files(
    agent: &AgentLink,
    target: &Target<'_>,
    job: &BuildJob,
    mut user: TcpStream,
    cache_note: Option<String>,
) -> Result<(), Failure> {
    let scratch = layers::scratch()?;
    let context = scratch.path().join("context");
    let order = user_files::receive(&mut user, &context).await;
    let Order { mut recipe, reads_notes, .. } =
        order.map_err(|error| failure(format!("its files did not arrive: {error}")))?;

    let note_update = if reads_notes { Update::Note } else { Update::Line };
    if let Some(note) = cache_note {
        send(&mut user, &note_update(note)).await.map_err(io_failure)?;
    }

    // The command line has shown the notes of this check. That of version 1.0 does not have the check.
    build_secrets::check_mounts(&recipe.dockerfile, &recipe.build)?;
    let mut notes = buildah::adapt(&mut recipe, &context)?;
    let buildah = Buildah::begin(agent, job, std::slice::from_ref(&recipe), None, &mut notes).await?;
    for note in notes {
        let note = format!("note: {note}");
        output::note(&note);
        send(&mut user, &note_update(note)).await.map_err(io_failure)?;
    }

    // The user sends nothing more, so a read ends only when the command line goes away.
    let (mut from_user, mut to_user) = user.split();
    let show = async |line| drop(send(&mut to_user, &Update::Line(line)).await);
    let digest = tokio::select! {
        built = buildah.build(target, &recipe, &context, show) => built?,
        _ = from_user.read_u8() => return Err(failure("the command that started it was interrupted")),
    };

    send(&mut to_user, &Update::Built(digest)).await.map_err(io_failure)?;
    // The end of the container could overtake that message.
    let _has_left = tokio::time::timeout(CONNECT_TIMEOUT, from_user.read_u8()).await;
    Ok(())
}
