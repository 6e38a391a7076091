//! Makes a start command fit for production: no development server, no watcher, and an address that the edge reaches.

use super::{
    build::script_path,
    code::{Code, is_loopback},
    frameworks::app_in_file,
};
use crate::{
    error::GenerateError,
    settings::{Answer, Choice, Question, SettingKey},
    source::{Source, lines},
    syntax::{PORT, is_word},
};

/// The words that start the development server of a framework.
const DEVELOPMENT_SERVERS: [&str; 7] = [
    "runserver",
    "runserver_plus",
    "flask run",
    "quart run",
    "fastapi dev",
    "mkdocs serve",
    "litestar run --debug",
];
/// Ports below this one need root.
const FIRST_UNPRIVILEGED_PORT: u16 = 1024;

/// A program that serves apps.
struct Server {
    program: &'static str,
    /// The package that has the program.
    package: &'static str,
    /// The options that name a host, a port or both.
    address_options: &'static [&'static str],
    /// The options that make it listen on all addresses and on `PORT`.
    address: &'static str,
}

const SERVERS: [Server; 7] = [
    Server {
        program: "gunicorn",
        package: "gunicorn",
        address_options: &["-b", "--bind"],
        address: "--bind 0.0.0.0:$PORT",
    },
    Server {
        program: "uvicorn",
        package: "uvicorn",
        address_options: &["--host", "--port"],
        address: "--host 0.0.0.0 --port $PORT",
    },
    Server {
        program: "hypercorn",
        package: "hypercorn",
        address_options: &["-b", "--bind"],
        address: "--bind 0.0.0.0:$PORT",
    },
    Server {
        program: "daphne",
        package: "daphne",
        address_options: &["-b", "--bind", "-p", "--port"],
        address: "--bind 0.0.0.0 --port $PORT",
    },
    Server {
        program: "waitress-serve",
        package: "waitress",
        address_options: &["--listen", "--host", "--port"],
        address: "--port=$PORT",
    },
    Server {
        program: "fastapi",
        package: "fastapi-cli",
        address_options: &["--host", "--port"],
        address: "--port $PORT",
    },
    Server {
        program: "streamlit",
        package: "streamlit",
        address_options: &["--server.address", "--server.port"],
        address: "--server.address 0.0.0.0 --server.port $PORT",
    },
];

/// A script that starts the app, split before its last command.
pub(super) struct StartCommand {
    /// The commands that prepare the start, with the operator that follows them.
    pub preparation: String,
    /// The command that keeps running.
    pub server: String,
    /// The port on which the app will listen.
    pub port: u16,
    /// Whether the script must stay exactly as it was parsed.
    pub is_verbatim: bool,
}

impl StartCommand {
    pub fn parse(script: &str) -> Self {
        // A separator inside quotes separates nothing.
        let unquoted = script.split(['"', '\'']).next().unwrap_or(script);
        let after_and = unquoted.rfind("&&").map(|index| index + 2);
        let after_semicolon = unquoted.rfind([';', '\n']).map(|index| index + 1);
        let server = script[after_and.max(after_semicolon).unwrap_or(0)..].trim_start();

        let preparation = script[..script.len() - server.len()].to_owned();
        Self { preparation, server: server.to_owned(), port: PORT, is_verbatim: false }
    }

    pub fn script(&self) -> String {
        // A script that ends with `; server` would keep its shell, which passes on no signals.
        let ends_in_and = self.preparation.is_empty() || self.preparation.trim_end().ends_with("&&");
        let program = self.server.split(' ').next().unwrap_or_default();
        let is_known = SERVERS.iter().any(|server| server.program == program);
        let exec =
            if is_known && !ends_in_and && !self.is_complex() && !self.is_verbatim { "exec " } else { "" };
        format!("{}{exec}{}", self.preparation, self.server)
    }

