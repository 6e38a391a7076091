//! `help`: the grouped list of commands, the help of one command, and the page of an error code. Contacts no server.

use crate::{failure::Failure, output};
use clap::{
    Command,
    builder::{StyledStr, Styles},
};
use holdfast_api::Code;

/// The headings of `holdfast --help` with their commands. Every visible command is in exactly one group.
const GROUPS: [(&str, &str); 5] = [
    (
        "Apps",
        "init apply deploy status open explain ps top logs exec shell run port-forward scale stop start restart rollback releases tasks wait apps envs routes domain dns certs",
    ),
    ("Data", "vars secrets config volumes backups"),
    ("Access", "login logout whoami contexts consent orgs users tokens registries"),
    (
        "Operate",
        "cluster nodes quotas microvms images events audit webhooks channels requests log views doctor version completion schema help",
    ),
    ("Roles", "up join server agent edge"),
];

/// The minimum Jaro similarity of a suggestion, from 0 to 1.
const SIMILARITY_MIN: f64 = 0.8;

/// The command line with its commands listed in groups. clap has only one heading for all subcommands.
pub fn grouped(cli: Command) -> Command {
    let groups = GROUPS.map(|(heading, names)| section(&cli, heading, names).ansi().to_string());
    let header = cli.get_styles().get_header();
    let template = format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{{before-help}}\
         {header}Options:{header:#}\n{{options}}\n\n\
         Run `holdfast help COMMAND` for a command, or `holdfast help CODE` for an error code."
    );
    cli.before_help(groups.join("\n").trim_end().to_owned()).help_template(template)
}

/// The example at the end of a command's help. Takes the words after `holdfast`.
pub fn example(words: &str) -> String {
    let header = *Styles::default().get_header();
    format!("{header}Example:{header:#}\n  holdfast {words}")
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

/// One group, aligned and wrapped by clap.
fn section(cli: &Command, heading: &'static str, names: &'static str) -> StyledStr {
    let commands = names.split(' ').filter_map(|name| {
        let about = cli.find_subcommand(name)?.get_about()?;
        Some(Command::new(name).about(about.clone()))
    });
    Command::new(heading)
        .subcommands(commands)
        .subcommand_help_heading(heading)
        .disable_help_flag(true)
        .disable_help_subcommand(true)
        .max_term_width(crate::args::HELP_COLUMNS)
        .help_template("{all-args}")
        .render_help()
}

/// What `holdfast PATH --help` prints, which clap returns as an error.
fn command_help(cli: Command, path: &[String]) -> Result<clap::Error, Failure> {
    let cli = grouped(cli);
    let mut parent = &cli;
    for (index, word) in path.iter().enumerate() {
        parent = parent.find_subcommand(word).ok_or_else(|| unknown(parent, &path[..index], word))?;
    }
    let line = ["holdfast"].into_iter().chain(path.iter().map(String::as_str)).chain(["--help"]);
    Ok(cli.try_get_matches_from(line).expect_err("--help ends the parse"))
}

/// `word` is no subcommand of `parent`, which is at `path`. Suggests the most similar topic, or else the parent's help.
fn unknown(parent: &Command, path: &[String], word: &str) -> Failure {
    let (what, codes) = if path.is_empty() {
        (format!("unknown command or error code `{word}`"), Code::ALL)
    } else {
        (format!("`holdfast {}` has no subcommand `{word}`", path.join(" ")), &[][..])
    };
    let commands = parent.get_subcommands().filter(|command| !command.is_hide_set()).map(Command::get_name);
    let similar = commands
        .chain(codes.iter().map(|code| code.as_str()))
        .map(|name| (strsim::jaro(word, name), name))
        .filter(|(similarity, _)| *similarity >= SIMILARITY_MIN)
        .max_by(|one, other| one.0.total_cmp(&other.0));
    let mut next = vec!["holdfast help"];
    next.extend(path.iter().map(String::as_str).chain(similar.map(|(_, name)| name)));
    Failure::usage(what, next.join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::Cli;
    use clap::{CommandFactory as _, Parser as _};

    fn help(topic: &str) -> Result<String, Failure> {
        let path: Vec<String> = topic.split_whitespace().map(str::to_owned).collect();
        command_help(Cli::command(), &path).map(|help| help.to_string())
    }

    /// The examples in the help of a command and of all below it, each with the name of its command.
    fn examples(command: &Command) -> Vec<(&str, String)> {
        let text = command.get_after_help().map(ToString::to_string).unwrap_or_default();
        let own = text.lines().filter(|line| line.starts_with("  holdfast "));
        let own = own.map(|line| (command.get_name(), line.to_owned()));
        own.chain(command.get_subcommands().flat_map(examples)).collect()
    }

    #[test]
    fn every_visible_command_is_in_exactly_one_group() {
        let cli = Cli::command();
        let visible = cli.get_subcommands().filter(|command| !command.is_hide_set());
        let mut visible: Vec<&str> = visible.map(Command::get_name).collect();
        let mut listed: Vec<&str> = GROUPS.iter().flat_map(|(_, names)| names.split(' ')).collect();
        visible.sort_unstable();
        listed.sort_unstable();
        assert_eq!(listed, visible);
    }

    #[test]
    fn top_level_help_lists_commands_in_groups() {
        let text = help("").expect("help");
        for (heading, names) in GROUPS {
            let (_, rest) = text.split_once(&format!("\n\n{heading}:")).expect(heading);
            let (group, _) = rest.split_once("\n\n").expect("more follows");
            assert!(names.split(' ').all(|name| group.contains(&format!("\n  {name} "))), "{group}");
        }
        assert!(text.contains("--server") && !text.contains("Commands:"), "{text}");
    }

    #[test]
    fn every_example_parses_and_uses_its_command() {
        let cli = Cli::command();
        let examples = examples(&cli);
        assert!(!examples.is_empty());
        for (name, line) in examples {
            assert!(line.split_whitespace().any(|word| word == name), "{name}: {line}");
            Cli::try_parse_from(line.split_whitespace()).unwrap_or_else(|error| panic!("{line}: {error}"));
        }
    }

    #[test]
    fn help_of_a_subcommand_equals_its_help_flag() {
        let flag = Cli::try_parse_from(["holdfast", "config", "set", "--help"]).expect_err("help");
        assert_eq!(help("config set"), Ok(flag.to_string()));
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
