//! The pieces that generated Dockerfiles share, and the quoting that keeps a project's values inside them.

use super::settings::Settings;
use serde_json::Value;

/// The port of an app that names none. It gets it in `PORT`.
pub const PORT: u16 = 8080;
/// The line after which [`declare_build_args`] adds its instructions.
pub(super) const ARGS_COMMENT: &str =
    "# Declare the variables of the build here, as in `ARG VITE_API_URL`.\n";

/// The prefixes of the variables that frameworks write into the files for browsers while they build.
pub const BROWSER_PREFIXES: [&str; 4] = ["VITE_", "NEXT_PUBLIC_", "PUBLIC_", "REACT_APP_"];

/// Whether the name of a variable has one of the [`BROWSER_PREFIXES`].
pub fn is_for_browsers(name: &str) -> bool {
    BROWSER_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
}

/// Makes build arguments visible to the build script of a generated Dockerfile. Any other Dockerfile stays as it is.
pub fn declare_build_args<'a>(dockerfile: &str, names: impl IntoIterator<Item = &'a str>) -> String {
    let lines: String =
        names.into_iter().filter(|name| is_word(name)).flat_map(|name| ["ARG ", name, "\n"]).collect();
    dockerfile.replacen(ARGS_COMMENT, &format!("{ARGS_COMMENT}{lines}"), 1)
}

/// Whether the text needs no quotes in a Dockerfile or a shell, and cannot be taken for an option.
pub(super) fn is_word(text: &str) -> bool {
    !text.is_empty()
        && !text.starts_with('-')
        && text.chars().all(|char| char.is_ascii_alphanumeric() || "._-/".contains(char))
}

/// Makes the shell replace itself with the last command of `a && b`, so that signals reach that command.
/// A more complex script stays as it is.
pub fn with_exec(script: &str) -> String {
    let last_start = script.rfind("&& ").map_or(0, |index| index + 3);
    let (before, last) = script.split_at(last_start);
    let is_complex = last.contains([';', '|', '&', '\n']) || before.contains(['"', '\'', '(', '`']);
    if is_complex {
        return script.to_owned();
    }

    match last.split_whitespace().next() {
        Some(first) if first.contains('=') && !last.contains(" exec ") => format!("{before}exec env {last}"),
        Some(first) if is_word(first) && first != "exec" => format!("{before}exec {last}"),
        _ => script.to_owned(),
    }
}

/// The instructions that say how the app starts, and that it listens on the usual port.
pub(super) fn start_instructions(script: &str) -> String {
    format!("EXPOSE {PORT}\n{}", command_instruction(script))
}

/// The `CMD` of an image. A shell runs the script only if the script needs one.
pub(super) fn command_instruction(script: &str) -> String {
    let in_shell = with_exec(script);
    let is_plain = in_shell != script && script.split(' ').all(|word| is_word(word.trim_start_matches('-')));
    let words = if is_plain { script.split(' ').collect() } else { vec!["sh", "-c", &in_shell] };
    let words: Vec<String> = words.into_iter().map(|word| Value::from(word).to_string()).collect();
    format!("CMD [{}]\n", words.join(", "))
}

/// An instruction that writes a file. The text must have no single quotes.
pub(super) fn write_file(path: &str, text: &str) -> String {
    let lines: String = text.lines().flat_map(|line| ["    '", line, "' \\\n"]).collect();
    format!("RUN printf '%s\\n' \\\n{lines}    > {path}\n")
}

/// An instruction that installs Debian's packages for the dependencies that the project has, out of a table of both.
pub(super) fn system_packages(table: &[(&str, &str)], has: impl Fn(&str) -> bool) -> String {
    let packages: Vec<&str> =
        table.iter().filter(|(names, _)| names.split(' ').any(&has)).map(|(_, packages)| *packages).collect();
    if packages.is_empty() {
        return String::new();
    }
    let install = format!("apt-get install -y --no-install-recommends {}", packages.join(" "));
    format!("RUN apt-get update && {install} && rm -rf /var/lib/apt/lists/*\n")
}

/// Lets the installations of a Dockerfile use Debian's archive, to which the packages of an old release move.
pub(super) fn with_debian_archive(instructions: &str) -> String {
    let update = "{ apt-get update || { sed -i -E '/-updates/d; s/(deb|security)[.]debian[.]org/archive.debian.org/' \
                  /etc/apt/sources.list && apt-get -o Acquire::Check-Valid-Until=false update; }; } &&";
    instructions.replace("apt-get update &&", update)
}

/// The instructions that copy what an installation of dependencies reads.
pub(super) fn copy_for_install(user: &str, files: &[&str]) -> String {
    format!(
        "# The dependencies are installed again only when these files change.\nCOPY --chown={user}:{user} {} ./\n",
        files.join(" ")
    )
}

/// The instruction that runs the script of a build, without a final line break.
///
/// The script gets the build secrets of `settings` as variables. `flags` are further flags of `RUN`, such as mounts.
pub(super) fn run_build(settings: &Settings, flags: &[&str], script: &str) -> String {
    let mut flags: Vec<String> = flags.iter().map(|flag| (*flag).to_owned()).collect();
    let mut exports = String::new();
    for name in settings.build_secrets.iter().filter(|name| is_variable_name(name)) {
        flags.push(format!("--mount=type=secret,id={name},required=true,mode=0444"));
        exports += &format!("export {name}=\"$(cat /run/secrets/{name})\" && ");
    }

    // A JSON string keeps a line break in the script from beginning another instruction.
    let is_plain = script.split(' ').all(|word| word == "&&" || is_word(word.trim_start_matches('-')));
    let command = if is_plain && !script.starts_with('-') {
        format!("{exports}{script}")
    } else {
        format!("[\"sh\", \"-ec\", {}]", Value::from(format!("{exports}{script}")))
    };

    flags.push(command);
    format!("RUN {}", flags.join(" \\\n    "))
}

/// Whether a shell can export a variable of this name, in the capitals that variables usually have.
pub(super) fn is_variable_name(name: &str) -> bool {
    name.starts_with(|char: char| char.is_ascii_uppercase())
        && name.chars().all(|char| char.is_ascii_uppercase() || char.is_ascii_digit() || char == '_')
}
