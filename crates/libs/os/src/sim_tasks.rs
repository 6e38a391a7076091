//! Tasks of simulated processes, on one thread, in an order that one seed decides.
//!
//! ```text
//!   ready tasks ──(dice)──► poll one ──► those it woke become ready, in the order of their numbers
//!        ▲                                                            │
//!        └── tokio's paused clock jumps to the next timer ◄── no task is ready
//! ```
//!
//! Which task runs next depends on the seed and on the *set* of tasks that are ready, never on the order in which they
//! were woken: so tokio's own randomness has no effect. Every task belongs to a process; a process can be stopped for a
//! while, and killed, which drops all its tasks where they are.

use crate::SimRandom;
use std::{
    any::Any,
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    fmt,
    future::{Future, poll_fn},
    panic::{AssertUnwindSafe, catch_unwind},
    pin::Pin,
    rc::Rc,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, Wake, Waker},
};
use tokio::sync::oneshot;

/// This many polls without time advancing count as a busy loop.
const POLLS_WITHOUT_TIME: u64 = 200_000;

/// A simulated process. 0 is the world outside of all of them, which is never stopped or killed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Process(pub u64);

/// The tasks of one simulation. Clones are the same.
#[derive(Clone)]
pub struct SimTasks(Rc<Executor>);

/// A task that a simulation has started.
#[derive(Debug)]
pub(crate) struct SimTask<T> {
    pub(crate) id: u64,
    pub(crate) result: oneshot::Receiver<T>,
}

struct Executor {
    slots: RefCell<BTreeMap<u64, Slot>>,
    next: Cell<u64>,
    inbox: Arc<Inbox>,
    ready: RefCell<Vec<u64>>,
    stopped: RefCell<BTreeSet<Process>>,
    killed: RefCell<BTreeSet<Process>>,
    current: Cell<Process>,
    random: SimRandom,
    task_random: SimRandom,
    trace: Cell<u64>,
    polls: Cell<u64>,
    panics: RefCell<Vec<(Process, String)>>,
}

struct Slot {
    process: Process,
    /// Not here while it is polled.
    future: Option<Pin<Box<dyn Future<Output = ()>>>>,
    wake: Arc<WakeOne>,
}

#[derive(Default)]
struct Inbox {
    woken: Mutex<Vec<u64>>,
    outside: Mutex<Option<Waker>>,
}

struct WakeOne {
    task: u64,
    queued: AtomicBool,
    inbox: Arc<Inbox>,
}

impl Wake for WakeOne {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if self.queued.swap(true, Ordering::SeqCst) {
            return;
        }
        self.inbox.woken.lock().expect("no code panics while it holds this lock").push(self.task);
        let outside = self.inbox.outside.lock().expect("no code panics while it holds this lock").take();
        if let Some(outside) = outside {
            outside.wake();
        }
    }
}

thread_local! {
    static HERE: RefCell<Option<SimTasks>> = const { RefCell::new(None) };
}

/// While it lives, this thread is inside of a simulation.
struct Inside;

impl Drop for Inside {
    fn drop(&mut self) {
        HERE.with_borrow_mut(Option::take);
    }
}

/// A task that was taken out of its slot to be polled.
struct Chosen {
    task: u64,
    process: Process,
    future: Pin<Box<dyn Future<Output = ()>>>,
    wake: Arc<WakeOne>,
}

impl fmt::Debug for SimTasks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SimTasks").field("polls", &self.0.polls.get()).finish_non_exhaustive()
    }
}

impl SimTasks {
    /// No tasks yet.
    pub fn new(seed: u64) -> Self {
        let random = SimRandom::new(seed);
        Self(Rc::new(Executor {
            slots: RefCell::default(),
            next: Cell::new(1),
            inbox: Arc::default(),
            ready: RefCell::default(),
            stopped: RefCell::default(),
            killed: RefCell::default(),
            current: Cell::default(),
            task_random: SimRandom::new(random.u64()),
            random,
            trace: Cell::new(seed),
            polls: Cell::new(0),
            panics: RefCell::default(),
        }))
    }

    /// The simulation that this thread is inside of, if any.
    pub fn here() -> Option<Self> {
        HERE.with_borrow(Clone::clone)
    }

    /// The process whose task runs now.
    pub fn process(&self) -> Process {
        self.0.current.get()
    }

    /// Randomness for simulated code, separate from the scheduler's.
    pub fn random_u64(&self) -> u64 {
        self.0.task_random.u64()
    }

    /// A number that depends on everything that has happened so far: which task ran when, and what was
    /// [noted](Self::note).
    pub fn trace(&self) -> u64 {
        self.0.trace.get()
    }

    /// Makes this a part of the trace.
    pub fn note(&self, what: u64) {
        let mixed = (self.0.trace.get() ^ what).wrapping_mul(0x9E37_79B9_7F4A_7C15);
        self.0.trace.set(mixed ^ (mixed >> 29));
    }

