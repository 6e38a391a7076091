//! Follows a script into the scripts that it calls, and tells development servers from production.

use super::{
    package::Package,
    project::Project,
    shell::{self, Action, Call, Target},
    workspace::fits,
};
use crate::{
    folder::resolve,
    source::{SCRIPT_BYTES_MAX, lines},
    syntax::is_word,
};

/// The commands that are followed from one script. Scripts can call each other in a circle.
const COMMANDS_MAX: usize = 512;
/// The scripts that one command runs, and those that one of its patterns stands for.
const ARGUMENTS_MAX: usize = 32;
/// The scripts that may stand between the first one and a program.
pub(super) const CALL_DEPTH_MAX: usize = 8;

/// A program that is for a developer's machine.
struct DevelopmentTool {
    /// The names of the program, separated by spaces.
    programs: &'static str,
    uses: Uses,
}

/// Which uses of a [`DevelopmentTool`] serve or watch. Subcommands are separated by spaces.
enum Uses {
    All,
    Only(&'static str),
    /// The subcommands, and the program without a subcommand.
    DefaultAnd(&'static str),
    Except(&'static str),
}

const fn tool(programs: &'static str, uses: Uses) -> DevelopmentTool {
    DevelopmentTool { programs, uses }
}

const DEVELOPMENT_TOOLS: &[DevelopmentTool] = &[
    tool("nodemon node-dev ts-node-dev tsnd tsc-watch supervisor onchange chokidar watchify", Uses::All),
    tool("webpack-dev-server live-server lite-server browser-sync wds web-dev-server", Uses::All),
    tool("electron electron-forge start-storybook", Uses::All),
    tool("vite vitepress parcel", Uses::Except("build optimize")),
    tool("next nuxt nuxi nuxt-ts", Uses::DefaultAnd("dev")),
    tool("astro", Uses::DefaultAnd("dev preview")),
    tool("react-scripts craco react-app-rewired rescripts nest expo react-native", Uses::Only("start")),
    tool(
        "ng nx vue-cli-service webpack webpack-cli rspack ionic ember",
        Uses::Only("serve server s dev watch"),
    ),
    tool("gatsby gridsome docusaurus strapi", Uses::Only("develop dev")),
    tool("gatsby docusaurus", Uses::Only("serve")),
    tool("docusaurus", Uses::Only("start")),
    tool("hexo", Uses::Only("server serve s")),
    tool("remix", Uses::Only("dev vite:dev watch")),
    tool("rsbuild", Uses::DefaultAnd("dev preview")),
    tool("react-router vinxi nitro svelte-kit vuepress quasar snowpack keystone", Uses::Only("dev")),
    tool("storybook vercel netlify wrangler", Uses::Only("dev")),
    tool("tsx gulp grunt turbo", Uses::Only("watch serve")),
];

/// Programs for which `-w` means to watch.
const SHORT_WATCH_PROGRAMS: [&str; 8] =
    ["tsc", "rollup", "webpack", "sass", "tailwindcss", "babel", "swc", "postcss"];
/// Programs that run the scripts whose names they get.
const SCRIPT_RUNNERS: [&str; 4] = ["npm-run-all", "npm-run-all2", "run-p", "run-s"];

/// A command that a script leads to.
#[derive(Clone)]
pub(super) struct Command {
    /// The directory that it is for, relative to the app.
    pub directory: String,
    /// Its words from the program on. There is at least one.
    pub words: Vec<String>,
    /// The words before the program, as in `cross-env NODE_ENV=production`.
    pub wrapper: Vec<String>,
    /// Whether it only calls scripts, whose commands follow it.
    pub is_call: bool,
}

impl Command {
    /// The name of its program.
    pub fn program(&self) -> &str {
        &self.words[0]
    }

    /// Whether it starts a development server or a watcher.
    pub fn is_for_development(&self) -> bool {
        let has_watch_option = self.words[1..].iter().any(|word| {
            is_watch_option(word) || (word == "-w" && SHORT_WATCH_PROGRAMS.contains(&self.program()))
        });
        if has_watch_option {
            return true;
        }

        // The word after an option may be its value, which is a number in the usual `next -p 3000`.
        let mut arguments = self.words[1..].iter().map(String::as_str);
        let subcommand = arguments.find(|word| word.starts_with(|char: char| char.is_ascii_lowercase()));
        let mut tools =
            DEVELOPMENT_TOOLS.iter().filter(|tool| is_listed(tool.programs, Some(self.program())));
        tools.any(|tool| match tool.uses {
            Uses::All => true,
            Uses::Only(subcommands) => is_listed(subcommands, subcommand),
            Uses::DefaultAnd(subcommands) => subcommand.is_none() || is_listed(subcommands, subcommand),
            Uses::Except(subcommands) => !self.words.iter().any(|word| is_listed(subcommands, Some(word))),
        })
    }

    /// The file that a runtime such as `node` is asked to run, relative to the app.
    pub fn file(&self) -> Option<String> {
        if self.is_call || !["node", "bun", "tsx", "ts-node"].contains(&self.program()) {
            return None;
        }

        let mut arguments = self.words[1..].iter();
        while let Some(word) = arguments.next() {
            match word.as_str() {
                "-e" | "-p" | "--eval" | "--print" | "--run" => return None,
                "-r" | "--require" | "--import" | "--loader" | "--env-file" | "--project" => {
                    arguments.next();
                }
                "run" => {}
                _ if word.starts_with('-') => {}
                _ if is_word(word) => return Some(resolve(&self.directory, word)),
                _ => return None,
            }
        }
        None
    }
}

fn is_listed(list: &str, word: Option<&str>) -> bool {
    list.split(' ').any(|listed| Some(listed) == word)
}

fn is_watch_option(word: &str) -> bool {
    ["--watch", "--watch=true", "--hot", "--hmr", "--serve"].contains(&word)
        || word.starts_with("--watch-path")
}

/// All commands that a script of the app leads to.
pub(super) fn commands(project: &Project<'_>, script: &str) -> Vec<Command> {
    let mut walk = Walk { project, commands: Vec::new() };
    walk.script(".", script, 0);
    walk.commands
}

/// Whether a script of the app leads to a development server or a watcher.
pub(super) fn is_for_development(project: &Project<'_>, script: &str) -> bool {
    let commands = commands(project, script);
    commands.iter().any(Command::is_for_development)
        || commands.last().is_some_and(|last| starts_tool(project, last))
}

/// Whether a command runs a helper in `scripts` that starts a development server, as an ejected Create React App does.
fn starts_tool(project: &Project<'_>, command: &Command) -> bool {
    let Some(file) = command.file().filter(|file| file.starts_with("scripts/")) else { return false };
    let code = project.source.text(&file).unwrap_or_default();
    lines(&code).any(|line| line.contains("webpack-dev-server") || line.contains("browser-sync"))
}

/// The directories of the packages that a call in `directory` is for.
pub(super) fn target_directories(project: &Project<'_>, directory: &str, target: &Target) -> Vec<String> {
    let filter = match target {
        Target::Directory(path) => return vec![resolve(directory, path)],
        Target::Member(filter) => filter.trim_end_matches("...").trim_start_matches("./"),
        Target::Members => "*",
    };

    let mut directories = Vec::new();
    for member in &project.members {
        // pnpm also finds a package by its name without the scope.
        let name = member.package.name().unwrap_or_default();
        let short_name = name.rsplit('/').next().unwrap_or(name);
        if [name, short_name, &member.path].iter().any(|it| fits(filter, it)) {
            directories.push(project.path_from_app(&member.path));
        }
    }
    directories
}

/// Replaces the last step of a script by the script that it calls, because package managers do not pass signals on.
///
/// Returns `None` if that step calls `start`, and there is no such script.
pub(super) fn inline_last_call(project: &Project<'_>, script: &str) -> Option<String> {
    let mut script = script.trim().to_owned();
    for _ in 0..CALL_DEPTH_MAX {
        let steps = shell::steps(&script);
        let Some((last, earlier)) = steps.split_last() else { break };
        let Some(before) = script.strip_suffix(last) else { break };

        // Assignments such as `NODE_ENV=production` may stand before the call.
        let words = shell::words(last);
        let program_index =
            words.iter().take_while(|word| word.contains('=') || *word == "cross-env").count();
        let Some(Call { target, action: Action::Run { name, arguments } }) =
            Call::parse(&words[program_index..])
        else {
            break;
        };
        if shell::commands(last).len() > 1 || words[program_index] == "turbo" {
            break;
        }

        let mut directory = ".".to_owned();
        for step in earlier {
            if let [program, path] = &shell::words(step)[..]
                && program == "cd"
            {
                directory = resolve(&directory, path);
            }
        }
        let [target_directory] = &target_directories(project, &directory, &target)[..] else { break };
        let Some(package) = project.package_at(target_directory) else { break };
        let Some(called) = package.script(&name) else {
            if name == "start" {
                return None;
            }
            break;
        };

        let mut inlined = before.to_owned();
        if *target_directory != directory {
            if directory != "." {
                break;
            }
            inlined += &format!("cd {target_directory} && ");
        }
        for assignment in words[..program_index].iter().filter(|word| word.contains('=')) {
            inlined += &format!("export {} && ", shell::quoted(assignment));
        }
        if let Some(hook) = package.script(&format!("pre{name}")) {
            inlined += &format!("{hook} && ");
        }
        inlined += called.trim();
        for argument in &arguments {
            inlined += &format!(" {}", shell::quoted(argument));
        }
        script = inlined;
    }
    Some(script)
}

/// Turns a watcher into the command that it restarts, as in `nodemon app.js` to `node app.js`.
pub(super) fn without_watcher(script: &str) -> Option<String> {
    if shell::commands(script).len() != 1 {
        return None;
    }

    let words = shell::unwrapped(&shell::words(script));
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let plain_words = match words[..] {
        ["nodemon" | "node-dev" | "supervisor", file] if !file.ends_with(".ts") => vec!["node", file],
        ["tsx", "watch", file] => vec!["tsx", file],
        ["node" | "bun" | "tsx", ..] => {
            // A file of variables is for the developer's machine too, and Node.js fails without it.
            words
                .into_iter()
                .filter(|word| !is_watch_option(word) && !word.starts_with("--env-file="))
                .collect()
        }
        _ => return None,
    };

    let (file, options) = plain_words[1..].split_last()?;
    let is_simple =
        is_word(file) && options.iter().all(|word| *word == "run" || word.starts_with("--experimental"));
    if is_simple { Some(plain_words.join(" ")) } else { None }
}

struct Walk<'a> {
    project: &'a Project<'a>,
    commands: Vec<Command>,
}

impl Walk<'_> {
    fn script(&mut self, directory: &str, script: &str, depth: usize) {
        let is_too_far = depth > CALL_DEPTH_MAX || self.commands.len() >= COMMANDS_MAX;
        if is_too_far || (depth > 0 && script.len() > SCRIPT_BYTES_MAX) {
            return;
        }

        let mut directory = directory.to_owned();
        for command in shell::commands(script) {
            if self.commands.len() >= COMMANDS_MAX {
                return;
            }
            if let Some(group) = shell::inside_group(command) {
                self.script(&directory, group, depth + 1);
                continue;
            }

            let mut wrapper = shell::words(command);
            let words = shell::unwrapped(&wrapper);
            wrapper.truncate(wrapper.len() - words.len());
            match &words[..] {
                [] => {}
                [program, path] if program == "cd" => directory = resolve(&directory, path),
                _ => self
                    .command(Command { directory: directory.clone(), words, wrapper, is_call: false }, depth),
            }
        }
    }

    fn command(&mut self, command: Command, depth: usize) {
        let Command { directory, words, .. } = &command;
        if let Some(call) = Call::parse(words) {
            for directory in target_directories(self.project, directory, &call.target) {
                self.call(Command { directory, is_call: true, ..command.clone() }, &call.action, depth);
            }
            return;
        }

        let program = command.program();
        let is_runner =
            SCRIPT_RUNNERS.contains(&program) || (program == "node" && words.contains(&"--run".into()));
        let is_call = is_runner || ["concurrently", "conc", "sh", "bash"].contains(&program);
        self.commands.push(Command { is_call, ..command.clone() });
        if !is_call {
            return;
        }

        let Some(package) = self.project.package_at(directory) else { return };
        for argument in words[1..].iter().filter(|word| !word.starts_with('-')).take(ARGUMENTS_MAX) {
            if self.commands.len() >= COMMANDS_MAX {
                return;
            }

            // `concurrently` takes `npm:dev` for `npm run dev`.
            let short_call =
                argument.split_once(':').filter(|(manager, _)| shell::Manager::named(manager).is_some());
            let pattern = match short_call {
                Some((_, pattern)) => pattern,
                None if is_runner => argument,
                None => {
                    self.script(directory, argument, depth + 1);
                    continue;
                }
            };
            for name in package
                .script_names()
                .take(COMMANDS_MAX)
                .filter(|name| fits(pattern, name))
                .take(ARGUMENTS_MAX)
            {
                self.named_script(directory, &package, name, &[], depth);
            }
        }
    }

    fn call(&mut self, mut command: Command, action: &Action, depth: usize) {
        let directory = &command.directory.clone();
        let (Action::Run { name, arguments }, Some(package)) = (action, self.project.package_at(directory))
        else {
            self.commands.push(command);
            return;
        };

        // Bun runs the file of that name if there is no such script.
        let has_script = package.script(name).is_some();
        let runs_program = !has_script && ["pnpm", "yarn"].contains(&command.program());
        command.is_call = has_script || command.program() != "bun";
        self.commands.push(command);

        if has_script {
            self.named_script(directory, &package, name, arguments, depth);
        } else if runs_program {
            self.script(directory, &with_arguments(name, arguments), depth + 1);
        }
    }

    fn named_script(
        &mut self,
        directory: &str,
        package: &Package,
        name: &str,
        arguments: &[String],
        depth: usize,
    ) {
        self.script(directory, package.script(&format!("pre{name}")).unwrap_or_default(), depth + 1);
        self.script(
            directory,
            &with_arguments(package.script(name).unwrap_or_default(), arguments),
            depth + 1,
        );
        self.script(directory, package.script(&format!("post{name}")).unwrap_or_default(), depth + 1);
    }
}

fn with_arguments(script: &str, arguments: &[String]) -> String {
    let mut script = script.to_owned();
    for argument in arguments {
        script += &format!(" {}", shell::quoted(argument));
    }
    script
}
