//! The build of a static site in Netlify's `netlify.toml`.

use super::{
    app::{App, Build, OWN_URL, Recipe, Value, Variable},
    document::{self, Syntax, Unused, at_path, text_at},
    folder::parent,
    generation,
};
use crate::{Translator, passwords::has_word, yaml::Node};
use holdfast_dockerfile::{Settings, Start, generate_dockerfile, resolve};

/// The variable that names the version of each language.
const VERSION_VARIABLES: [(&str, &str); 3] =
    [("hugo", HUGO_VERSION), ("node", "NODE_VERSION"), ("python", "PYTHON_VERSION")];
const HUGO_VERSION: &str = "HUGO_VERSION";
/// The variables in which Netlify gives a build the address of its site.
const ADDRESS_VARIABLES: [&str; 3] = ["URL", "DEPLOY_URL", "DEPLOY_PRIME_URL"];
/// The output folders that hold a server's files, which Netlify runs as functions.
const SERVER_FOLDERS: &str = ".next .output .svelte-kit";

/// Whether the project has a `netlify.toml` for a static site. The file of an app with a server says nothing that is
/// true here, because Netlify splits such an app into static files and functions.
pub(super) fn describes_site(translator: &mut Translator<'_>, path: &str) -> bool {
    if !translator.exists(path) {
        return false;
    }
    let root = document::peek(translator, path, Syntax::Toml);
    let publish = text_at(&root, "build.publish").map(|folder| resolve("", folder));
    if publish.as_ref().is_some_and(|folder| has_word(SERVER_FOLDERS, folder)) {
        return false;
    }

    let context = translator.in_folder(&context_of(&root, path));
    match generate_dockerfile(translator.input.folder, &context, &Settings::default()) {
        Ok(generated) => matches!(generated.start, Start::Site(_)),
        Err(_) => publish.is_some() && root.get("functions").is_none(),
    }
}

fn context_of(root: &Node, path: &str) -> String {
    resolve(parent(path), text_at(root, "build.base").unwrap_or(".").trim_start_matches('/'))
}

/// The app of a `netlify.toml`.
pub(super) fn read(translator: &mut Translator<'_>, path: &str) -> Option<App> {
    let root = document::read(translator, path, Syntax::Toml)?;
    let mut unused = Unused::default();
    unused.add_other_keys("", &root, "build");
    unused.add_other_keys_at(&root, "build", "base command publish environment");

    let environment = at_path(&root, "build.environment").cloned().unwrap_or_default();
    let generated = generation::generate(translator, &context_of(&root, path), &Settings::default());
    let recognised = generated.ok().and_then(|generated| generation::language_of(&generated.dockerfile));

    // A site that names a version of Hugo cannot be built without it, whatever else it has.
    let is_hugo = environment.text_of(HUGO_VERSION).is_some();
    let language = if is_hugo { "hugo" } else { recognised.as_deref().unwrap_or("node") };
    let version_variable =
        VERSION_VARIABLES.into_iter().find(|(name, _)| *name == language).map(|(_, name)| name);

    let is_recognised = recognised.as_deref() == Some(language);
    let settings = Settings {
        language: if is_hugo && !is_recognised { Some(language.to_owned()) } else { None },
        version: version_variable.and_then(|name| environment.text_of(name)).map(str::to_owned),
        build_command: text_at(&root, "build.command").map(str::to_owned),
        output_dir: text_at(&root, "build.publish").map(|folder| resolve("", folder.trim_start_matches('/'))),
        ..Settings::default()
    };

    let recipe = Recipe::Generated(Box::new(settings));
    let mut app = App::with_web(Build::new(&context_of(&root, path), recipe, &root.at));
    for (name, value) in environment.entries() {
        if name.ends_with("_VERSION") {
            if Some(name.as_str()) != version_variable {
                unused.add(format!("build.environment.{name}"));
            }
            continue;
        }
        let text = Value::Literal(value.text().unwrap_or_default().to_owned());
        app.set_variable(&Variable::new(name, text, &value.at));
    }

    let command = text_at(&root, "build.command").unwrap_or_default();
    for name in ADDRESS_VARIABLES {
        if command.contains(&format!("${name}")) || command.contains(&format!("${{{name}")) {
            app.add_default(0, &Variable::new(name, Value::Expression(OWN_URL.to_owned()), &root.at));
        }
    }

    unused.note(translator, path);
    Some(app)
}