    /// How many times a task was polled.
    pub fn polls(&self) -> u64 {
        self.0.polls.get()
    }

    /// Panics of tasks since the last call.
    pub fn panics(&self) -> Vec<(Process, String)> {
        self.0.panics.take()
    }

    /// Starts a task of this process. One that was killed starts nothing any more.
    pub(crate) fn start_task<F: Future + 'static>(&self, process: Process, future: F) -> SimTask<F::Output> {
        let (sender, receiver) = oneshot::channel();
        let task = self.0.next.replace(self.0.next.get() + 1);
        let handle = SimTask { id: task, result: receiver };
        if self.0.killed.borrow().contains(&process) {
            return handle;
        }
        let future = async move {
            let _nobody_waits = sender.send(future.await);
        };
        let wake =
            Arc::new(WakeOne { task, queued: AtomicBool::new(false), inbox: Arc::clone(&self.0.inbox) });
        wake.wake_by_ref();
        let slot = Slot { process, future: Some(Box::pin(future)), wake };
        self.0.slots.borrow_mut().insert(task, slot);
        handle
    }

    /// Suspends the process until [`Self::resume`].
    pub fn stop(&self, process: Process) {
        self.0.stopped.borrow_mut().insert(process);
    }

    /// Resumes the process.
    pub fn resume(&self, process: Process) {
        self.0.stopped.borrow_mut().remove(&process);
    }

    /// Ends a process: its tasks are dropped where they are, at once or, for the one that asks, when it
    /// next waits.
    pub fn kill(&self, process: Process) {
        assert_ne!(process, Process::default(), "the world cannot be killed");
        self.0.killed.borrow_mut().insert(process);
        self.0.stopped.borrow_mut().remove(&process);
        let dead: Vec<Slot> = {
            let mut slots = self.0.slots.borrow_mut();
            let dead: Vec<u64> =
                slots.iter().filter(|(_, slot)| slot.process == process).map(|(task, _)| *task).collect();
            dead.iter().filter_map(|task| slots.remove(task)).collect()
        };
        // Destructors run as part of the killed process.
        let before = self.0.current.replace(process);
        drop(dead);
        self.0.current.set(before);
    }

    /// Runs everything until `main` is done, on a tokio runtime of one thread whose clock is paused. The
    /// time moves only when no task is ready.
    pub async fn run<T: 'static>(&self, main: impl Future<Output = T> + 'static) -> T {
        let done = Rc::new(RefCell::new(None));
        let result = Rc::clone(&done);
        self.start_task(Process::default(), async move {
            *result.borrow_mut() = Some(main.await);
        });

        // Disables tokio's cooperative budget, which would cause needless waits.
        tokio::task::coop::unconstrained(poll_fn(move |context| {
            HERE.set(Some(self.clone()));
            let _inside = Inside;
            let outside = &self.0.inbox.outside;
            *outside.lock().expect("no code panics while it holds this lock") = Some(context.waker().clone());

            for _ in 0..POLLS_WITHOUT_TIME {
                if let Some(result) = done.borrow_mut().take() {
                    return Poll::Ready(result);
                }
                if !self.step(|_| true) {
                    return Poll::Pending;
                }
            }
            panic!("{POLLS_WITHOUT_TIME} steps without the time moving: a task never waits");
        }))
        .await
    }

    /// Runs tasks of the current process until none is ready or the condition is true. For code that blocks its thread
    /// on another thread.
    pub fn settle(&self, is_done: impl Fn() -> bool) {
        let process = self.process();
        while !is_done() && self.step(|other| other == process) {}
    }

    pub(crate) fn forget(&self, task: u64) {
        let slot = self.0.slots.borrow_mut().remove(&task);
        drop(slot);
    }

    /// Forgets all tasks. What they held is dropped.
    pub fn clear(&self) {
        HERE.set(Some(self.clone()));
        let _inside = Inside;
        let slots = std::mem::take(&mut *self.0.slots.borrow_mut());
        for slot in slots.values() {
            self.0.killed.borrow_mut().insert(slot.process);
        }
        drop(slots);
    }

    /// Polls one ready task of a process for which `is_runnable` returns true. Returns false if there is no such task.
    fn step(&self, is_runnable: impl Fn(Process) -> bool) -> bool {
        let Some(Chosen { task, process, mut future, wake }) = self.choose(is_runnable) else { return false };
        self.0.polls.set(self.0.polls.get() + 1);
        self.note(task);
        // Clear `queued` before the poll, so that a wake-up during the poll queues the task again.
        wake.queued.store(false, Ordering::SeqCst);
        let waker = Waker::from(wake);

        let previous_process = self.0.current.replace(process);
        let polled =
            catch_unwind(AssertUnwindSafe(|| future.as_mut().poll(&mut Context::from_waker(&waker))));

        // Put an unfinished future back into its slot. Any other future is dropped after the `match`, while its process
        // is still the current one and the slots are not borrowed.
        match polled {
            Ok(Poll::Pending) => {
                // The slot is gone if the process was killed during the poll.
                if let Some(slot) = self.0.slots.borrow_mut().get_mut(&task) {
                    slot.future = Some(future);
                    // Leave a placeholder for the `drop` below.
                    future = Box::pin(std::future::ready(()));
                }
            }
            Ok(Poll::Ready(())) => {
                self.0.slots.borrow_mut().remove(&task);
            }
            Err(panic) => {
                self.0.slots.borrow_mut().remove(&task);
                self.0.panics.borrow_mut().push((process, text_of(panic.as_ref())));
            }
        }
        drop(future);
        self.0.current.set(previous_process);
        true
    }

    /// Takes a random task out of the ready ones of these processes.
    fn choose(&self, is_runnable: impl Fn(Process) -> bool) -> Option<Chosen> {
        let mut woken =
            std::mem::take(&mut *self.0.inbox.woken.lock().expect("no code panics while it holds this lock"));
        woken.sort_unstable();

        let mut slots = self.0.slots.borrow_mut();
        let mut ready = self.0.ready.borrow_mut();
        ready.extend(woken);
        ready.retain(|task| slots.contains_key(task));
        let stopped = self.0.stopped.borrow();
        let mut eligible = Vec::new();
        for (index, task) in ready.iter().enumerate() {
            let slot = &slots[task];
            if slot.future.is_some() && is_runnable(slot.process) && !stopped.contains(&slot.process) {
                eligible.push(index);
            }
        }

        if eligible.is_empty() {
            return None;
        }
        let choice = self.0.random.below(eligible.len() as u64) as usize;
        let task = ready.remove(eligible[choice]);
        let slot = slots.get_mut(&task).expect("ready tasks have a slot");
        let future = slot.future.take().expect("only those with a future were chosen from");
        Some(Chosen { task, process: slot.process, future, wake: Arc::clone(&slot.wake) })
    }
}

