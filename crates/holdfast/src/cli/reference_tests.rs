//! Generates the manual's references of the command line and of settings from the help of the program.

use super::with_help;
use crate::commands::help::{Section, all_sections};
use clap::{Arg, Command};
use std::path::Path;

const CLI_INTRODUCTION: &str = "\
# The command line

This page lists every command with its options. It is generated from the program, so `holdfast help COMMAND` prints the
same text. In a usage line, `<NAME>` is a value that you must give, and `[NAME]` is a value that you can leave out.

## Completion in the shell

When you press Tab, bash, zsh and fish complete commands, options, and the names of apps, environments and processes. The
Debian package sets this up. Without the package, add the line for your shell to the file that it reads at its start:

| Shell | File | Line |
|---|---|---|
| bash | `~/.bashrc` | `source <(holdfast completion bash)` |
| zsh | `~/.zshrc`, after `compinit` | `source <(holdfast completion zsh)` |
| fish | `~/.config/fish/config.fish` | `source (holdfast completion fish \\| psub)` |

The names come from the server. If the server does not answer within a second, the shell offers no names.

## Global options

Many commands share these options. Each command below says which of them it uses, and it refuses the others.

";

const SETTINGS_INTRODUCTION: &str = "\
# Settings

This page lists the settings of the commands that run Holdfast on a machine: `up`, `join`, `server`, `agent` and `edge`. It
is generated from the program. The settings of an app are in [its manifest](manifest.md).

You can give a setting in three ways. If you use several, the first in this list wins.

1. As a flag, such as `--data-dir /var/lib/holdfast`.
2. As an environment variable, if the setting has one.
3. As a key in the TOML file that `--config` names. The key is the flag without its two leading hyphens.

The service of the Debian package reads `/etc/holdfast/up.toml`. Restart the service after you change that file.

```toml
data-dir = \"/var/lib/holdfast\"
max-connections = 20000
trusted-proxies = \"192.0.2.1,198.51.100.0/24\"   # Several values are one string with commas.
emulate-microvms = true                         # A flag without a value is true or false.
```
";

/// Variables that belong to no flag.
const OTHER_VARIABLES: &str = "
## Other environment variables

- `HOLDFAST_LOG`: How much Holdfast logs: `error`, `warn`, `info` or `debug`. The default is `info`, except that `up` logs only
  warnings and errors on a terminal.
- `HOLDFAST_CONFIG`: The file in which the command line saves its contexts.
- `HOLDFAST_BUILDER`: The program with which the command line builds images.

The variables that choose a server, an app or an environment are listed with the [global options](cli.md#global-options).
";

/// The commands below a command that help lists, each with its words.
pub(super) fn visible_commands<'a>(parent: &'a Command, path: &str) -> Vec<(String, &'a Command)> {
    let mut all = Vec::new();
    for command in parent.get_subcommands().filter(|command| !command.is_hide_set()) {
        let path = format!("{path} {}", command.get_name()).trim_start().to_owned();
        let below = visible_commands(command, &path);
        all.push((path, command));
        all.extend(below);
    }
    all
}

fn visible_args(command: &Command) -> Vec<&Arg> {
    let is_built_in =
        |arg: &Arg| arg.get_id() == "help" || (arg.get_id() == "version" && arg.get_short() == Some('V'));
    command.get_arguments().filter(|arg| !arg.is_hide_set() && !is_built_in(arg)).collect()
}

/// Whether a command runs Holdfast on a machine.
fn has_settings(command: &Command) -> bool {
    command.get_arguments().any(|arg| arg.get_long() == Some("config"))
}

/// A help text as sentences in Markdown.
fn sentences(text: &str) -> String {
    let text = match text.strip_suffix(']').and_then(|text| text.rsplit_once(" [default")) {
        Some((text, default)) => format!("{text}. Default{default}"),
        None => text.to_owned(),
    };
    let mut parts: Vec<String> = text.split('`').map(str::to_owned).collect();
    for prose in parts.iter_mut().step_by(2) {
        *prose = prose.replace('<', "&lt;").replace('*', "\\*").replace('_', "\\_").replace("](", "] (");
    }
    let text = parts.join("`");
    let paragraphs: Vec<String> =
        text.split("\n\n").map(|paragraph| format!("{}.", paragraph.trim_end_matches('.'))).collect();
    paragraphs.join("\n\n")
}

fn code_list(words: &[impl AsRef<str>]) -> String {
    words.iter().map(|word| format!("`{}`", word.as_ref())).collect::<Vec<_>>().join(", ")
}

