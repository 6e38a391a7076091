//! Writes the stages of the Dockerfile for a planned project.

use super::{
    dependencies::Dependencies,
    frameworks::{Framework, Site},
    launch::Launch,
    output::{self, BUILD_BEGAN, SERVER_NAME, SITE},
    project::Project,
    sqlite::Kept,
};
use crate::{
    folder::resolve,
    nginx, sqlite,
    syntax::{
        ARGS_COMMENT, PORT, is_word, run_build, start_instructions, system_packages, with_exec, write_file,
    },
    versions::NODE,
};

const SYSTEM_PACKAGES: [(&str, &str); 2] = [("prisma", "openssl"), ("node-gyp node-pty", "g++ make python3")];
/// The programs that other platforms provide and the image lacks, each with its package.
const TOOL_PACKAGES: [(&str, &str); 6] = [
    ("curl", "ca-certificates curl"),
    ("git", "ca-certificates git"),
    ("jq", "jq"),
    ("make", "make"),
    ("rsync", "rsync"),
    ("unzip", "unzip"),
];
const INSTALL_NGINX: &str = "\
# The build decides between a server and a static site, so the image has nginx too.
RUN apt-get update && apt-get install -y --no-install-recommends nginx && rm -rf /var/lib/apt/lists/*";

/// All that was decided about a project.
pub(super) struct Plan<'a> {
    pub project: &'a Project<'a>,
    pub framework: Option<&'static Framework>,
    pub dependencies: &'a Dependencies<'a>,
    pub launch: &'a Launch,
    /// The script that runs after the source is copied.
    pub build_script: Option<&'a str>,
    /// The checked value of the setting.
    pub output_dir: Option<&'a str>,
    pub port: u16,
    /// The directories, relative to the root, whose `node_modules/.bin` is in `PATH`.
    pub program_directories: Vec<String>,
    /// The programs that the build and the app run.
    pub programs: Vec<String>,
    pub keeps_development_dependencies: bool,
    /// The absolute paths of the directories that volumes are mounted at.
    pub volume_paths: Vec<&'a str>,
    pub sqlite: &'a Kept,
    /// The `LABEL` instruction.
    pub labels: String,
}

impl Plan<'_> {
    /// The text of all stages.
    pub fn stages(&self) -> String {
        let base = self.base();
        let install_all = self.dependencies.install_all();
        let enter =
            if self.project.is_root() { String::new() } else { format!("WORKDIR {}\n", self.directory()) };

        if let Launch::Site(site) = self.launch {
            let build = self.build(&[]);
            return format!(
                "{base}{install_all}{enter}{}{build}\n{}",
                self.build_path(),
                self.site_stage(site)
            );
        }

        // If the development dependencies stay in the image, or if there is nothing to build, one stage is enough.
        let run = self.run_instructions();
        if self.keeps_development_dependencies {
            let comment = "# The image keeps devDependencies, because the project may use them.";
            return format!("{base}{comment}\n{install_all}{enter}{run}{}", self.build(&[]));
        }
        let install_production = self.dependencies.install_production();
        if self.build_script.is_none() {
            return format!("{base}{install_production}{run}{}", self.build(&[]));
        }

        // Build in a separate stage that has all dependencies, and copy only its result into the final image.
        let mut leftovers = vec!["node_modules".to_owned(), ".next/cache".to_owned()];
        leftovers.extend(self.dependencies.subprojects.iter().map(|it| format!("{}/node_modules", it.path)));
        format!(
            "{base}\nFROM base AS build\n{install_all}{}{}\n# The final image has no devDependencies.\n\
             FROM base\n{install_production}{run}COPY --from=build --chown=node:node /app ./\n",
            self.build_path(),
            self.build(&leftovers),
        )
    }

    /// The absolute path of the app in the image.
    fn directory(&self) -> String {
        resolve("/app", &self.project.path)
    }

    /// The instructions up to the installation of the dependencies.
    fn base(&self) -> String {
        let mut text = format!("FROM {} AS base\n", NODE.image(&self.dependencies.version.number));
        text += &system_packages(&SYSTEM_PACKAGES, |name| self.project.uses_any(name));
        text += &system_packages(&TOOL_PACKAGES, |name| self.programs.iter().any(|program| program == name));
        if let Launch::Either(_, site) = self.launch {
            text += &format!("{INSTALL_NGINX} \\\n    && ln -s {SITE} /srv/site\n");
            text += &self.nginx_site(site).config_instruction(self.port);
        }
        text += &self.dependencies.setup();
        text = NODE.fit_installations(&self.dependencies.version.number, &text);

        // One instruction does both, because Buildah takes time for each one even if it is in the cache.
        let mut make_directory = "RUN install -d -o node -g node /app".to_owned();
        if self.sqlite.uses_directory() {
            make_directory += &format!(" {}", sqlite::DIRECTORY);
        }
        match self.output_script() {
            Some(script) => {
                text += "# After the build, this script finds what it has written.\n";
                text +=
                    &write_file(output::SCRIPT, &script).replacen("RUN", &format!("{make_directory} &&"), 1);
            }
            None => text += &format!("{make_directory}\n"),
        }
        text + "USER node\nWORKDIR /app\n" + &self.dependencies.copy_inputs()
    }

    fn output_script(&self) -> Option<String> {
        self.build_script?;
        output::script(self.launch, self.output_dir)
    }

    /// The instructions that copy the source and build it. They remove the `leftovers` afterwards.
    fn build(&self, leftovers: &[String]) -> String {
        let destination = if self.project.is_root() { "." } else { "/app" };
        let copy = format!("COPY --chown=node:node . {destination}\n");
        let Some(script) = self.build_script else { return copy };

        let mut steps = vec![script.to_owned()];
        if let Some(framework) = self.framework
            && !framework.after_build.is_empty()
        {
            steps.push(framework.after_build.to_owned());
        }
        if let Some(output_script) = self.output_script() {
            if output_script.contains(BUILD_BEGAN) {
                steps.insert(0, format!("touch {BUILD_BEGAN}"));
            }
            steps.push(format!("sh {}", output::SCRIPT));
        }
        let volume_paths: Vec<&str> =
            self.volume_paths.iter().copied().filter(|it| it.starts_with("/app/")).collect();
        if !volume_paths.is_empty() {
            steps.push(format!("mkdir -p {}", volume_paths.join(" ")));
        }
        if !leftovers.is_empty() {
            steps.push(format!("rm -rf {}", leftovers.join(" ")));
        }

        // An argument is a default that the user can replace, and does not stay in the image.
        let env = match self.framework {
            Some(framework) if !framework.build_env.is_empty() => {
                format!("ARG {}\n", framework.build_env)
            }
            _ => String::new(),
        };
        let before_source = self.framework.map_or("", |framework| framework.before_source);
        let mount =
            format!("--mount=type=secret,id=env,target={}/.env.production.local,uid=1000", self.directory());
        format!(
            "{env}{before_source}{ARGS_COMMENT}{copy}\
             # The optional build secret `env` holds the variables that must stay out of the image.\n{}\n",
            run_build(self.project.source.settings, &[&mount], &steps.join(" && ")),
        )
    }

    /// The instruction that lets the build find the programs of the dependencies. A package manager needs none.
    fn build_path(&self) -> String {
        let words: Vec<&str> = self.build_script.unwrap_or_default().split(' ').collect();
        let is_one_call = matches!(words[..], [program, "run", _] if program == self.dependencies.installer.manager.program());
        if is_one_call { String::new() } else { format!("ENV {}\n", self.path_variable()) }
    }

    fn path_variable(&self) -> String {
        let mut text = "PATH=".to_owned();
        for directory in &self.program_directories {
            text += &format!("{}/node_modules/.bin:", resolve("/app", directory));
        }
        text + "$PATH"
    }

    /// The instructions that say how the server starts.
    fn run_instructions(&self) -> String {
        let mut script = self.launch.server().map(|server| server.script.clone()).unwrap_or_default();
        if self.launch.server().is_some_and(|server| server.takes_file) {
            script += &format!(" $(cat {SERVER_NAME})");
        }
        if let Launch::Either(..) = self.launch {
            script = format!(
                "if [ -d {SITE} ]; then exec nginx -e stderr -g 'daemon off;'; fi; {}",
                with_exec(&script)
            );
        }

        let port = self.port;
        let framework_env = self.framework.map_or("", |framework| framework.server_env);
        let env = format!(
            "ENV NODE_ENV=production HOST=0.0.0.0 PORT={port} {} {framework_env}",
            self.path_variable()
        );
        let start =
            start_instructions(&script).replacen(&format!("EXPOSE {PORT}"), &format!("EXPOSE {port}"), 1);
        format!("{}{}{}\n{start}", touch_env_files(&script), self.labels, env.trim_end())
    }

    fn site_stage(&self, site: &Site) -> String {
        self.nginx_site(site).labelled_stage("--from=base ", &self.labels)
    }

    fn nginx_site(&self, site: &Site) -> nginx::Site {
        let directory = self.output_dir.map_or(SITE.to_owned(), |folder| resolve(&self.directory(), folder));

        // A framework copies `public/assets` into `/assets/` too, and those files have no hash in their names.
        let hashed_prefix = site.hashed_prefix.filter(|prefix| {
            let folder = prefix.trim_end_matches('/');
            !self.project.source.has(&format!("public{folder}"))
                && !self.project.source.has(&format!("static{folder}"))
        });
        nginx::Site { directory, hashed_prefix, fallback: site.fallback }
    }
}

/// The instruction that makes the files of variables that a script names. They stay out of the image, and Node.js and
/// env-cmd stop if one is missing.
fn touch_env_files(script: &str) -> String {
    let mut names = Vec::new();
    for word in script.split([' ', '=']).map(|word| word.trim_start_matches("./")) {
        if word.starts_with(".env") && is_word(word) && !word.contains('/') {
            names.push(word);
        }
    }
    if names.is_empty() && script.contains("env-cmd") {
        names.push(".env");
    }

    if names.is_empty() { String::new() } else { format!("RUN touch {}\n", names.join(" ")) }
}
