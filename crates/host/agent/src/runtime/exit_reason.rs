//! Why an instance ended, with advice for users.

use super::daemon_hints;
use holdfast_types::{
    DurationMs, StopSignal, limits,
    plan::{InstanceSpec, Reason},
};

/// How an instance ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Exit {
    pub(crate) reason: Reason,
    pub(crate) detail: String,
    /// `None` if it is not known.
    pub(crate) code: Option<ExitCode>,
}

impl Exit {
    /// Whether the program exited with 0, and did not just go into the background.
    pub(crate) fn is_clean(&self) -> bool {
        self.reason == Reason::Exited
            && self.code.is_some_and(ExitCode::is_success)
            && !self.detail.starts_with(IN_BACKGROUND)
    }
}

/// How the detail of an exit begins if the program has left children behind.
const IN_BACKGROUND: &str = "it went into the background";

/// The exit code of a program, as a shell reports it: 128 plus the signal if it was killed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ExitCode(pub(crate) i32);

impl ExitCode {
    pub(crate) fn is_success(self) -> bool {
        self.0 == 0
    }

    /// Whether a shell or an init has not found the program (127), or could not execute it (126).
    pub(crate) const fn is_missing_program(self) -> bool {
        matches!(self.0, 126 | 127)
    }

    /// The signal that killed the program.
    pub(crate) fn signal(self) -> Option<i32> {
        (129..=128 + 64).contains(&self.0).then(|| self.0 - 128)
    }
}

impl std::fmt::Display for ExitCode {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "exit status {}", self.0)
    }
}

/// The facts about a run that has ended.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Run<'a> {
    /// `None` if the monitor was killed too.
    pub(crate) code: Option<ExitCode>,
    /// The number of processes that the kernel killed at the memory limit.
    pub(crate) oom_kills: u64,
    /// How many of them were counted while the instance still ran.
    pub(crate) survived: u64,
    /// The names of processes that still ran when the first one ended.
    pub(crate) survivors: &'a [String],
    /// The entry point of the image, if `command` replaced it and the run was short.
    pub(crate) replaced: &'a [String],
}

/// Determines the reason. Out-of-memory kills are known from the kernel's counter, not guessed from the signal.
pub(crate) fn classify(run: Run<'_>) -> Exit {
    let Run { code, oom_kills, survived, survivors, replaced } = run;
    let signal = code.and_then(ExitCode::signal);
    let is_success = code.is_some_and(ExitCode::is_success);
    // An earlier kill of a worker is not the reason.
    let is_oom = oom_kills > 0 && (oom_kills > survived || signal == Some(9)) && !is_success;
    let (reason, detail) = match (code, signal) {
        _ if is_oom => {
            let code = code.map(|code| format!("; {code}")).unwrap_or_default();
            (Reason::OomKilled, format!("killed at its memory cap{code}"))
        }
        (None, _) => (Reason::Killed, "killed together with its monitor; exit status unknown".into()),
        (_, Some(signal)) => (Reason::Killed, format!("killed by signal {signal}")),
        _ if is_success && !survivors.is_empty() => (Reason::Exited, in_background(survivors)),
        (Some(code), None) => {
            let hint = if is_success { None } else { replaces(replaced) };
            (Reason::Exited, format!("{code}{}", hint.unwrap_or_default()))
        }
    };
    Exit { reason, detail, code }
}

fn in_background(survivors: &[String]) -> String {
    let mut names: Vec<&str> = survivors.iter().map(String::as_str).collect();
    names.sort_unstable();
    names.dedup();
    let how = match daemon_hints::foreground(names.iter().copied()) {
        Some(how) => format!(": {how}"),
        None => String::new(),
    };
    names.truncate(5);
    format!(
        "{IN_BACKGROUND}: its main process exited with 0 while {} kept running; run it in the \
         foreground{how}",
        names.join(", ")
    )
}

/// A hint if the command has replaced the entry point of the image, which is a common mistake.
pub(crate) fn replaces(entrypoint: &[String]) -> Option<String> {
    let first = entrypoint.first()?;
    let more = if entrypoint.len() > 1 { " …" } else { "" };
    Some(format!(
        "; command replaces the image's entry point ({first}{more}): to give it arguments, use args"
    ))
}

/// The message about an instance that did not stop in time.
pub(crate) fn killed_after_grace(programs: &[String], signal: StopSignal, grace: DurationMs) -> String {
    let hint = daemon_hints::slow_stop(programs)
        .unwrap_or("set stop_signal to a signal that stops it, or increase stop_grace (stop_grace_period in a Compose file)");
    format!("was killed at the end of its stop_grace, {grace} after {signal}: {hint}")
}