    /// The packages that have the programs which the command runs.
    pub fn packages(&self) -> Vec<&'static str> {
        let mut packages: Vec<&str> = self.known_server().map(|server| server.package).into_iter().collect();
        if self.server.contains("uvicorn.workers.") {
            packages.push("uvicorn");
        }
        packages
    }

    /// Replaces a development server by `production`, which is the command for the app that was recognised.
    pub fn replace_development_server(
        &mut self,
        source: &Source<'_>,
        production: Option<&str>,
        notes: &mut Vec<String>,
    ) -> Result<(), GenerateError> {
        let is_development = is_development_command(&self.server);
        if (is_development && self.server.contains(" & ")) || self.is_development_script(source)? {
            let reason = format!("`{}` starts a development server among other commands", self.server);
            return Err(self.question(reason, production));
        }

        let replacement = if is_development {
            production.map(str::to_owned)
        } else if let Some(path) = self.python_script()
            && let Some(app) = app_in_file(source, path)
            && !app.command.starts_with("python ")
            && let Some(run) = development_run(&app.code)
        {
            // The production server imports the module, and so skips what the script does before it serves.
            if has_other_main_steps(&app.code) {
                if source.settings.start_command.is_some() && !run.contains("=True") {
                    notes.push(format!("{path} starts a development server; prefer `{}`", app.command));
                    return Ok(());
                }
                let reason = format!(
                    "{path} starts a development server, and a production server would skip the other steps below \
                     `if __name__ == \"__main__\"`"
                );
                return Err(self.question(reason, Some(&app.command)));
            }
            Some(app.command)
        } else {
            self.remove_watcher(notes);
            return Ok(());
        };

        let Some(replacement) = replacement else {
            return Err(self.question(format!("`{}` starts a development server", self.server), None));
        };
        notes.push(format!("`{}` starts a development server, so `{replacement}` runs instead", self.server));
        self.server = replacement;
        Ok(())
    }

    /// Makes a known server listen on all addresses. A port that the command names becomes the port of the app.
    pub fn listen_publicly(&mut self, source: &Source<'_>) -> Result<(), GenerateError> {
        let Some(server) = self.known_server() else { return Ok(()) };
        if self.is_complex() {
            return Ok(());
        }

        let mut other_words = Vec::new();
        let mut values = Vec::new();
        let mut words = self.server.split(' ');
        while let Some(word) = words.next() {
            match word.split_once('=') {
                Some((option, value)) if server.address_options.contains(&option) => values.push(value),
                None if server.address_options.contains(&word) => values.extend(words.next()),
                _ => other_words.push(word),
            }
        }

        let address = values.join(" ");

        let has_host = address.contains(':') || address.contains("0.0.0.0") || server.package == "waitress";
        let is_right = address.contains('$') && has_host && !is_loopback(&address);
        if is_right || (server.package == "gunicorn" && address.is_empty() && !self.has_fixed_bind(source)?) {
            return Ok(());
        }

        let mut numbers = values.iter().filter_map(|value| value.rsplit(':').next()?.parse().ok());
        if let Some(port) = numbers.find(|port| *port >= FIRST_UNPRIVILEGED_PORT) {
            self.port = port;
        }
        self.server = format!("{} {}", other_words.join(" "), server.address);
        if server.package == "waitress" {
            // Waitress takes no options after the name of the app.
            let command = self.server.trim_end_matches(server.address).trim_end();
            self.server =
                command.replacen(server.program, &format!("{} {}", server.program, server.address), 1);
        }
        Ok(())
    }

    /// Whether Gunicorn's file of settings names an address that ignores `PORT`.
    fn has_fixed_bind(&self, source: &Source<'_>) -> Result<bool, GenerateError> {
        let named = self.server.split([' ', '=']).find(|word| is_project_file(word));
        let code = Code::parse(&source.text(named.unwrap_or("gunicorn.conf.py"))?);
        let Some(bind) = code.assignment("bind") else { return Ok(false) };
        Ok(!code.contains("PORT") || is_loopback(&bind.text))
    }

    fn known_server(&self) -> Option<&'static Server> {
        self.server.split(' ').find_map(|word| SERVERS.iter().find(|server| server.program == word))
    }

    /// Whether an option at the end might not reach the server.
    fn is_complex(&self) -> bool {
        self.server.contains([';', '|', '&', '\n', '>', '#']) || self.server.contains(" -- ")
    }

    /// Whether the command runs a shell script of the project that has only a development server.
    fn is_development_script(&self, source: &Source<'_>) -> Result<bool, GenerateError> {
        let Some(path) = script_path(&self.server) else { return Ok(false) };
        let text = source.text(path)?;
        let has_server = lines(&text).any(|line| Self::parse(line).known_server().is_some());
        Ok(lines(&text).any(is_development_command) && !has_server)
    }

    /// The file that a command like `python app.py` runs.
    pub fn python_script(&self) -> Option<&str> {
        let mut words = self.server.split(' ').skip_while(|word| !word.starts_with("python"));
        let path = words.find(|word| !word.starts_with("python") && *word != "-u")?.trim_start_matches("./");
        if is_project_file(path) { Some(path) } else { None }
    }

    fn remove_watcher(&mut self, notes: &mut Vec<String>) {
        if self.server.split(' ').any(|word| word == "--reload") {
            let words: Vec<&str> = self.server.split(' ').filter(|word| *word != "--reload").collect();
            self.server = words.join(" ");
            notes.push(
                "the start command runs without `--reload`, which watches files for development".into(),
            );
        }
    }

    fn question(&self, reason: String, production: Option<&str>) -> GenerateError {
        let key = SettingKey::StartCommand;
        let choice = match production {
            Some(command) => Choice {
                effect: "run only the production server".into(),
                answer: Answer::Setting { key, value: format!("{}{command}", self.preparation) },
            },
            None => own_command_choice(),
        };
        GenerateError::Undecided(Question { reason, choices: vec![choice] })
    }
}

