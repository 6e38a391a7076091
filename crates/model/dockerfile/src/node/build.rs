//! The script that runs once the source is copied: the project's own install scripts, and its build.
//!
//! Steps that install dependencies are taken out of it, because they belong to an earlier layer. Migrations are taken
//! out too, because a build reaches no database.

use super::{
    database::Database,
    package::Package,
    project::Project,
    scripts::{self, CALL_DEPTH_MAX},
    shell::{self, Action, Call, Manager, Target},
};
use crate::{
    error::GenerateError,
    folder::resolve,
    source::{SCRIPT_BYTES_MAX, lines},
    syntax::is_word,
};

/// The scripts that a package manager runs during an installation, in their order.
pub(super) const INSTALL_SCRIPTS: [&str; 4] = ["preinstall", "install", "postinstall", "prepare"];
/// Texts of the steps of install scripts that only serve a developer's checkout, or that the build repeats.
const CHECKOUT_STEPS: [&str; 10] = [
    "husky",
    "lefthook",
    "git-hooks",
    "githooks",
    "git config",
    "pre-commit",
    "only-allow",
    "is-ci",
    " lint",
    "svelte-kit sync",
];
/// The beginnings of the commands that change the schema of a database.
const MIGRATIONS: [&str; 9] = [
    "node-pg-migrate up",
    "prisma migrate deploy",
    "prisma db push",
    "drizzle-kit migrate",
    "drizzle-kit push",
    "knex migrate:latest",
    "sequelize db:migrate",
    "sequelize-cli db:migrate",
    "payload migrate",
];
/// The steps that are read in all scripts of one build.
const STEPS_MAX: usize = 1024;

/// What runs after the source is copied.
#[derive(Default)]
pub(super) struct Build {
    /// The scripts, each of which can stand between two `&&`.
    steps: Vec<String>,
    /// Whether a step may change `node_modules`, as `prisma generate` and `patch-package` do.
    pub changes_dependencies: bool,
    /// The migrations that were taken out.
    pub migrations: Vec<String>,
}

impl Build {
    /// Plans the build. `app_script` builds the app, and `installed` are the directories of all installed packages,
    /// each after those that it needs.
    pub fn plan(
        project: &Project<'_>,
        manager: Manager,
        installed: &[String],
        app_script: Option<&str>,
        database: &Database,
    ) -> Self {
        let mut planner = Planner {
            project,
            build: Self::default(),
            moves_migrations: !database.is_in_image,
            has_database: database.has_server() || database.is_sqlite,
            phase: Phase::Install,
            steps_left: STEPS_MAX,
        };
        let build_call = format!("{} run build", manager.program());

        for directory in installed {
            if let Some(package) = project.package_at(directory) {
                planner.add_install_scripts(directory, &package);
            }
        }
        planner.phase = Phase::Build;

        // The installation has not seen the schema, so it has generated no client.
        let own_scripts =
            format!("{} && {}", planner.build.steps.join(" && "), app_script.unwrap_or_default());
        let own_commands = scripts::commands(project, &own_scripts);
        if let Some(directory) = &database.prisma_directory {
            planner.build.changes_dependencies = true;
            if !own_commands.iter().any(|it| it.words.join(" ").starts_with("prisma generate")) {
                planner.build.steps.push(in_directory(directory, "prisma generate"));
            }
        }

        // The `build` script of a root may build the members itself.
        let builds_members = project.is_root() && own_commands.iter().any(|it| it.directory != ".");
        for member in project.needed_members() {
            if !builds_members && member.package.script("build").is_some() {
                planner.add(&project.path_from_app(&member.path), &build_call);
            }
        }

        planner.add(".", app_script.unwrap_or_default());
        planner.build
    }

    /// The whole script, if there is anything to run.
    pub fn script(&self) -> Option<String> {
        if self.steps.is_empty() { None } else { Some(self.steps.join(" && ")) }
    }
}