/// The message about an instance whose shell ended at the signal, which killed its other processes.
pub(crate) fn cut_off(programs: &[String], survivors: &[String], signal: StopSignal) -> Option<String> {
    const SHELLS: [&str; 5] = ["sh", "dash", "bash", "busybox", "ash"];
    let is_shell = programs.first().is_some_and(|name| SHELLS.contains(&name.as_str()));
    if !is_shell {
        return None;
    }

    let lost = survivors.iter().find(|name| !SHELLS.contains(&name.as_str()))?;
    Some(format!(
        "had a shell that did not pass {signal} on, so `{lost}` was killed in the middle of its work: start the \
         program with `exec PROGRAM`, or trap the signal"
    ))
}

/// Notes for users about the configuration of an instance.
pub(crate) fn notes(spec: &InstanceSpec, stop_signal: Option<&str>, max_open_files: u64) -> Vec<String> {
    let mut notes = Vec::new();
    if spec.stop_signal.is_none()
        && let Some(unknown) = stop_signal
        && unknown.parse::<StopSignal>().is_err()
    {
        notes.push(format!(
            "its image has an unknown STOPSIGNAL, {unknown:?}: it is stopped with SIGTERM; set stop_signal"
        ));
    }
    if let Some(declared) = spec.open_files.filter(|declared| *declared > max_open_files) {
        notes.push(format!(
            "open_files is {declared}, but the agent can allow only {max_open_files}: raise LimitNOFILE of its service"
        ));
    }
    notes.truncate(limits::INSTANCE_NOTES);
    notes
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_golden::assert_wording;

    fn of(status: Option<i32>, oom_kills: u64) -> Exit {
        classify(Run { code: status.map(ExitCode), oom_kills, ..Run::default() })
    }

    #[test]
    fn an_exit_is_explained_by_the_kernels_oom_counter() {
        assert_eq!(of(Some(137), 1).reason, Reason::OomKilled);
        assert_eq!(of(Some(137), 0).reason, Reason::Killed);
        assert_eq!(
            of(Some(3), 0),
            Exit { reason: Reason::Exited, detail: "exit status 3".into(), code: Some(ExitCode(3)) }
        );
        assert_eq!(of(None, 0).reason, Reason::Killed);
        assert_eq!(
            of(Some(0), 1).reason,
            Reason::Exited,
            "a child died, the instance went on and ended well"
        );
        let later = Run { code: Some(ExitCode(1)), oom_kills: 2, survived: 2, ..Run::default() };
        assert_eq!(classify(later).reason, Reason::Exited, "it had survived the death of its workers");
        assert_eq!(classify(Run { survived: 1, ..later }).reason, Reason::OomKilled);
    }

    #[test]
    fn a_daemonized_program_gets_a_hint_to_run_in_the_foreground() {
        let survivors = ["nginx".to_owned(), "nginx".to_owned()];
        let run = Run { code: Some(ExitCode(0)), survivors: &survivors, ..Run::default() };
        let detail = classify(run).detail;
        assert_wording!("daemonized program", detail);
        assert_eq!(classify(Run { code: Some(ExitCode(1)), ..run }).detail, "exit status 1");
        assert_eq!(of(Some(0), 0).detail, "exit status 0");
    }

    #[test]
    fn a_failed_run_names_the_replaced_entry_point() {
        let replaced = ["pg-entry.sh".to_owned()];
        let run = Run { code: Some(ExitCode(2)), replaced: &replaced, ..Run::default() };
        assert_wording!("replaced entry point", classify(run).detail);
        assert_eq!(classify(Run { code: Some(ExitCode(0)), ..run }).detail, "exit status 0");
    }

    #[test]
    fn an_unclean_stop_is_reported() {
        let names = |text: &str| text.split(' ').map(str::to_owned).collect::<Vec<_>>();
        let text = killed_after_grace(
            &names("python3.11 python3 gunicorn"),
            StopSignal::TERM,
            DurationMs::from_secs(10),
        );
        assert_wording!("ignored stop signal", text);
        assert!(text.contains("10s"), "{text}");
        let text = cut_off(&names("dash sh"), &names("dash gunicorn"), StopSignal::TERM);
        assert_wording!("child cut off by its shell", text.expect("a problem"));
        assert_eq!(cut_off(&names("nginx"), &names("nginx"), StopSignal::TERM), None);
        assert_eq!(cut_off(&names("dash"), &[], StopSignal::TERM), None);
    }

    #[test]
    fn unmet_declarations_are_noted() {
        let spec = InstanceSpec { open_files: Some(50_000), ..crate::fixtures::spec(1) };
        let text = notes(&spec, Some("SIGFOO"), 20_000);
        assert!(text[0].contains("\"SIGFOO\"") && text[1].contains("20000"), "{text:?}");
        let named = InstanceSpec { stop_signal: Some(StopSignal::TERM), ..spec };
        assert!(notes(&named, Some("SIGFOO"), 60_000).is_empty());
    }
}
