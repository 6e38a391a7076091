//! Runs work that blocks outside the threads of tasks.

/// Runs something on a thread that may block.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    // With the box, the runtime's code for a task is compiled for each type of result, and not for each caller.
    let work: Box<dyn FnOnce() -> T + Send> = Box::new(work);
    match tokio::task::spawn_blocking(work).await {
        Ok(result) => result,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        // The agent is ending, and this task with it.
        Err(_) => std::future::pending().await,
    }
}