/// Replaces each step that runs a plain shell script, such as `./build.sh`, by the lines of that script. So an
/// installation in it is found too. A script with more than a list of commands is left to Bash.
pub(super) fn with_shell_scripts(project: &Project<'_>, command: &str) -> Result<String, GenerateError> {
    let mut steps = Vec::new();
    for step in shell::steps(command) {
        let file = resolve(".", step.trim_start_matches("bash ").trim_start_matches("sh "));
        if !file.ends_with(".sh") || project.path_from_root(&file).is_none() || !project.source.has(&file) {
            steps.push(step.to_owned());
            continue;
        }

        let text = project.source.text(&file)?;
        let commands: Vec<&str> = lines(&text).filter(|line| !line.starts_with("set -")).collect();
        let is_plain = commands.iter().all(|line| {
            !line.contains(['$', '[', '{', '#', ';', '<', '\\', '`', '(', '|'])
                && !line.starts_with("source ")
        });
        if is_plain && !commands.is_empty() && commands.concat().len() <= SCRIPT_BYTES_MAX {
            steps.push(in_directory(".", &commands.join(" && ")));
        } else {
            steps.push(format!("bash {file}"));
        }
    }
    Ok(steps.join(" && "))
}

/// Whether a command changes the schema of a database.
pub(super) fn is_migration(words: &[String]) -> bool {
    let command = words.join(" ") + " ";
    let is_typeorm = command.contains("typeorm") && command.contains(" migration:run ");
    is_typeorm
        || runs_migration_file(words)
        || MIGRATIONS.iter().any(|start| command.starts_with(&format!("{start} ")))
}

/// Whether a command runs a file such as `db/migrate.ts`.
fn runs_migration_file(words: &[String]) -> bool {
    let [program, .., path] = words else { return false };
    let name = path.rsplit('/').next().unwrap_or(path);
    ["node", "tsx", "ts-node", "bun"].contains(&program.as_str()) && name.split('.').next() == Some("migrate")
}

/// A script that runs in another directory, and can stand between two `&&`.
pub(super) fn in_directory(directory: &str, script: &str) -> String {
    let script = if script.contains(['#', ';', '\n']) {
        format!("sh -ec {}", shell::literal(script))
    } else {
        script.to_owned()
    };

    let needs_group =
        script.contains("||") || shell::steps(&script).iter().any(|step| step.starts_with("cd "));
    match directory {
        "." if needs_group => format!("( {script} )"),
        "." => script,
        _ => format!("(cd {} && {script})", shell::quoted(directory)),
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Install,
    Build,
}

struct Planner<'a> {
    project: &'a Project<'a>,
    build: Build,
    moves_migrations: bool,
    /// Without a database, a file called `migrate` does something else.
    has_database: bool,
    phase: Phase,
    steps_left: usize,
}

/// What remains of a script.
enum Remainder {
    Unchanged,
    /// These steps, which may be none.
    Steps(Vec<String>),
}

