//! The build of a static site in Netlify's `netlify.toml`.

use super::{
    app::{App, Build, Recipe, Value, Variable},
    document::{self, Syntax, Unused, at_path, text_at},
    folder::parent,
};
use crate::{Translator, passwords::has_word, yaml::Node};
use holdfast_dockerfile::{Settings, Start, generate_dockerfile, resolve};

/// The variables that name the version of a site's generator, with the more specific one first.
const VERSION_VARIABLES: [&str; 2] = ["HUGO_VERSION", "NODE_VERSION"];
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
    let version_variable = VERSION_VARIABLES.into_iter().find(|name| environment.text_of(name).is_some());
    let settings = Settings {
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

    unused.note(translator, path);
    Some(app)
}
