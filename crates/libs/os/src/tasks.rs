//! Asynchronous tasks: tokio's, or those of a simulation.
//!
//! A task spawned here runs on tokio, unless the thread is inside of a simulation (see [`crate::SimTasks`]): then it
//! belongs to the simulated process that spawned it, and dies with it.

use crate::{Process, SimTasks, sim_tasks::SimTask};
use std::{
    fmt,
    future::Future,
    pin::Pin,
    task::{Context, Poll},
};

/// A handle to a task. Dropping it does not stop the task.
#[derive(Debug)]
pub struct JoinHandle<T>(Kind<T>);

#[derive(Debug)]
enum Kind<T> {
    Tokio(tokio::task::JoinHandle<T>),
    Sim(SimTask<T>),
}

/// A task ended without a result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TaskGone {
    /// Whether it panicked. Otherwise it was stopped.
    pub panicked: bool,
}

impl fmt::Display for TaskGone {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.panicked { "the task panicked" } else { "the task was stopped" })
    }
}

impl std::error::Error for TaskGone {}

impl From<tokio::task::JoinError> for TaskGone {
    fn from(error: tokio::task::JoinError) -> Self {
        Self { panicked: error.is_panic() }
    }
}

impl<T> Future for JoinHandle<T> {
    type Output = Result<T, TaskGone>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        match &mut self.0 {
            Kind::Tokio(handle) => Pin::new(handle).poll(context).map_err(TaskGone::from),
            Kind::Sim(task) => {
                Pin::new(&mut task.result).poll(context).map_err(|_| TaskGone { panicked: false })
            }
        }
    }
}

impl<T> JoinHandle<T> {
    /// Stops the task at its next await.
    pub fn abort(&self) {
        match &self.0 {
            Kind::Tokio(handle) => handle.abort(),
            Kind::Sim(task) => {
                if let Some(tasks) = SimTasks::here() {
                    tasks.forget(task.id);
                }
            }
        }
    }
}

impl SimTasks {
    /// Starts a task of the process that runs now.
    pub fn spawn<F: Future + 'static>(&self, future: F) -> JoinHandle<F::Output> {
        self.spawn_in(self.process(), future)
    }

    /// Starts a task of this process. One that was killed starts nothing any more.
    pub fn spawn_in<F: Future + 'static>(&self, process: Process, future: F) -> JoinHandle<F::Output> {
        JoinHandle(Kind::Sim(self.start_task(process, future)))
    }
}

/// Starts a task. Outside of a simulation, call it within a tokio runtime.
#[allow(clippy::disallowed_methods, reason = "this is the door")]
pub fn spawn<F>(future: F) -> JoinHandle<F::Output>
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    // With the box, the runtime's code for a task is compiled for each type of output, and not for each caller.
    let future: Pin<Box<dyn Future<Output = F::Output> + Send>> = Box::pin(future);
    match SimTasks::here() {
        Some(tasks) => tasks.spawn(future),
        None => JoinHandle(Kind::Tokio(tokio::spawn(future))),
    }
}

/// Runs a future on this thread. Boxing it keeps the program smaller: the runtime's own method may be
/// compiled into three copies of the future.
pub fn block_on<T>(runtime: &tokio::runtime::Runtime, future: impl Future<Output = T>) -> T {
    let future: Pin<Box<dyn Future<Output = T> + '_>> = Box::pin(future);
    runtime.block_on(future)
}

/// Runs blocking work on another thread; in a simulation, immediately.
///
/// # Errors
/// It panicked, or the runtime is ending.
#[allow(clippy::disallowed_methods, reason = "this is the door")]
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, TaskGone> {
    if SimTasks::here().is_some() {
        return Ok(work());
    }
    Ok(tokio::task::spawn_blocking(work).await?)
}

/// Yields to other tasks.
pub async fn yield_now() {
    if SimTasks::here().is_none() {
        return tokio::task::yield_now().await;
    }
    let mut gave = false;
    std::future::poll_fn(|context| {
        if std::mem::replace(&mut gave, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}
