//! Shows the steps of a build while it runs, and keeps the builder's output for the case that it fails.

use crate::output::{self, Form, Progress};
use std::{
    collections::VecDeque,
    io::{self, BufRead as _, BufReader, Read as _},
    process::{Command, ExitStatus, Stdio},
};

/// The last lines of a builder that are kept.
const LINES_MAX: usize = 10_000;
/// A longer line is split.
const LINE_BYTES_MAX: u64 = 4096;

/// Runs a build. A terminal shows the current step with its last line, and a pipe gets a line for each step. If the
/// build fails, its whole output is printed.
pub(super) fn follow(mut command: Command, heading: &str) -> io::Result<ExitStatus> {
    let (reader, writer) = io::pipe()?;
    let mut child = command.stdin(Stdio::null()).stdout(writer.try_clone()?).stderr(writer).spawn()?;
    // The command holds the writing ends, and the output ends only when all of them are closed.
    drop(command);
    let is_interactive = output::is_interactive();
    let mut progress = Progress::new(Form::Text);
    let mut reader = BufReader::new(reader);
    let mut kept = VecDeque::new();
    let mut step = String::new();
    if is_interactive {
        progress.show(heading);
    }
    loop {
        let mut bytes = Vec::new();
        let read = reader.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut bytes);
        if !matches!(read, Ok(1..)) {
            break;
        }
        let line = String::from_utf8_lossy(&bytes).trim_end().to_owned();
        let is_new_step = is_step(&line) && line != step;
        if is_new_step {
            step.clone_from(&line);
        }
        if is_interactive {
            let last = if line == step { "" } else { line.as_str() };
            progress.show_lines(&[heading.to_owned(), format!("  {step}"), format!("  {last}")]);
        } else if is_new_step {
            output::note(&format!("  {step}"));
        }
        if kept.len() == LINES_MAX {
            kept.pop_front();
        }
        kept.push_back(line);
    }
    drop(reader);
    progress.clear();
    let status = child.wait()?;
    if !status.success() {
        kept.iter().for_each(|line| output::notes(line));
    }
    Ok(status)
}

/// Whether a builder begins an instruction of the Dockerfile with this line.
fn is_step(line: &str) -> bool {
    match line.split_once(' ') {
        // Buildah and Podman put the number of the stage first, if there are several.
        Some(("STEP", _)) => true,
        Some((stage, rest)) if stage.starts_with('[') => rest.starts_with("STEP "),
        // Docker numbers its own work too, but only instructions have a count, as in `#5 [web 2/3] COPY . .`.
        Some((number, rest)) if number.starts_with('#') && rest.starts_with('[') => {
            rest.split_once(']').is_some_and(|(label, _)| label.contains('/'))
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_instructions_are_steps() {
        for line in ["STEP 2/5: COPY a /", "[1/2] STEP 1/3: FROM scratch", "#5 [web 2/3] COPY . ."] {
            assert!(is_step(line), "{line}");
        }
        for line in
            ["--> 67fafafa450", "[Warning] unused", "#1 [internal] load a/b", "#5 0.3 [1/2] fetch", ""]
        {
            assert!(!is_step(line), "{line}");
        }
    }
}