impl Planner<'_> {
    fn add_install_scripts(&mut self, directory: &str, package: &Package) {
        for name in INSTALL_SCRIPTS {
            let Some(script) = package.script(name) else { continue };
            let is_for_checkout = name == "prepare" && is_checkout_step(script);
            let repeats_build = directory == "." && calls_build(script) && package.script("build").is_some();
            if is_for_checkout || repeats_build {
                continue;
            }

            let steps_before = self.build.steps.len();
            self.add(directory, script);
            self.build.changes_dependencies |= self.build.steps.len() > steps_before;
        }
    }

    fn add(&mut self, directory: &str, script: &str) {
        let script = match self.clean(directory, script, 0) {
            Remainder::Unchanged => shell::steps(script).join(" && "),
            Remainder::Steps(steps) => steps.join(" && "),
        };
        if !script.is_empty() {
            self.build.steps.push(in_directory(directory, &script));
        }
    }

    fn clean(&mut self, directory: &str, script: &str, depth: usize) -> Remainder {
        if depth > 0 && script.len() > SCRIPT_BYTES_MAX {
            return Remainder::Unchanged;
        }

        let mut directory = directory.to_owned();
        let mut kept = Vec::new();
        let mut is_changed = false;
        for step in shell::steps(script) {
            if let Some(path) = step.strip_prefix("cd ") {
                directory = resolve(&directory, path.trim());
            }
            match self.clean_step(&directory, step, depth) {
                Remainder::Unchanged => kept.push(step.to_owned()),
                Remainder::Steps(steps) => {
                    kept.extend(steps);
                    is_changed = true;
                }
            }
        }

        if !is_changed {
            return Remainder::Unchanged;
        }
        if kept.iter().all(|step| step.starts_with("cd ")) {
            kept.clear();
        }
        Remainder::Steps(kept)
    }

    fn clean_step(&mut self, directory: &str, step: &str, depth: usize) -> Remainder {
        if depth > CALL_DEPTH_MAX || self.steps_left == 0 {
            return Remainder::Unchanged;
        }
        self.steps_left -= 1;

        if self.phase == Phase::Install && is_checkout_step(step) {
            return Remainder::Steps(Vec::new());
        }
        if let Some(group) = shell::inside_group(step) {
            return grouped(".", self.clean(directory, group, depth + 1));
        }
        if shell::commands(step).len() != 1 {
            return Remainder::Unchanged;
        }

        let all_words = shell::words(step);
        let words = shell::unwrapped(&all_words);
        let call = Call::parse(&words);
        if sets_up_manager(&words) || matches!(call, Some(Call { action: Action::Install(_), .. })) {
            return Remainder::Steps(Vec::new());
        }

        if let Some(script) = sequence_as_calls(&words) {
            return self.clean(directory, &script, depth + 1);
        }

        // The members that the app needs are built later, and the others may not be installed.
        if let Some(Call { target: Target::Member(_) | Target::Members, action: Action::Run { name, .. } }) =
            &call
            && name == "build"
            && self.phase == Phase::Install
            && !self.project.is_root()
        {
            return Remainder::Steps(Vec::new());
        }

        // pnpm and Yarn run a program by its name, as in `pnpm prisma migrate deploy`.
        let program_words = if call.is_some() { &words[1..] } else { &words[..] };
        let is_for_database = self.has_database || !runs_migration_file(program_words);
        if self.moves_migrations && is_for_database && is_migration(program_words) {
            self.build.migrations.push(in_directory(directory, &program_words.join(" ")));
            return Remainder::Steps(Vec::new());
        }

        let Some(Call { target: Target::Directory(path), action: Action::Run { name, arguments } }) = call
        else {
            return Remainder::Unchanged;
        };
        let called_directory = resolve(directory, &path);
        let Some(package) = self.project.package_at(&called_directory) else { return Remainder::Unchanged };
        if !arguments.is_empty() {
            return Remainder::Unchanged;
        }

        // A called script is written out only if something is taken out of it. Assignments before the call stay.
        let mut called = Vec::new();
        for assignment in all_words.iter().take_while(|word| **word != words[0]).filter(|it| it.contains('='))
        {
            called.push(format!("export {}", shell::quoted(assignment)));
        }
        for script_name in [format!("pre{name}"), name.clone(), format!("post{name}")] {
            called.extend(package.script(&script_name).map(str::to_owned));
        }
        grouped(&path, self.clean(&called_directory, &called.join(" && "), depth + 1))
    }
}

fn grouped(directory: &str, remainder: Remainder) -> Remainder {
    match remainder {
        Remainder::Steps(steps) if !steps.is_empty() => {
            Remainder::Steps(vec![in_directory(directory, &steps.join(" && "))])
        }
        other => other,
    }
}

/// The script that does what a command such as `run-s db:migrate compile` does.
fn sequence_as_calls(words: &[String]) -> Option<String> {
    let (program, names) = words.split_first()?;
    let is_runner = ["run-s", "npm-run-all", "npm-run-all2"].contains(&program.as_str());
    if !is_runner || !names.iter().all(|name| is_word(&name.replace(':', ""))) {
        return None;
    }
    let calls: Vec<String> = names.iter().map(|name| format!("npm run {name}")).collect();
    Some(calls.join(" && "))
}

fn calls_build(script: &str) -> bool {
    let Some((program, rest)) = script.trim().split_once(' ') else { return false };
    Manager::named(program).is_some() && rest.trim_start_matches("run ") == "build"
}

fn is_checkout_step(step: &str) -> bool {
    CHECKOUT_STEPS.iter().any(|text| step.contains(text))
}

/// Whether a command provides a package manager. The image has it already, and the build may not write there.
fn sets_up_manager(words: &[String]) -> bool {
    let is_global = words.iter().any(|word| word == "-g" || word == "--global");
    let last_name = words.last().and_then(|word| word.split('@').next()).unwrap_or_default();
    let is_corepack =
        matches!(words, [program, action, ..] if program == "corepack" && Manager::named(action).is_none());
    is_corepack || (is_global && (Manager::named(last_name).is_some() || last_name == "corepack"))
}
