//! What a user reads at the end of a deploy. A failure says first whether the app still serves.

use super::logs;
use crate::{
    context::{Context, EnvironmentName},
    failure::{Failure, page},
    output,
};
use holdfast_api::{Code, DeployKind, DeployRow, DeployState, DeployStep, routes};
use holdfast_types::{DurationMs, answers::DeployAnswers, limits};

/// The lines of an instance's output that are read when its deploy has failed.
const OUTPUT_LINES: u32 = 20;

/// Says that a deploy has just succeeded, and that its release serves. If its answers are bad, it says what to do.
pub fn live(deploy: &DeployRow, took: Option<DurationMs>) -> String {
    let release = deploy.release;
    let after = took.map(|took| format!(" after {}", output::span(took))).unwrap_or_default();
    let result = match deploy.kind {
        DeployKind::Deploy => format!("Release {release} is live"),
        DeployKind::Rollback => format!("Rolled back: release {release} is live"),
        DeployKind::Restart => format!("Restarted: release {release} is live"),
        DeployKind::Secrets => "The new values are live".to_owned(),
    };
    let Some(answers) = &deploy.answers else { return format!("✓ {result}{after}") };

    let mut lines = vec![format!("! {result}, but {answers}")];
    lines.extend(answers.hint().map(|hint| format!("  note: {hint}")));
    lines.push("  next: holdfast logs".to_owned());
    if let Some(way_back) = &deploy.way_back {
        lines.push(format!("  next: {way_back}"));
    }
    lines.join("\n")
}

/// Says that a deploy has succeeded, where its release may not serve now.
pub fn succeeded(deploy: &DeployRow) -> String {
    if deploy.kind == DeployKind::Secrets {
        return "✓ The new values are saved, and their deploy has succeeded".to_owned();
    }
    format!("✓ The deploy of release {} has succeeded", deploy.release)
}

/// Prints the end of a deploy that another command has started. A failure is printed when the command ends.
pub fn print_followed(deploy: &DeployRow, success: &str) {
    if output::is_verbose() {
        output::outcome(&format!("deploy {}  {}\n", deploy.id, deploy.state));
    } else if deploy.state == DeployState::Succeeded {
        output::outcome(&format!("{success}\n"));
    }
}

/// Warns about the old instances that a deploy had to kill. A deploy succeeds before the last ones have stopped, so this
/// waits for them, for as long as the server counts them. Best effort.
pub async fn warn_of_kills(context: &Context, env: &EnvironmentName, deploy: &DeployRow) {
    if !context.form.is_text() {
        return;
    }

    let mut newest = deploy.clone();
    let mut pause = DurationMs::from_ms(0);
    while newest.stopping > 0 {
        tokio::time::sleep(pause.into()).await;
        pause = limits::WAIT_POLL;
        match context.client.read(routes::DEPLOY_ONE, &[&env.org, &env.app, &env.env, &deploy.id]).await {
            Ok(row) => newest = row,
            Err(_) => break,
        }
    }

    for kill in &newest.killed {
        output::note(&format!("warning: {}", output::plain(kill)));
    }
}

/// Returns the error to report if `deploy` has failed, and otherwise `None`. In text mode the error includes the last
/// output of the app.
pub async fn failure(context: &Context, env: &EnvironmentName, deploy: &DeployRow) -> Option<Failure> {
    if deploy.state != DeployState::Failed {
        return None;
    }

    let reason = deploy.reason.as_deref().unwrap_or("no reason is recorded");
    let rollback_hint = deploy.way_back.as_deref().unwrap_or("holdfast status");
    let failure = Failure::new(
        Code::DeployFailed,
        format!("deploy {} of release {} failed: {reason}", deploy.id, deploy.release),
        format!("{rollback_hint} (or see why: holdfast explain)"),
    );
    if !context.form.is_text() {
        return Some(failure);
    }

    let app = Some(&env.app);
    // The step that gave up the deploy says which release is serving now.
    let serving_text = deploy.steps.iter().find_map(|step| match step {
        DeployStep::GivenUp { detail } => Some(detail.as_str()),
        _ => None,
    });
    let mut lines =
        vec![heading(deploy, serving_text), context.advice_about(app, &format!("  why: {reason}"))];
    // If the deploy has failed because a newer deploy took its place, the output of the app does not explain that.
    if deploy.superseded_by.is_none() {
        lines.extend(last_output(context, env, deploy).await);
    }
    for step in next_steps(rollback_hint, serving_text) {
        lines.push(context.advice_about(app, &format!("  next: {step}")));
    }

    let plain_lines: Vec<String> = lines.iter().map(|line| output::wrapped(line)).collect();
    let help_reference = page(Code::DeployFailed);
    Some(failure.with_text(plain_lines.join("\n") + &help_reference))
}