/// An argument as an item of a list, without the end of its line.
fn item(arg: &Arg) -> String {
    let short = arg.get_short().map(|short| format!("`-{short}`, ")).unwrap_or_default();
    let mut parts = vec![format!("- {short}`{arg}`:")];
    parts.extend(arg.get_help().map(|help| sentences(&help.to_string())));
    if arg.get_action().takes_values() {
        let values: Vec<String> =
            arg.get_possible_values().iter().map(|it| it.get_name().to_owned()).collect();
        if !values.is_empty() {
            parts.push(format!("Values: {}.", code_list(&values)));
        }
        let defaults = arg.get_default_values().iter().map(|value| value.to_string_lossy().into_owned());
        let defaults: Vec<String> = defaults.filter(|value| !value.is_empty()).collect();
        if !defaults.is_empty() {
            parts.push(format!("Default: {}.", code_list(&defaults)));
        }
    }
    parts.extend(arg.get_env().map(|variable| format!("Variable: `{}`.", variable.to_string_lossy())));
    parts.join(" ")
}

/// The section about one command.
fn section(path: &str, command: &Command) -> String {
    let level = if path.contains(' ') { "####" } else { "###" };
    let about = command.get_long_about().or(command.get_about()).expect("a command has a description");
    let mut blocks = vec![format!("{level} holdfast {path}"), sentences(&about.to_string())];
    blocks.push(format!("```text\n{}\n```", command.clone().render_usage()));
    let (global, own): (Vec<&Arg>, Vec<&Arg>) =
        visible_args(command).into_iter().partition(|arg| arg.is_global_set());
    let own = own.into_iter().filter(|arg| arg.is_positional() || !has_settings(command));
    blocks.push(own.map(item).collect::<Vec<_>>().join("\n"));
    if has_settings(command) {
        blocks.push("Its options are listed in [Settings](settings.md).".to_owned());
    }
    let global: Vec<String> =
        global.iter().filter_map(|arg| Some(format!("--{}", arg.get_long()?))).collect();
    if !global.is_empty() {
        blocks.push(format!("[Global options](#global-options): {}.", code_list(&global)));
    }
    let end = command.get_after_help().map(ToString::to_string).unwrap_or_default();
    if let Some((notes, examples)) = end.split_once("Example") {
        blocks.extend(Some(notes.trim()).filter(|notes| !notes.is_empty()).map(sentences));
        let lines: Vec<&str> = examples.lines().skip(1).map(str::trim).collect();
        blocks.push(format!("```sh\n{}\n```", lines.join("\n")));
    }
    blocks.retain(|block| !block.is_empty());
    blocks.join("\n\n")
}

fn assert_page(name: &str, text: &str) {
    holdfast_golden::assert_file(
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference").join(name),
        text,
    );
}

#[test]
fn reference_of_the_command_line_is_current() {
    let cli = with_help();
    let global: Vec<String> = visible_args(&cli).into_iter().map(item).collect();
    let mut blocks = vec![format!("{CLI_INTRODUCTION}{}", global.join("\n"))];
    let all = visible_commands(&cli, "");
    for Section { heading, commands } in all_sections(&cli) {
        blocks.push(format!("## {heading}"));
        let names: Vec<&str> = commands.into_iter().map(Command::get_name).collect();
        let links: Vec<String> = names.iter().map(|name| format!("[{name}](#holdfast-{name})")).collect();
        blocks.push(links.join(" · "));
        for name in names {
            let below = all.iter().filter(|(path, _)| path.split(' ').next() == Some(name));
            blocks.extend(below.map(|(path, command)| section(path, command)));
        }
    }
    assert_page("cli.md", &format!("{}\n", blocks.join("\n\n")));
}

/// A setting, which several commands may share.
struct Setting<'a> {
    heading: &'a str,
    item: String,
    commands: Vec<&'a str>,
}

#[test]
fn reference_of_settings_is_current() {
    let cli = with_help();
    let mut settings: Vec<Setting<'_>> = Vec::new();
    let mut headings = Vec::new();
    for command in cli.get_subcommands().filter(|command| has_settings(command)) {
        for arg in visible_args(command).into_iter().filter(|arg| !arg.is_positional()) {
            let heading =
                arg.get_help_heading().filter(|_| !arg.is_global_set()).unwrap_or("General options");
            if !headings.contains(&heading) {
                headings.push(heading);
            }
            let item = item(arg);
            match settings.iter_mut().find(|known| known.item == item) {
                Some(known) => known.commands.push(command.get_name()),
                None => settings.push(Setting { heading, item, commands: vec![command.get_name()] }),
            }
        }
    }
    settings.sort_by(|one, other| one.item.cmp(&other.item));
    let mut text = SETTINGS_INTRODUCTION.to_owned();
    for heading in headings {
        text.push_str(&format!("\n## {heading}\n\n"));
        for setting in settings.iter().filter(|setting| setting.heading == heading) {
            text.push_str(&format!("{} Used by: {}.\n", setting.item, code_list(&setting.commands)));
        }
    }
    assert_page("settings.md", &format!("{text}{OTHER_VARIABLES}"));
}

#[test]
fn help_texts_are_escaped_outside_of_code() {
    let text = sentences("Use <NAME> or `<A_B>` as in ins_… [default: *]");
    assert_eq!(text, "Use &lt;NAME> or `<A_B>` as in ins\\_…. Default: \\*.");
}
