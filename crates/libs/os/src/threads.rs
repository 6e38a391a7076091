//! Threads.

use crate::SimTasks;
use std::{
    fmt, io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
};

/// The function that a thread runs.
pub type Task = Box<dyn FnOnce() + Send + 'static>;

/// Starts threads.
pub trait Spawner: Send + Sync + fmt::Debug {
    /// Starts a thread with a name, which appears in `ps` and in panic messages.
    fn spawn(&self, name: &str, task: Task) -> io::Result<TaskHandle>;

    /// The simulation, if there is one: there, tasks take the place of threads. A caller that blocks until
    /// such a task has done something must call [`SimTasks::settle`] first.
    fn tasks(&self) -> Option<SimTasks> {
        None
    }
}

/// A handle to a started thread or task.
#[derive(Debug)]
pub struct TaskHandle(Started);

#[derive(Debug)]
enum Started {
    Thread(thread::JoinHandle<()>),
    /// Whether it has ended.
    Sim(Arc<AtomicBool>),
}

impl TaskHandle {
    /// Waits until it has ended, and returns whether it ended without a panic. In a simulation it waits only
    /// as long as no time passes.
    pub fn join(self) -> bool {
        match self.0 {
            Started::Thread(thread) => thread.join().is_ok(),
            Started::Sim(ended) => {
                if let Some(tasks) = SimTasks::here() {
                    tasks.settle(|| ended.load(Ordering::SeqCst));
                }
                true
            }
        }
    }
}

/// Starts a thread of the operating system for each task.
#[derive(Clone, Copy, Debug, Default)]
pub struct ThreadSpawner;

impl Spawner for ThreadSpawner {
    fn spawn(&self, name: &str, task: Task) -> io::Result<TaskHandle> {
        thread::Builder::new().name(name.into()).spawn(task).map(|thread| TaskHandle(Started::Thread(thread)))
    }
}

/// Lowers the priority of this thread, and of the threads it starts later.
pub fn lower_priority() {
    if let Err(error) = rustix::process::nice(10) {
        tracing::debug!(%error, "a thread keeps its priority");
    }
}

/// Starts tasks of the simulation in place of threads.
#[derive(Clone, Copy, Debug, Default)]
pub struct SimTaskSpawner;

impl Spawner for SimTaskSpawner {
    /// Only what waits by `await` can share a thread with everything else: see [`Spawner::tasks`].
    fn spawn(&self, name: &str, _task: Task) -> io::Result<TaskHandle> {
        Err(io::Error::other(format!("{name} blocks its thread, and a simulation has only one")))
    }

    fn tasks(&self) -> Option<SimTasks> {
        SimTasks::here()
    }
}

impl SimTasks {
    /// Starts a task in place of a thread.
    pub fn spawn_loop(&self, future: impl Future<Output = ()> + 'static) -> TaskHandle {
        let done = Arc::new(AtomicBool::new(false));
        let ended = Arc::clone(&done);
        self.spawn(async move {
            future.await;
            ended.store(true, Ordering::SeqCst);
        });
        TaskHandle(Started::Sim(done))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::AtomicU32;

    #[test]
    fn thread_spawner_runs_task() {
        let count = Arc::new(AtomicU32::new(0));
        let counted = Arc::clone(&count);
        let task = Box::new(move || {
            counted.fetch_add(1, Ordering::SeqCst);
        });
        assert!(ThreadSpawner.spawn("real", task).expect("a thread").join());
        assert_eq!(count.load(Ordering::SeqCst), 1);
    }
}
