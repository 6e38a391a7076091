//! Runs short programs and keeps their error output.

use holdfast_types::{DurationMs, limits};
use std::{ffi::OsStr, fmt::Display, path::Path, process::Output, process::Stdio, time::Duration};
use tokio::{io::AsyncWriteExt, process::Command};

/// One call of the container runtime or of a network tool by an agent.
pub const AGENT_COMMAND_TIMEOUT: DurationMs = DurationMs::from_secs(30);

/// A program, or another step of preparing an instance, failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{tool}: {output}")]
pub struct ToolError {
    /// The program's name and first argument.
    pub tool: String,
    /// The program's error output, or why it has none; shortened.
    pub output: String,
}

impl ToolError {
    pub fn new(tool: &str, error: &dyn Display) -> Self {
        Self { tool: tool.to_owned(), output: detail(&error.to_string()) }
    }
}

/// Shortens a text to the length of a report's detail.
pub fn detail(text: &str) -> String {
    text.trim().chars().take(limits::DETAIL_CHARS).collect()
}

fn name<S: AsRef<OsStr>>(program: &Path, args: &[S]) -> String {
    let first = args.first().map(|word| word.as_ref().to_string_lossy()).unwrap_or_default();
    format!("{} {first}", program.file_name().unwrap_or_default().to_string_lossy())
}

fn checked(tool: &str, output: std::io::Result<Output>) -> Result<String, ToolError> {
    let output = output.map_err(|error| ToolError::new(tool, &error))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let text = String::from_utf8_lossy(&output.stderr);
    let reason = if text.trim().is_empty() { "failed without error output" } else { &text };
    Err(ToolError::new(tool, &reason))
}

/// Runs a program with this input and returns its output.
///
/// # Errors
/// It could not be started, failed, or was killed after [`AGENT_COMMAND_TIMEOUT`].
pub async fn run<S: AsRef<OsStr>>(program: &Path, args: &[S], input: &str) -> Result<String, ToolError> {
    let tool = name(program, args);
    let mut command = Command::new(program);
    command.args(args).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    let mut child = command.spawn().map_err(|error| ToolError::new(&tool, &error))?;
    let mut stdin = child.stdin.take().expect("stdin is a pipe");
    let work = async move {
        // A program that does not read all of its input reports the reason itself.
        let _ = stdin.write_all(input.as_bytes()).await;
        drop(stdin);
        child.wait_with_output().await
    };
    match tokio::time::timeout(Duration::from(AGENT_COMMAND_TIMEOUT), work).await {
        Ok(output) => checked(&tool, output),
        Err(_) => Err(ToolError::new(&tool, &format!("took longer than {}", AGENT_COMMAND_TIMEOUT))),
    }
}

/// Runs a program without input and returns its output. Blocks.
///
/// # Errors
/// It could not be started, or failed.
pub fn run_blocking(program: &Path, args: &[&str]) -> Result<String, ToolError> {
    checked(&name(program, args), std::process::Command::new(program).args(args).output())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_program_gets_its_input_and_its_error_output_is_kept() {
        let sh = Path::new("/bin/sh");
        assert_eq!(run(sh, &["-c", "cat"], "hello").await.expect("cat works"), "hello");
        let error = run(sh, &["-c", "echo oh no >&2; exit 3"], "").await.expect_err("it failed");
        assert_eq!(error.output, "oh no");
        assert!(run::<&str>(Path::new("/nonexistent"), &[], "").await.is_err());
    }
}