/// The answer for an app whose command only the user knows.
pub(super) fn own_command_choice() -> Choice {
    Choice {
        effect: "name the command that serves the app".into(),
        answer: Answer::OwnSetting { key: SettingKey::StartCommand, example: "gunicorn shop:app".into() },
    }
}

fn is_development_command(command: &str) -> bool {
    for server in DEVELOPMENT_SERVERS {
        // The words must come in their order, because `poetry run flask …` is not `flask run`.
        let mut words = command.split_whitespace();
        if server.split(' ').all(|wanted| words.any(|word| word == wanted)) {
            return true;
        }
    }
    false
}

/// The call by which a script starts a development server, as in `app.run(debug=True)`.
fn development_run(code: &Code) -> Option<&str> {
    for statement in &code.statements {
        let text = statement.text.as_str();
        let is_framework_server =
            ["app.run(", "application.run(", "app.run_server("].iter().any(|it| text.starts_with(it));
        let is_watcher = text.starts_with("uvicorn.run(") && text.contains("reload=True");
        let is_local_uvicorn =
            text.starts_with("uvicorn.run(") && (!text.contains("host") || is_loopback(text));
        let is_debugger =
            text.contains(".run(") && text.contains("debug=True") && !text.starts_with("asyncio");
        if ((is_framework_server || is_debugger) && !code.contains("Sanic("))
            || is_watcher
            || is_local_uvicorn
        {
            return Some(text);
        }
    }
    None
}

/// Whether a module that is run as a script does more than to choose an address and to serve.
pub(super) fn has_other_main_steps(code: &Code) -> bool {
    let from_guard =
        code.statements.iter().skip_while(|statement| !statement.text.starts_with("if __name__"));
    for statement in from_guard.skip(1).take_while(|statement| !statement.is_top_level) {
        let text = &statement.text;
        let is_address = statement.target().is_some() && (!text.contains('(') || text.contains("env"));
        if !is_address
            && !text.contains(".run")
            && !text.starts_with("import ")
            && !text.starts_with("print(")
        {
            return true;
        }
    }
    false
}

fn is_project_file(path: &str) -> bool {
    is_word(path) && path.strip_suffix(".py").is_some() && !path.starts_with('/') && !path.contains("..")
}
