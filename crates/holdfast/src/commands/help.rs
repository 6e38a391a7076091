//! `help`: the daily commands, all commands, the help of one command, and the page of an error code. Contacts no server.

use crate::{
    args::declarations::{Group, Listing},
    failure::Failure,
    output,
};
use clap::Command;
use holdfast_api::Code;

/// The minimum Jaro similarity of a suggestion, from 0 to 1.
const SIMILARITY_MIN: f64 = 0.8;

/// A heading of the help, and the commands below it.
pub struct Section<'a> {
    pub heading: &'static str,
    pub commands: Vec<&'a Command>,
}

/// The sections of `holdfast --help`.
pub fn daily_sections(cli: &Command) -> Vec<Section<'_>> {
    let mut sections = Vec::new();
    for group in Group::ALL {
        if let Some(heading) = group.daily_heading() {
            let commands = listed_commands(cli, |listing| listing.group == group && listing.is_daily);
            sections.push(Section { heading, commands });
        }
    }
    sections
}

/// The sections of `holdfast help --all`.
pub fn all_sections(cli: &Command) -> Vec<Section<'_>> {
    let mut sections = Vec::new();
    for group in Group::ALL {
        let commands = listed_commands(cli, |listing| listing.group == group);
        sections.push(Section { heading: group.heading(), commands });
    }
    sections
}

/// The commands whose listing passes `is_wanted`, in the order of their ranks.
fn listed_commands(cli: &Command, is_wanted: impl Fn(&Listing) -> bool) -> Vec<&Command> {
    let mut commands: Vec<&Command> =
        cli.get_subcommands().filter(|command| command.get::<Listing>().is_some_and(&is_wanted)).collect();
    commands.sort_by_key(|command| command.get::<Listing>().map(|listing| listing.rank));
    commands
}

/// The command line whose own help lists only the daily commands.
pub fn with_daily_commands(cli: Command) -> Command {
    let end = "Run `holdfast help COMMAND` to see the options of a command, with examples.\n\
               Run `holdfast help --all` for domains, databases, backups, users, servers and all other commands.";
    let template = help_template(&cli, &daily_sections(&cli), end);
    cli.help_template(template)
}

/// Prints all commands and the global options, and exits.
pub fn print_all(cli: Command) -> ! {
    help_of(with_all_commands(cli), &[]).exit()
}

/// Prints the page of an error code, or the help of a command.
pub fn run(cli: Command, topic: &[String]) -> Result<(), Failure> {
    if let [word] = topic
        && let Ok(code) = word.parse::<Code>()
    {
        output::raw(code.page().as_bytes());
        return Ok(());
    }
    command_help(cli, topic)?.exit()
}

fn with_all_commands(cli: Command) -> Command {
    let header = *cli.get_styles().get_header();
    let end = format!(
        "{header}Options that many commands share:{header:#}\n{{options}}\n\n\
         Run `holdfast help COMMAND` for a command, or `holdfast help CODE` for an error code."
    );
    let template = help_template(&cli, &all_sections(&cli), &end);
    cli.help_template(template)
}

