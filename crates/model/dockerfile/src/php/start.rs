//! How the app starts, and which of its folders is public.

use super::{apache, composer::local_path, frameworks::Framework};
use crate::{
    error::GenerateError,
    settings::{Answer, Choice, Question, SettingKey},
    source::Source,
};

/// The usual names of a document root.
const ROOTS: [&str; 7] = ["public", "web", "webroot", "www", "public_html", "htdocs", "html"];

/// A command that Apache takes the place of.
struct Server {
    /// The name of its program, followed by the arguments that it always has.
    words: &'static str,
    root: RootArgument,
    is_for_development: bool,
}

/// The way in which a command names its document root.
enum RootArgument {
    None,
    Last,
    After(&'static str),
}

const SERVERS: &[Server] = &[
    Server { words: "heroku-php-apache2", root: RootArgument::Last, is_for_development: false },
    Server { words: "heroku-php-nginx", root: RootArgument::Last, is_for_development: false },
    Server { words: "apache2-foreground", root: RootArgument::None, is_for_development: false },
    Server { words: apache::COMMAND, root: RootArgument::None, is_for_development: false },
    Server { words: "php -S", root: RootArgument::After("-t"), is_for_development: true },
    Server { words: "php artisan serve", root: RootArgument::None, is_for_development: true },
    Server { words: "php spark serve", root: RootArgument::None, is_for_development: true },
    Server { words: "php bin/console server:run", root: RootArgument::None, is_for_development: true },
    Server { words: "symfony serve", root: RootArgument::None, is_for_development: true },
    Server { words: "symfony server:start", root: RootArgument::None, is_for_development: true },
    Server { words: "cake server", root: RootArgument::None, is_for_development: true },
];

/// The options of Heroku's scripts that name a file of configuration.
const CONFIG_OPTIONS: [&str; 5] = ["-C", "-c", "-F", "-f", "-i"];

pub(super) enum Served {
    /// Apache serves this folder, and runs its scripts.
    DocumentRoot(String),
    /// The build writes static files into this folder.
    Site(String),
    /// The app has a command of its own, and no folder that Apache could serve.
    Nothing,
}

pub(super) struct Launch {
    pub script: String,
    pub served: Served,
    /// The file that shows the document root.
    pub evidence: Option<String>,
}

/// What a declared command says, if its last step is a known server.
struct ServerCommand<'a> {
    /// The steps before the server, with the `&&` or `;` that follows them.
    earlier_steps: &'a str,
    server: &'static Server,
    words: Vec<&'a str>,
}

impl Launch {
    pub fn choose(
        source: &Source<'_>,
        framework: Option<&Framework>,
        notes: &mut Vec<String>,
    ) -> Result<Self, GenerateError> {
        let declared = source.settings.start_command.as_deref().or(source.procfile_command.as_deref());
        let command = declared.and_then(ServerCommand::parse);

        let mut named_root = command.as_ref().and_then(ServerCommand::root);
        named_root = source.settings.output_dir.as_deref().or(named_root);
        let root = match named_root {
            Some(path) => Ok(checked_root(path)?),
            None => find_root(source, framework),
        };

        if let Ok(folder) = root
            && source.settings.output_dir.is_some()
            && is_built_site(source, folder)
        {
            return Ok(Self { script: String::new(), served: Served::Site(folder.into()), evidence: None });
        }

        // A script of the user's own may still end by starting Apache.
        if let (Some(script), None) = (declared, &command) {
            let served = root.map_or(Served::Nothing, |folder| Served::DocumentRoot(folder.into()));
            return Ok(Self { script: script.to_owned(), served, evidence: None });
        }

        let root = root.map_err(GenerateError::Undecided)?;
        if root != "." && !source.has(root) && source.settings.build_command.is_none() {
            return Err(GenerateError::InvalidDocumentRoot { path: root.to_owned() });
        }
        if root == "." {
            notes.push(
                "the files in this folder become public, except dotfiles, packages, logs and databases"
                    .into(),
            );
        }

        let mut script = String::new();
        if let Some(command) = &command {
            notes.extend(command.note());
            script += command.earlier_steps;
        }
        if let Some(step) = framework.and_then(|framework| framework.before_start) {
            script += &format!("{step} && ");
        }
        script += apache::COMMAND;

        let is_from_procfile = command.is_some() && source.settings.start_command.is_none();
        let file = if is_from_procfile { "Procfile".to_owned() } else { index_path(root) };
        let evidence = if source.has(&file) { Some(file) } else { None };
        Ok(Self { script, served: Served::DocumentRoot(root.into()), evidence })
    }
}

