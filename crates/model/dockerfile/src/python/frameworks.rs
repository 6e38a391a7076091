//! The frameworks other than Django, and the search for an app that uses one.

use super::code::{Code, is_dotted_name};
use crate::source::Source;

/// Gunicorn listens on `PORT` by itself.
pub(super) const GUNICORN: &str = "gunicorn --threads 4";
pub(super) const UVICORN: &str = "uvicorn --host 0.0.0.0 --port $PORT";

/// The names that tutorials give to the module of an app, with the likeliest first.
const USUAL_MODULES: [&str; 10] =
    ["main", "app", "server", "api", "wsgi", "__init__", "asgi", "application", "streamlit_app", "Home"];

struct Framework {
    name: &'static str,
    /// The module that an app imports.
    module: &'static str,
    /// The call that makes the app, or that marks its main script.
    call: &'static str,
    server: Server,
}

#[derive(Clone, Copy)]
enum Server {
    Wsgi,
    Asgi,
    /// The app has a WSGI app in its attribute `server`.
    InnerWsgi,
    /// This command gets the path of the script.
    Script(&'static str),
}

/// A framework stands before the one that it is built on.
const FRAMEWORKS: [Framework; 12] = [
    Framework { name: "FastAPI", module: "fastapi", call: "FastAPI(", server: Server::Asgi },
    Framework { name: "Flask", module: "flask", call: "Flask(", server: Server::Wsgi },
    Framework { name: "Litestar", module: "litestar", call: "Litestar(", server: Server::Asgi },
    Framework { name: "Quart", module: "quart", call: "Quart(", server: Server::Asgi },
    Framework { name: "Sanic", module: "sanic", call: "Sanic(", server: Server::Asgi },
    Framework { name: "Starlette", module: "starlette", call: "Starlette(", server: Server::Asgi },
    Framework { name: "Falcon", module: "falcon", call: "falcon.asgi.App(", server: Server::Asgi },
    Framework { name: "Falcon", module: "falcon", call: "falcon.App(", server: Server::Wsgi },
    Framework { name: "Bottle", module: "bottle", call: "Bottle(", server: Server::Wsgi },
    Framework { name: "Dash", module: "dash", call: "Dash(", server: Server::InnerWsgi },
    Framework { name: "Gradio", module: "gradio", call: ".launch(", server: Server::Script("python") },
    Framework {
        name: "Streamlit",
        module: "streamlit",
        call: "streamlit",
        server: Server::Script("streamlit run"),
    },
];

/// An app that was found in a module.
pub(super) struct FoundApp {
    pub framework: &'static str,
    /// The path of the module's file.
    pub path: String,
    /// The name under which the module is imported.
    pub module: String,
    /// Whether imports begin in `src`.
    pub is_below_src: bool,
    pub has_usual_name: bool,
    /// The command that serves it.
    pub command: String,
    pub code: Code,
}

/// The apps in the places where tutorials put them, and in the other files of the project's folder, likeliest first.
pub(super) fn find_apps(source: &Source<'_>) -> Vec<FoundApp> {
    let mut directories = Vec::from([".", "./app", "./src"].map(str::to_owned));
    directories.extend(source.children("./src", ""));
    for path in source.children(".", "") {
        if !path.starts_with("./test")
            && !directories.contains(&path)
            && source.has(&format!("{path}/__init__.py"))
        {
            directories.push(path);
        }
    }

    let mut paths = Vec::new();
    for directory in directories {
        paths.extend(USUAL_MODULES.map(|name| format!("{directory}/{name}.py")));
    }
    for path in source.children(".", ".py") {
        if !paths.contains(&path) && !path.contains("test") {
            paths.push(path);
        }
    }

    let mut apps = Vec::new();
    for path in paths {
        apps.extend(app_in_file(source, &path[2..]));
    }
    apps
}

/// The app that a file defines. A file that cannot be read defines none.
pub(super) fn app_in_file(source: &Source<'_>, path: &str) -> Option<FoundApp> {
    let code = Code::parse(&source.text(path).ok()?);
    let framework = FRAMEWORKS.iter().find(|framework| framework.is_used_in(&code))?;

    // Unless `src` is a package itself, imports begin below it.
    let is_below_src = path.starts_with("src/") && !source.has("src/__init__.py");
    let stem = path.strip_suffix(".py")?;
    let import_path = if is_below_src { &stem["src/".len()..] } else { stem };
    let module = import_path.trim_end_matches("/__init__").replace('/', ".");

    let command = framework.command(&code, path, &module)?;
    let has_usual_name = USUAL_MODULES.contains(&stem.rsplit('/').next()?);
    let path = path.to_owned();
    Some(FoundApp { framework: framework.name, path, module, is_below_src, has_usual_name, command, code })
}

impl Framework {
    fn is_used_in(&self, code: &Code) -> bool {
        let is_imported = code.contains(&format!("import {}", self.module))
            || code.contains(&format!("from {}", self.module));
        match self.server {
            Server::Wsgi | Server::Asgi => code.contains(self.call),
            Server::InnerWsgi | Server::Script(_) => is_imported && code.contains(self.call),
        }
    }

    fn command(&self, code: &Code, path: &str, module: &str) -> Option<String> {
        let variable = code.global_with(self.call).filter(|name| is_dotted_name(name));
        let has_factory = code.contains("def create_app(");

        match (self.server, variable) {
            (Server::Script(program), _) => Some(format!("{program} {path}")),
            (Server::Wsgi, Some(variable)) => Some(format!("{GUNICORN} {module}:{variable}")),
            (Server::Asgi, Some(variable)) => Some(format!("{UVICORN} {module}:{variable}")),
            // Gunicorn cannot follow an attribute, and Waitress can.
            (Server::InnerWsgi, Some(variable)) => match code.global_with(&format!("{variable}.server")) {
                Some(server) => Some(format!("{GUNICORN} {module}:{server}")),
                None => Some(format!("waitress-serve --port=$PORT {module}:{variable}.server")),
            },
            (Server::Wsgi, None) if has_factory => Some(format!("{GUNICORN} '{module}:create_app()'")),
            (Server::Asgi, None) if has_factory => Some(format!("{UVICORN} --factory {module}:create_app")),
            (_, None) => None,
        }
    }
}