/// Splits the server's advice into steps. It may begin by saying which release serves, which the heading says already.
fn next_steps<'a>(way_back: &'a str, serving_text: Option<&str>) -> Vec<&'a str> {
    if let Some(serving_text) = serving_text
        && let Some(rest) = way_back.strip_prefix(serving_text)
        && let Some(steps) = rest.strip_prefix("; ")
    {
        return super::explain::clauses(steps);
    }
    vec![way_back]
}

fn heading(deploy: &DeployRow, serves: Option<&str>) -> String {
    let release = deploy.release;
    let subject = match deploy.kind {
        DeployKind::Deploy => format!("Release {release}"),
        DeployKind::Rollback => format!("The rollback to release {release}"),
        DeployKind::Restart => "The restart".to_owned(),
        DeployKind::Secrets => "The deploy of the new values".to_owned(),
    };
    let end = if deploy.superseded_by.is_some() { "gave way to a newer deploy" } else { "failed" };
    match serves {
        Some(serves) => format!("✗ {subject} {end}. {}.", output::capitalised(serves)),
        None => format!("✗ {subject} {end}."),
    }
}

/// The last output of the release's instance that failed last. Best effort.
async fn last_output(context: &Context, env: &EnvironmentName, deploy: &DeployRow) -> Vec<String> {
    let release = deploy.release;
    let Ok(list) = context.client.read(routes::ENV_LOGS, &env.names()).await else { return Vec::new() };
    let failed = list.rows.iter().filter(|row| match &deploy.answers {
        Some(DeployAnswers::Regression(regression)) => row.instance == regression.instance,
        _ => row.release == Some(release) && logs::has_failed(row),
    });
    let Some(row) = failed.max_by_key(|row| row.ended) else {
        return logs::missing_logs_reason(&list).into_iter().map(|why| format!("  note: {why}")).collect();
    };

    let process = &row.process;
    let printed = match logs::last_lines(context, env, row, OUTPUT_LINES).await {
        Ok(printed) if printed.is_empty() => return vec![format!("  {process} printed nothing.")],
        Ok(printed) => printed,
        Err(error) => return vec![format!("  The output of {process} cannot be read now: {error}")],
    };

    let mut lines = vec![format!("  The last output of {process}:")];
    lines.extend(without_repeats(&printed).iter().map(|line| format!("  │ {}", line.replace('\t', "    "))));
    let all = format!("  All output: holdfast logs --release {release}");
    lines.push(context.advice_about(Some(&env.app), &all));
    lines
}

/// The end of some output, if all that comes before only repeats it: a program that is restarted says the same each time.
fn without_repeats(lines: &[String]) -> &[String] {
    for period in 1..=lines.len() / 2 {
        let last_repetition = lines.len() - period;
        if lines[..last_repetition] == lines[period..] {
            return &lines[last_repetition..];
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_line_says_what_the_page_answers() {
        let mut row =
            super::super::deploy_progress::tests::deploy(DeployState::Succeeded, Vec::new(), Vec::new());
        assert_eq!(live(&row, None), "✓ Release 2 is live");

        row.answers = Some(DeployAnswers::PageFails { path: Default::default(), status: 500 });
        assert!(live(&row, None).starts_with("! Release 2 is live, but its page answers 500\n"));

        row.answers = Some(DeployAnswers::HostRefused { host: "shop.example".parse().expect("a host") });
        assert!(
            live(&row, None).contains("answers 400\n  note: the app may refuse the host name shop.example")
        );
    }

    #[test]
    fn output_of_repeated_starts_is_shown_once() {
        let shown = |text: &str| {
            let lines: Vec<String> = text.split(' ').map(str::to_owned).collect();
            without_repeats(&lines).join(" ")
        };
        assert_eq!(shown("error start error start error"), "start error");
        assert_eq!(shown("start error start other"), "start error start other");
        assert_eq!(shown("error"), "error");
    }
}
