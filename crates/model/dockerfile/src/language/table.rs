//! The languages that are recognised. One more language is one more row.

use super::{
    evidence::{self, Evidence},
    own_ways,
};
use crate::{
    error::GenerateError, generated::Generated, go, hugo, nginx, node, php, python, rust, source::Source,
};

/// The name of the language of a `package.json`.
pub(super) const NODE: &str = "node";
/// The name of the language of a folder that is served as it is.
pub(super) const STATIC: &str = "static";

pub(super) struct Language {
    /// The value of `image.build.language`, and of the label of an image.
    pub name: &'static str,
    /// Other values that mean the same, separated by spaces.
    pub aliases: &'static str,
    /// The name in messages.
    pub title: &'static str,
    /// The programs that show the language of a start command, separated by spaces.
    pub programs: &'static str,
    pub evidence: fn(&Source<'_>) -> Option<Evidence>,
    pub support: Support,
}

/// How a project in a language gets an image.
pub(super) enum Support {
    /// This function generates its Dockerfile.
    Template(fn(&Source<'_>) -> Result<Generated, GenerateError>),
    /// The project is refused, and this function says how its own tools make a Dockerfile or an image.
    OwnWay(fn(&Source<'_>) -> String),
}

pub(super) const LANGUAGES: &[Language] = &[
    Language {
        name: "go",
        aliases: "golang",
        title: "Go",
        programs: "go",
        evidence: evidence::go,
        support: Support::Template(go::generate),
    },
    Language {
        name: "rust",
        aliases: "",
        title: "Rust",
        programs: "cargo",
        evidence: evidence::rust,
        support: Support::Template(rust::generate),
    },
    Language {
        name: "hugo",
        aliases: "",
        title: "Hugo",
        programs: "hugo",
        evidence: evidence::hugo,
        support: Support::Template(hugo::generate),
    },
    Language {
        name: "python",
        aliases: "",
        title: "Python",
        programs: "python python3 gunicorn uvicorn daphne hypercorn granian waitress-serve uwsgi flask fastapi \
                   streamlit celery poetry pipenv uv",
        evidence: evidence::python,
        support: Support::Template(python::generate),
    },
    Language {
        name: "php",
        aliases: "",
        title: "PHP",
        programs: "php heroku-php-apache2 heroku-php-nginx",
        evidence: evidence::php,
        support: Support::Template(php::generate),
    },
    Language {
        name: NODE,
        aliases: "nodejs bun",
        title: "Node.js",
        programs: "node npm npx pnpm yarn bun next nest tsx ts-node",
        evidence: evidence::node,
        support: Support::Template(node::generate),
    },
    Language {
        name: STATIC,
        aliases: "",
        title: "a static site",
        programs: "",
        evidence: evidence::static_site,
        support: Support::Template(nginx::static_folder),
    },
    Language {
        name: "ruby",
        aliases: "",
        title: "Ruby",
        programs: "ruby bundle rails puma rackup",
        evidence: evidence::ruby,
        support: Support::OwnWay(own_ways::ruby),
    },
    Language {
        name: "jekyll",
        aliases: "",
        title: "Jekyll",
        programs: "jekyll",
        evidence: evidence::jekyll,
        support: Support::OwnWay(own_ways::jekyll),
    },
    Language {
        name: "java",
        aliases: "",
        title: "Java",
        programs: "java mvn mvnw gradle gradlew",
        evidence: evidence::java,
        support: Support::OwnWay(own_ways::java),
    },
    Language {
        name: "dotnet",
        aliases: "",
        title: ".NET",
        programs: "dotnet",
        evidence: evidence::dotnet,
        support: Support::OwnWay(own_ways::dotnet),
    },
    Language {
        name: "elixir",
        aliases: "",
        title: "Elixir",
        programs: "mix elixir",
        evidence: evidence::elixir,
        support: Support::OwnWay(own_ways::elixir),
    },
    Language {
        name: "deno",
        aliases: "",
        title: "Deno",
        programs: "deno",
        evidence: evidence::deno,
        support: Support::OwnWay(own_ways::deno),
    },
];

impl Language {
    pub fn is_named(&self, name: &str) -> bool {
        self.name == name || self.aliases.split_whitespace().any(|alias| alias == name)
    }
}
