//! What the frameworks behind a user's own Dockerfile expect of their host, although no file of the project declares it.

use super::app::{App, Basis, DATABASE_URL, OWN_HOST, OWN_URL, Part, Recipe, Value, Variable};
use crate::{Translator, own_dockerfile::Stage, passwords::has_word, yaml::At};
use holdfast_dockerfile::resolve;
use holdfast_types::SecretKey;

/// A framework, or a way in which one is set up. One more is one more row of [`FRAMEWORKS`].
struct Framework {
    title: &'static str,
    /// All of these must be found.
    signs: &'static [Sign],
    needs: &'static [Need],
}

/// A text on a line that is no comment, in one of the files, which are separated by spaces.
struct Sign {
    files: &'static str,
    text: &'static str,
}

enum Need {
    /// This variable is a random secret.
    Secret(&'static str),
    /// This variable is a random secret of exactly 32 characters.
    ShortSecret(&'static str),
    /// The variable with this name has this value.
    Value { name: &'static str, value: &'static str },
    /// This variable has a part of the address of a PostgreSQL database.
    Postgres(&'static str, Part),
    /// The variables that `config/database.yml` reads have the address of a PostgreSQL database.
    RailsDatabase,
    /// The variables without which `config/runtime.exs` raises an error come from the user.
    ElixirVariables,
    /// This variable names a server that only the user can provide.
    Server { name: &'static str, kind: &'static str },
    /// This directory, below the image's working directory, outlives deploys.
    Volume(&'static str),
    /// This variable has the URL of an SQLite file in a volume.
    SqliteUrl(&'static str),
    /// The user is told this.
    Note(&'static str),
}

const RAILS: Sign = Sign { files: "config/application.rb", text: "Rails::Application" };
const PHOENIX: Sign = Sign { files: "mix.exs", text: "{:phoenix," };
const LARAVEL: Sign = Sign { files: "composer.json", text: "\"laravel/framework\"" };
const LARAVEL_MYSQL: Sign = Sign { files: ".env.example", text: "DB_CONNECTION=mysql" };
const PYTHON_DEPENDENCIES: &str = "requirements.txt pyproject.toml Pipfile";
const PYTHON_SETTINGS: &str = "config.py settings.py app.py main.py app/config.py app/__init__.py";
const PSYCOPG: Sign = Sign { files: PYTHON_DEPENDENCIES, text: "psycopg" };
const TRUSTS_PROXY: Need = Need::Value { name: "FORWARDED_ALLOW_IPS", value: "*" };

const FRAMEWORKS: &[Framework] = &[
    Framework {
        title: "Rails",
        signs: &[RAILS],
        needs: &[Need::Secret("SECRET_KEY_BASE"), Need::Value { name: "RAILS_LOG_TO_STDOUT", value: "true" }],
    },
    Framework {
        title: "PostgreSQL",
        signs: &[RAILS, Sign { files: "config/database.yml", text: "adapter: postg" }],
        needs: &[Need::Postgres(DATABASE_URL, Part::Url), Need::RailsDatabase],
    },
    Framework {
        title: "MySQL",
        signs: &[RAILS, Sign { files: "config/database.yml", text: "adapter: mysql" }],
        needs: &[Need::Server { name: DATABASE_URL, kind: "MySQL" }],
    },
    Framework {
        title: "SQLite",
        signs: &[RAILS, Sign { files: "config/database.yml", text: "database: storage/" }],
        needs: &[Need::Volume("storage")],
    },
    Framework {
        title: "Sidekiq",
        signs: &[RAILS, Sign { files: "Gemfile", text: "sidekiq" }],
        needs: &[Need::Server { name: "REDIS_URL", kind: "Redis" }],
    },
    Framework {
        title: "Rails",
        signs: &[RAILS, Sign { files: "config/environments/production.rb", text: "APP_HOST" }],
        needs: &[Need::Value { name: "APP_HOST", value: OWN_HOST }],
    },
    Framework {
        title: "Rails",
        signs: &[
            RAILS,
            Sign { files: "config/credentials.yml.enc config/credentials/production.yml.enc", text: "--" },
        ],
        needs: &[Need::Note(
            "the app has encrypted credentials; if it reads them, set the secret RAILS_MASTER_KEY",
        )],
    },
    Framework {
        title: "Phoenix",
        signs: &[PHOENIX],
        needs: &[Need::Secret("SECRET_KEY_BASE"), Need::Value { name: "PHX_HOST", value: OWN_HOST }],
    },
    Framework {
        title: "PostgreSQL",
        signs: &[PHOENIX, Sign { files: "mix.exs", text: "{:postgrex," }],
        needs: &[Need::Postgres(DATABASE_URL, Part::Url)],
    },
    Framework { title: "Phoenix", signs: &[PHOENIX], needs: &[Need::ElixirVariables] },
    Framework {
        title: "Laravel",
        signs: &[LARAVEL],
        needs: &[Need::ShortSecret("APP_KEY"), Need::Value { name: "APP_URL", value: OWN_URL }],
    },
    Framework {
        title: "PostgreSQL",
        signs: &[LARAVEL, Sign { files: ".env.example", text: "DB_CONNECTION=pgsql" }],
        needs: &[
            Need::Value { name: "DB_CONNECTION", value: "pgsql" },
            Need::Postgres(DATABASE_URL, Part::Url),
            Need::Postgres("DB_HOST", Part::Host),
            Need::Postgres("DB_DATABASE", Part::Database),
            Need::Postgres("DB_USERNAME", Part::User),
            Need::Postgres("DB_PASSWORD", Part::Password),
        ],
    },
    Framework {
        title: "MySQL",
        signs: &[LARAVEL, Sign { files: "config/database.php", text: "'DB_URL'" }, LARAVEL_MYSQL],
        needs: &[
            Need::Value { name: "DB_CONNECTION", value: "mysql" },
            Need::Server { name: "DB_URL", kind: "MySQL" },
        ],
    },
    Framework {
        title: "MySQL",
        signs: &[LARAVEL, Sign { files: "config/database.php", text: "'DATABASE_URL'" }, LARAVEL_MYSQL],
        needs: &[Need::Server { name: DATABASE_URL, kind: "MySQL" }],
    },
    Framework {
        title: "Python",
        signs: &[Sign { files: PYTHON_SETTINGS, text: "SECRET_KEY" }],
        needs: &[Need::Secret("SECRET_KEY")],
    },
    Framework {
        title: "PostgreSQL",
        signs: &[PSYCOPG, Sign { files: PYTHON_SETTINGS, text: DATABASE_URL }],
        needs: &[Need::Postgres(DATABASE_URL, Part::Url)],
    },
    // Without this variable, the server ignores that a request came by HTTPS, and Django then refuses forms.
    Framework {
        title: "Gunicorn",
        signs: &[Sign { files: PYTHON_DEPENDENCIES, text: "gunicorn" }],
        needs: &[TRUSTS_PROXY],
    },
    Framework {
        title: "Uvicorn",
        signs: &[Sign { files: PYTHON_DEPENDENCIES, text: "uvicorn" }],
        needs: &[TRUSTS_PROXY],
    },
    Framework {
        title: "Django",
        signs: &[PSYCOPG, Sign { files: PYTHON_DEPENDENCIES, text: "dj-database-url" }],
        needs: &[Need::Secret("SECRET_KEY"), Need::Postgres(DATABASE_URL, Part::Url)],
    },
    Framework {
        title: "Prisma",
        signs: &[
            Sign { files: "prisma/schema.prisma", text: "\"postgresql\"" },
            Sign { files: "prisma/schema.prisma prisma.config.ts", text: DATABASE_URL },
        ],
        needs: &[Need::Postgres(DATABASE_URL, Part::Url)],
    },
    Framework {
        title: "Prisma",
        signs: &[
            Sign { files: "prisma/schema.prisma", text: "\"sqlite\"" },
            Sign { files: "prisma/schema.prisma prisma.config.ts", text: DATABASE_URL },
        ],
        needs: &[Need::SqliteUrl(DATABASE_URL)],
    },
];

/// The directory of an SQLite file, unless the app has a volume already.
const SQLITE_DIRECTORY: &str = "/data";

/// The keys of `config/database.yml` whose values may come from variables.
const RAILS_DATABASE_KEYS: [(&str, Part); 6] = [
    ("url:", Part::Url),
    ("host:", Part::Host),
    ("port:", Part::Port),
    ("username:", Part::User),
    ("password:", Part::Password),
    ("database:", Part::Database),
];

/// Adds what the frameworks in the user's own images need. What a file or the Dockerfile sets stays as it is.
pub(super) fn add_needs(translator: &mut Translator<'_>, app: &mut App) {
    for index in 0..app.builds.len() {
        let build = &app.builds[index];
        let Recipe::Dockerfile { path, target } = &build.recipe else { continue };
        if build.generated.is_some() {
            continue;
        }
        let image = OwnImage {
            index,
            at: At::new(path, ""),
            context: build.context.clone(),
            stage: Stage::read(&build.dockerfile, target.as_deref()),
        };

        let mut titles = Vec::new();
        let mut evidence = Vec::new();
        for framework in FRAMEWORKS {
            let Some(files) = image.files_with(translator, framework.signs) else { continue };
            for need in framework.needs {
                image.add(translator, app, need);
            }
            if !titles.contains(&framework.title) {
                titles.push(framework.title);
            }
            evidence.extend(files);
        }

        evidence.sort();
        evidence.dedup();
        if !titles.is_empty() {
            let text = format!("recognised {}, from {}", titles.join(" and "), evidence.join(", "));
            translator.note(&image.at, text);
        }
    }
}

/// A build of the user's own Dockerfile.
struct OwnImage {
    index: usize,
    at: At,
    context: String,
    stage: Stage,
}

impl OwnImage {
    /// The file of each sign, if all signs are found.
    fn files_with(&self, translator: &mut Translator<'_>, signs: &[Sign]) -> Option<Vec<String>> {
        signs.iter().map(|sign| self.file_with(translator, sign)).collect()
    }

    fn file_with(&self, translator: &mut Translator<'_>, sign: &Sign) -> Option<String> {
        for file in sign.files.split(' ') {
            let path = resolve(&self.context, file);
            if code_lines(&translator.optional_text(&path)).any(|line| line.contains(sign.text)) {
                return Some(path);
            }
        }
        None
    }

    fn add(&self, translator: &mut Translator<'_>, app: &mut App, need: &Need) {
        match *need {
            Need::Secret(name) => self.set(app, name, Value::generated(name)),
            Need::ShortSecret(name) => {
                self.set(app, name, Value::Generated { secret: name.to_owned(), format: Some("hex32") });
            }
            Need::Value { name, value } => self.set(app, name, Value::Expression(value.to_owned())),
            Need::Postgres(name, part) => self.connect(app, name, part),
            Need::RailsDatabase => {
                let text = translator.optional_text(&resolve(&self.context, "config/database.yml"));
                for line in code_lines(&text) {
                    let key = RAILS_DATABASE_KEYS.iter().find(|(key, _)| line.starts_with(key));
                    if let (Some((_, part)), Some(name)) = (key, variable_in_ruby(line)) {
                        self.connect(app, name, *part);
                    }
                }
            }
            Need::ElixirVariables => {
                let text = translator.optional_text(&resolve(&self.context, "config/runtime.exs"));
                for name in required_in_elixir(&text) {
                    self.set(app, &name, Value::from_user(&name, "", Basis::Inferred));
                }
            }
            Need::Server { name, kind } => {
                let hint = format!("the URL of a {kind} server, which you rent or run as another app");
                self.set(app, name, Value::from_user(name, &hint, Basis::Inferred));
            }
            Need::SqliteUrl(name) => self.keep_sqlite(translator, app, name),
            Need::Note(text) => translator.note(&self.at, text),
            Need::Volume(directory) => {
                if let Some(base) = &self.stage.working_dir {
                    app.add_inferred_volume(self.index, directory, &resolve(base, directory), &self.at);
                }
            }
        }
    }

    fn is_set(&self, app: &App, name: &str) -> bool {
        self.stage.env.contains_key(name) || app.value_for(self.index, name).is_some()
    }

    fn set(&self, app: &mut App, name: &str, value: Value) {
        if !self.is_set(app, name) {
            app.add_default(self.index, &Variable::new(name, value, &self.at));
        }
    }

    /// Names a file in the app's first volume that visitors cannot read, or in a new one.
    fn keep_sqlite(&self, translator: &mut Translator<'_>, app: &mut App, name: &str) {
        let private_volume = app.volumes.iter().find(|volume| !may_be_served(&volume.path));
        let directory = private_volume.map_or(SQLITE_DIRECTORY, |volume| &volume.path).to_owned();
        if self.is_set(app, name) || !translator.may_add_volume(&directory) {
            return;
        }

        app.add_inferred_volume(self.index, "data", &directory, &self.at);
        self.set(app, name, Value::Expression(format!("file:{directory}/sqlite.db")));
        let text = "the SQLite database is empty at first, so the image's command has to run `prisma migrate deploy`";
        translator.note(&self.at, text);
    }

    /// Gives a variable a part of the database's address, unless the app has been given a database elsewhere.
    fn connect(&self, app: &mut App, name: &str, part: Part) {
        let is_elsewhere = self.is_set(app, DATABASE_URL) && app.first_database().is_none();
        if !self.is_set(app, name) && !is_elsewhere {
            let value = Value::Server { name: app.database(&self.at), part };
            self.set(app, name, value);
        }
    }
}

/// Whether a web server is likely to serve the files of a directory.
fn may_be_served(path: &str) -> bool {
    path.split('/').any(|part| has_word("public static uploads media assets www html", part))
}

fn code_lines(text: &str) -> impl Iterator<Item = &str> {
    text.lines().map(str::trim).filter(|line| !line.starts_with('#') && !line.starts_with("//"))
}

/// The names in `System.fetch_env!("NAME")` and `System.get_env("NAME") || raise`.
fn required_in_elixir(text: &str) -> Vec<String> {
    let code: String = code_lines(text).flat_map(str::split_whitespace).collect();
    let mut names = Vec::new();
    for call in code.split("System.").skip(1) {
        let mut pieces = call.splitn(3, '"');
        let (Some(function), Some(name), Some(rest)) = (pieces.next(), pieces.next(), pieces.next()) else {
            continue;
        };
        let raises = function == "fetch_env!(" || (function == "get_env(" && rest.starts_with(")||raise"));
        if raises && name != "PORT" && name.parse::<SecretKey>().is_ok() {
            names.push(name.to_owned());
        }
    }
    names
}

/// The name in `ENV["NAME"]` or `ENV.fetch("NAME")`, unless it is that of a test's or a further database's variable.
fn variable_in_ruby(line: &str) -> Option<&str> {
    let name = line.split_once("ENV")?.1.split(['"', '\'']).nth(1)?;
    let is_valid = name.parse::<SecretKey>().is_ok();
    let is_other = ["TEST", "REPLICA", "CACHE", "QUEUE", "CABLE"].iter().any(|word| name.contains(word));
    if is_valid && !is_other { Some(name) } else { None }
}