impl<'a> ServerCommand<'a> {
    fn parse(script: &'a str) -> Option<Self> {
        let after_and = script.rfind("&&").map_or(0, |index| index + "&&".len());
        let after_semicolon = script.rfind(';').map_or(0, |index| index + 1);
        let last_step = script[after_and.max(after_semicolon)..].trim_start();
        let earlier_steps = &script[..script.len() - last_step.len()];

        let words: Vec<&str> =
            last_step.split_whitespace().map(|word| word.trim_matches(['"', '\''])).collect();
        let server = SERVERS.iter().find(|server| server.is_run_by(&words))?;
        Some(Self { earlier_steps, server, words })
    }

    fn root(&self) -> Option<&'a str> {
        match self.server.root {
            RootArgument::None => None,
            RootArgument::After(option) => {
                self.words.iter().copied().skip_while(|word| *word != option).nth(1)
            }
            RootArgument::Last => {
                let [.., previous, last] = self.words[..] else { return None };
                let is_option_value = previous.starts_with('-') && previous != "-v";
                let is_program = last.ends_with(self.server.words);
                if is_option_value || is_program || last.starts_with('-') { None } else { Some(last) }
            }
        }
    }

    fn note(&self) -> Option<String> {
        let name = self.server.words;
        if self.server.is_for_development {
            let mut note = format!("`{name}` is a server for development, so Apache runs instead");
            if let Some(router) = self.words.last()
                && router.ends_with(".php")
                && !router.ends_with("index.php")
            {
                note += &format!("; paths without a file go to index.php, and not to {router}");
            }
            return Some(note);
        }
        if self.words.iter().any(|word| CONFIG_OPTIONS.contains(word)) {
            return Some(format!(
                "the files of configuration for {name} are not used; put their rules into .htaccess and .user.ini"
            ));
        }
        None
    }
}

impl Server {
    /// The program may have a path, as in `vendor/bin/`, and other words may stand between those of the server.
    fn is_run_by(&self, words: &[&str]) -> bool {
        let mut rest = words.iter();
        self.words
            .split(' ')
            .all(|wanted| rest.any(|word| *word == wanted || word.ends_with(&format!("/{wanted}"))))
    }
}

fn checked_root(path: &str) -> Result<&str, GenerateError> {
    let relative = path.strip_prefix("/app/").unwrap_or(path);
    local_path(relative).ok_or_else(|| GenerateError::InvalidDocumentRoot { path: path.to_owned() })
}

fn find_root(source: &Source<'_>, framework: Option<&Framework>) -> Result<&'static str, Question> {
    if let Some(root) = framework.and_then(|framework| framework.document_root)
        && source.has(&index_path(root))
    {
        return Ok(root);
    }

    let mut roots: Vec<&str> = ROOTS.into_iter().chain(["."]).collect();
    roots.retain(|root| source.has(&index_path(root)));
    match roots[..] {
        [only] => return Ok(only),
        [] if source.has("index.html") && has_scripts(source, ".") => return Ok("."),
        _ => {}
    }

    let key = SettingKey::OutputDir;
    let mut choices = Vec::new();
    for root in &roots {
        let effect = format!("serve the folder of {}", index_path(root));
        choices.push(Choice { effect, answer: Answer::Setting { key, value: (*root).to_owned() } });
    }
    if !choices.is_empty() {
        return Err(Question {
            reason: "several folders have an index.php, and only one can be public".into(),
            choices,
        });
    }

    let own_command = Answer::OwnSetting { key: SettingKey::StartCommand, example: "php server.php".into() };
    let choices = vec![
        Choice {
            effect: "serve another folder".into(),
            answer: Answer::OwnSetting { key, example: "site".into() },
        },
        Choice { effect: "run a program".into(), answer: own_command },
    ];
    Err(Question {
        reason: "found no index.php in the project's folder or in a folder such as public".into(),
        choices,
    })
}

fn index_path(root: &str) -> String {
    if root == "." { "index.php".to_owned() } else { format!("{root}/index.php") }
}

/// Only the output of a build is a static site. A folder of the source may have scripts, which nginx would publish.
fn is_built_site(source: &Source<'_>, folder: &str) -> bool {
    let is_built = source.settings.build_command.is_some() || !source.has(folder);
    is_built && folder != "." && !has_scripts(source, folder)
}

fn has_scripts(source: &Source<'_>, folder: &str) -> bool {
    !source.children(folder, ".php").is_empty()
}