fn text_of(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().cloned();
    text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned())).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    fn runtime() -> tokio::runtime::Runtime {
        let built = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
        built.expect("a runtime")
    }

    /// Several tasks that wait for each other by tokio's means, two of which are stopped and killed.
    fn run_scenario(seed: u64) -> (u64, Vec<u32>) {
        let tasks = SimTasks::new(seed);
        let inside = tasks.clone();
        let seen = runtime().block_on(tasks.run(async move {
            let (sender, receiver) = tokio::sync::watch::channel(0_u32);
            let (send, mut got) = tokio::sync::mpsc::channel(100);
            for number in 0..10_u32 {
                let mut receiver = receiver.clone();
                let send = send.clone();
                inside.spawn_in(Process(u64::from(1 + number % 3)), async move {
                    while receiver.changed().await.is_ok() {
                        tokio::time::sleep(Duration::from_millis(u64::from(number % 4))).await;
                        if send.send(number).await.is_err() {
                            return;
                        }
                    }
                });
            }
            for round in 0..5 {
                sender.send_replace(round);
                match round {
                    1 => inside.stop(Process(1)),
                    2 => inside.kill(Process(2)),
                    3 => inside.resume(Process(1)),
                    _ => {}
                }
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            drop((sender, send));
            let mut all = Vec::new();
            while let Some(number) = got.recv().await {
                all.push(number);
            }
            all
        }));
        (tasks.trace(), seen)
    }

    #[test]
    fn seed_determines_task_order() {
        for seed in 0..20 {
            assert_eq!(run_scenario(seed), run_scenario(seed));
        }
        assert_ne!(run_scenario(1), run_scenario(2));
    }

    #[test]
    fn process_can_be_paused_resumed_and_killed() {
        let (_, seen) = run_scenario(3);
        let of = |process: u32| seen.iter().filter(|number| **number % 3 == process - 1).count();
        assert_eq!(of(3), 15, "undisturbed");
        assert_eq!(of(1), 4 * 3, "of three changes during the stop it sees the last");
        assert_eq!(of(2), 6, "two rounds, and then it was killed");
    }

    #[test]
    fn blocking_task_lets_its_own_process_run() {
        let tasks = SimTasks::new(1);
        let inside = tasks.clone();
        let answer = runtime().block_on(tasks.run(async move {
            let (sender, receiver) = std::sync::mpsc::sync_channel(1);
            inside.spawn(async move {
                crate::yield_now().await;
                sender.send(7).expect("the receiver is open");
            });
            inside.settle(|| false);
            receiver.try_recv()
        }));
        assert_eq!(answer, Ok(7));
    }

    #[test]
    fn panic_is_recorded_and_ends_only_its_task() {
        let tasks = SimTasks::new(1);
        let inside = tasks.clone();
        let gone = runtime().block_on(tasks.run(async move {
            inside.spawn_in(Process(4), async { panic!("as it was meant to") }).await.is_err()
        }));
        assert!(gone);
        assert_eq!(tasks.panics(), [(Process(4), "as it was meant to".to_owned())]);
    }
}