/// The template of a help that lists these sections, because clap has only one heading for all commands.
/// `end` is the rest of the template.
fn help_template(cli: &Command, sections: &[Section<'_>], end: &str) -> String {
    let header = *cli.get_styles().get_header();
    let literal = *cli.get_styles().get_literal();
    let all_commands = sections.iter().flat_map(|section| &section.commands);
    let width = all_commands.map(|command| command.get_name().len()).max().unwrap_or_default();

    let mut text = String::new();
    for Section { heading, commands } in sections {
        text.push_str(&format!("{header}{heading}:{header:#}\n"));
        for command in commands {
            let name = command.get_name();
            if let Some(about) = command.get_about() {
                text.push_str(&format!("  {literal}{name:width$}{literal:#}  {about}\n"));
            }
        }
        text.push('\n');
    }
    format!("{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{text}{end}")
}

/// What `holdfast PATH --help` prints, if there is such a command.
fn command_help(cli: Command, path: &[String]) -> Result<clap::Error, Failure> {
    let mut parent = &cli;
    for (index, word) in path.iter().enumerate() {
        parent = parent.find_subcommand(word).ok_or_else(|| unknown(parent, &path[..index], word))?;
    }
    Ok(help_of(cli, path))
}

/// clap returns help as an error.
fn help_of(cli: Command, path: &[String]) -> clap::Error {
    let line = ["holdfast"].into_iter().chain(path.iter().map(String::as_str)).chain(["--help"]);
    cli.try_get_matches_from(line).expect_err("--help ends the parse")
}

/// `word` is no subcommand of `parent`, which is at `path`. Suggests the most similar topic, or else the parent's help.
fn unknown(parent: &Command, path: &[String], word: &str) -> Failure {
    let visible = parent.get_subcommands().filter(|command| !command.is_hide_set());
    let mut topics: Vec<&str> = visible.map(Command::get_name).collect();
    let what = if path.is_empty() {
        topics.extend(Code::ALL.iter().map(|code| code.as_str()));
        format!("unknown command or error code `{word}`")
    } else {
        format!("`holdfast {}` has no subcommand `{word}`", path.join(" "))
    };

    let mut next = vec!["holdfast help"];
    next.extend(path.iter().map(String::as_str));
    next.extend(most_similar(word, &topics));
    Failure::usage(what, next.join(" "))
}

fn most_similar<'a>(word: &str, topics: &[&'a str]) -> Option<&'a str> {
    let scored = topics.iter().map(|topic| (strsim::jaro(word, topic), *topic));
    let (similarity, topic) = scored.max_by(|(left, _), (right, _)| left.total_cmp(right))?;
    (similarity >= SIMILARITY_MIN).then_some(topic)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        args::HELP_COLUMNS,
        cli::{self, Cli},
    };
    use clap::CommandFactory as _;

    fn help(topic: &str) -> Result<String, Failure> {
        let path: Vec<String> = topic.split_whitespace().map(str::to_owned).collect();
        command_help(cli::with_help(), &path).map(|help| help.to_string())
    }

    #[test]
    fn every_visible_command_has_its_own_place_in_a_group() {
        let mut places = Vec::new();
        for command in Cli::command().get_subcommands() {
            let name = command.get_name();
            let listing = command.get::<Listing>();
            assert_eq!(listing.is_some(), !command.is_hide_set(), "the `Listing` of {name}");
            let Some(&Listing { group, rank, is_daily }) = listing else { continue };

            assert!(Group::ALL.contains(&group), "{group:?}");
            assert!(!is_daily || group.daily_heading().is_some(), "{name} needs a daily heading");
            assert!(!places.contains(&(group, rank)), "{name} has the rank of another command");
            places.push((group, rank));
        }
    }

    #[test]
    fn help_all_lists_every_command_on_one_line() {
        let text = help_of(with_all_commands(cli::with_help()), &[]).to_string();
        for Section { heading, commands } in all_sections(&Cli::command()) {
            let mut names = commands.into_iter().map(Command::get_name);
            let (_, rest) = text.split_once(&format!("\n\n{heading}:")).expect(heading);
            let (group, _) = rest.split_once("\n\n").expect("more follows");
            assert!(names.all(|name| group.contains(&format!("\n  {name} "))), "{group}");
            assert!(group.lines().all(|line| line.chars().count() <= HELP_COLUMNS), "{group}");
        }
        assert!(text.contains("--server") && !text.contains("Commands:"), "{text}");
    }

    #[test]
    fn help_of_a_subcommand_equals_its_help_flag() {
        let line = ["holdfast", "config", "set", "--help"].map(std::ffi::OsString::from);
        let flag = cli::parse(&line).expect_err("help").to_string();
        assert!(flag.contains("Example"), "{flag}");
        assert_eq!(help("config set"), Ok(flag));
    }

    #[test]
    fn every_code_has_its_page_and_hides_no_command() {
        let cli = Cli::command();
        for code in Code::ALL {
            assert!(code.page().starts_with(&format!("# `{code}`")), "{code}");
            assert!(cli.find_subcommand(code.as_str()).is_none(), "{code}");
        }
    }

    #[test]
    fn unknown_topic_is_a_usage_error_with_a_suggestion() {
        for (topic, next) in [
            ("aply", "holdfast help apply"),
            ("not-found", "holdfast help not_found"),
            ("cluster stauts", "holdfast help cluster status"),
            ("cluster not_found", "holdfast help cluster"),
            ("xyzzy", "holdfast help"),
        ] {
            let failure = help(topic).expect_err(topic);
            assert_eq!((failure.exit, failure.problem.hint.as_deref()), (2, Some(next)));
        }
    }

    #[test]
    fn options_of_up_are_under_their_headings() {
        let text = help("up").expect("help");
        for (heading, flag) in [
            ("Options", "--without-agent"),
            ("Edge options", "--tls-listen"),
            ("Network options", "--ipv4-range"),
            ("Server options", "--master-key-file"),
            ("Backup options", "--backup-to"),
            ("Egress options", "--webhook-again"),
        ] {
            let section = text.split("\n\n").find(|section| section.starts_with(heading)).expect(heading);
            assert!(section.contains(flag), "{section}");
        }
    }
}
