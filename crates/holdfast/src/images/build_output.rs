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

/// The output of a build. A terminal shows the current step with its last line, and a pipe gets a line for each step.
pub(super) struct Steps {
    form: Form,
    heading: String,
    progress: Progress,
    step: String,
    recent_lines: VecDeque<String>,
}

impl Steps {
    pub(super) fn new(form: Form, heading: String) -> Self {
        if output::is_verbose() || !output::is_interactive() {
            form.note(&heading);
        }
        Self {
            form,
            heading,
            progress: Progress::new(form),
            step: String::new(),
            recent_lines: VecDeque::new(),
        }
    }

    pub(super) fn add(&mut self, line: String) {
        if output::is_verbose() {
            return self.form.note(&line);
        }

        let is_new_step = is_step(&line) && line != self.step;
        if is_new_step {
            self.step.clone_from(&line);
        }
        if output::is_interactive() {
            let last = if line == self.step { "" } else { line.as_str() };
            self.progress.show_lines(&[
                self.heading.clone(),
                format!("  {}", self.step),
                format!("  {last}"),
            ]);
        } else if is_new_step {
            self.form.note(&format!("  {}", self.step));
        }

        if self.recent_lines.len() == LINES_MAX {
            self.recent_lines.pop_front();
        }
        self.recent_lines.push_back(line);
    }

    /// Prints a line that stays when the steps are gone.
    pub(super) fn note(&mut self, text: &str) {
        self.progress.clear();
        self.form.note(text);
    }

    /// Prints the whole output of a build that has failed.
    pub(super) fn print_all(mut self) {
        self.progress.clear();
        if self.form.is_text() {
            for line in &self.recent_lines {
                output::notes(line);
            }
        }
    }
}

impl Drop for Steps {
    fn drop(&mut self) {
        self.progress.clear();
    }
}

/// Runs a build on this machine, and shows its steps.
pub(super) fn follow(mut command: Command, heading: String) -> io::Result<ExitStatus> {
    let mut steps = Steps::new(Form::Text, heading);
    let (reader, writer) = io::pipe()?;
    let mut child = command.stdin(Stdio::null()).stdout(writer.try_clone()?).stderr(writer).spawn()?;
    // The command holds the writing ends, and the output ends only when all of them are closed.
    drop(command);

    let mut reader = BufReader::new(reader);
    if output::is_interactive() && !output::is_verbose() {
        steps.progress.show(&steps.heading);
    }
    let mut bytes = Vec::new();
    while let Ok(1..) = reader.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut bytes) {
        steps.add(String::from_utf8_lossy(&std::mem::take(&mut bytes)).trim_end().to_owned());
    }
    drop(reader);

    let status = child.wait()?;
    if !status.success() {
        steps.print_all();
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
