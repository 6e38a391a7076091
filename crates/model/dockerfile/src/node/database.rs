//! The database that a project expects, as its Prisma schema, its Drizzle configuration or its driver shows.

use super::{
    package::Package,
    project::Project,
    variables::{declared_variables, reads},
};
use crate::{
    code_files::File,
    error::GenerateError,
    folder::resolve,
    postgres::{PostgresPart, UrlForm, demands_tls, postgres_parts},
    source::{Source, lines, quoted_after},
    sqlite::{database_path, deployed_files},
};
use std::collections::BTreeMap;

/// The places of a Prisma schema that `package.json` does not name.
const PRISMA_SCHEMAS: [&str; 4] =
    ["prisma/schema.prisma", "schema.prisma", "prisma/schema/schema.prisma", "src/prisma/schema.prisma"];
const DRIZZLE_CONFIGS: [&str; 3] = ["drizzle.config.ts", "drizzle.config.js", "drizzle.config.mjs"];
/// The files in which projects list their variables.
const EXAMPLE_FILES: [&str; 4] = [".env.example", ".env.sample", ".env.template", ".example.env"];

pub(super) const SERVER_DRIVERS: &str = "pg postgres pg-promise mysql mysql2 mariadb mssql mongoose mongodb";
const POSTGRES_DRIVERS: &str = "pg postgres pg-promise";
/// The usual names of the variable with the URL.
const URL_VARIABLES: [&str; 4] = ["DATABASE_URL", "POSTGRES_URL", "DATABASE_URI", "DB_URL"];
/// The variables that node-postgres reads if it is given no address.
const DRIVER_VARIABLES: [&str; 5] = ["PGHOST", "PGPORT", "PGUSER", "PGPASSWORD", "PGDATABASE"];
const OTHER_SQL_DRIVERS: &str = "mysql mysql2 mariadb mssql";
/// These drivers speak to one vendor's service over HTTP, and not to a plain PostgreSQL server.
const HOSTED_DRIVERS: &str = "@vercel/postgres @neondatabase/serverless @prisma/extension-accelerate";

/// The database of a project. Directories are relative to the app.
#[derive(Default)]
pub(super) struct Database {
    /// The variable with the URL of a PostgreSQL database.
    pub postgres_variable: Option<String>,
    pub postgres_url_form: Option<UrlForm>,
    /// Whether the code demands TLS, so that the user has to name a database.
    pub demands_tls: bool,
    /// The variables with the parts of its address, for an app that reads no URL.
    pub postgres_parts: BTreeMap<String, PostgresPart>,
    /// The variables with the URLs of databases that Holdfast does not provide.
    pub other_variables: Vec<String>,
    pub is_sqlite: bool,
    /// The file of SQLite, as Prisma or Drizzle is told it.
    pub sqlite_url: Option<SqliteUrl>,
    /// Whether that file stays in the image, and not in a volume.
    pub is_in_image: bool,
    /// The package whose Prisma client has to be generated.
    pub prisma_directory: Option<String>,
    pub schema: Option<Schema>,
}

/// The address of an SQLite database.
pub(super) struct SqliteUrl {
    /// A path, or a URL such as `file:./dev.db`.
    pub text: String,
    /// The directory at which a relative path begins.
    pub directory: String,
    /// The variable that holds it.
    pub variable: Option<String>,
}

/// The tool that keeps the schema of a database.
pub(super) struct Schema {
    /// The directory in which its commands run.
    pub directory: String,
    /// The file that describes the database.
    pub file: String,
    /// The command that applies the project's migrations, if it has any.
    pub migrate: Option<&'static str>,
    /// The command that creates tables without migrations.
    pub push: &'static str,
}

impl Database {
    pub fn detect(project: &Project<'_>, code: &[File]) -> Result<Self, GenerateError> {
        let mut examples = String::new();
        for name in EXAMPLE_FILES {
            examples += &(project.source.text(name)? + "\n");
        }

        let mut database = Self::default();
        database.read_package(project.source, ".", &project.package)?;
        for member in project.needed_members() {
            database.read_package(project.source, &project.path_from_app(&member.path), &member.package)?;
        }
        database.take_sqlite_example(&examples);

        let has_address = database.postgres_variable.is_some() || !database.other_variables.is_empty();
        let has_driver = project.runs_any(POSTGRES_DRIVERS) || project.runs_any(HOSTED_DRIVERS);
        if !has_address && !database.is_sqlite && has_driver {
            database.find_postgres_variables(project, code, &examples);
        }
        if database.schema.is_none()
            && database.postgres_variable.is_none()
            && database.postgres_parts.is_empty()
        {
            let has_builtin =
                code.iter().any(|file| file.text.contains("node:sqlite") || file.text.contains("bun:sqlite"));
            database.is_sqlite = has_builtin || has_sqlite_driver(&project.package);
        }

        // Heroku's guide turns TLS on with this option.
        if project.runs_any("pg") && code.iter().any(|file| file.text.contains("rejectUnauthorized")) {
            database.postgres_url_form = Some(UrlForm::WithoutTls);
        }
        database.demands_tls = database.postgres_variable.is_some() && demands_tls(code);
        if database.demands_tls || (project.uses_any(HOSTED_DRIVERS) && !project.uses_any(POSTGRES_DRIVERS)) {
            database.other_variables.extend(database.postgres_variable.take());
        }

        // An app that has begun with SQLite has its rows there, until the user gives it the address of a server.
        if deployed_files(project.source).is_some() {
            database.is_sqlite = true;
            database.postgres_variable = None;
            database.postgres_parts.clear();
        }
        if project.runs_any("mongoose mongodb") {
            let mut names: Vec<String> = reads(code).into_iter().map(|read| read.name).collect();
            names.extend(url_variables(&examples));
            database.other_variables.extend(mongo_variable(&names));
        }
        Ok(database)
    }

    /// Whether the app is led to a database server.
    pub fn has_server(&self) -> bool {
        let has_postgres = self.postgres_variable.is_some() || !self.postgres_parts.is_empty();
        has_postgres || (!self.is_sqlite && !self.other_variables.is_empty())
    }

    /// Looks for the variables of a driver in the examples, and then in the code.
    fn find_postgres_variables(&mut self, project: &Project<'_>, code: &[File], examples: &str) {
        let example =
            lines(examples).find(|line| line.contains("postgres://") || line.contains("postgresql://"));
        self.postgres_variable = url_variables(example.unwrap_or_default()).into_iter().next();
        if self.postgres_variable.is_some() {
            return;
        }

        let mut names: Vec<String> = declared_variables(code).into_iter().map(|it| it.name).collect();
        names.extend(reads(code).into_iter().map(|read| read.name));

        if let Some(name) = URL_VARIABLES.into_iter().find(|usual| names.iter().any(|name| name == usual)) {
            self.postgres_variable = Some(name.into());
        } else if !has_sqlite_driver(&project.package) && !project.package.has_any(OTHER_SQL_DRIVERS) {
            // An app with several drivers uses the same variables for each, and may default to another.
            names.extend(lines(examples).filter_map(|line| Some(line.split_once('=')?.0.to_owned())));
            if code.iter().any(|file| file.text.contains("Pool()") || file.text.contains("pg.Client()")) {
                names.extend(DRIVER_VARIABLES.map(str::to_owned));
            }
            self.postgres_parts = postgres_parts(names);
        }
    }

    /// Takes the file of SQLite from the example of its variable. Drizzle's dialect for Turso can use a file too.
    fn take_sqlite_example(&mut self, examples: &str) {
        let (Some(variable), Some(schema)) = (self.other_variables.first(), &self.schema) else { return };
        let prefix = format!("{variable}=");
        let example = lines(examples).find_map(|line| line.strip_prefix(&prefix)).unwrap_or_default();

        let mut text = example.trim_matches(['"', '\'']).replace("../", "");
        if database_path(&text).is_none() {
            if !self.is_sqlite || self.prisma_directory.is_none() {
                return;
            }
            text = "file:app.db".into();
        }

        self.is_sqlite = true;
        self.sqlite_url =
            Some(SqliteUrl { text, directory: schema.directory.clone(), variable: Some(variable.clone()) });
    }

    fn read_package(
        &mut self,
        source: &Source<'_>,
        directory: &str,
        package: &Package,
    ) -> Result<(), GenerateError> {
        if self.schema.is_none() && package.has("prisma") {
            self.read_prisma(source, directory, package)?;
        }
        if self.schema.is_none() && package.has("drizzle-kit") {
            self.read_drizzle(source, directory)?;
        }
        Ok(())
    }

    fn read_prisma(
        &mut self,
        source: &Source<'_>,
        directory: &str,
        package: &Package,
    ) -> Result<(), GenerateError> {
        let config = source.text(&resolve(directory, "prisma.config.ts"))?;
        let named = package.0["prisma"]["schema"].as_str().or(quoted_after(&config, "schema"));
        let names = named
            .into_iter()
            .filter(|name| name.ends_with(".prisma") && is_below(name))
            .chain(PRISMA_SCHEMAS);
        let Some(file) = names.map(|name| resolve(directory, name)).find(|path| source.has(path)) else {
            return Ok(());
        };

        let schema = source.text(&file)?;
        let after_keyword = schema.split_once("datasource ").map_or("", |(_, rest)| rest);
        let datasource = after_keyword.split('}').next().unwrap_or_default();
        let mut variables = url_variables(datasource);
        if variables.is_empty() {
            variables.extend(url_variables(&config).into_iter().take(1));
        }
        self.set_kind(quoted_after(datasource, "provider").unwrap_or_default(), variables);
        self.set_sqlite_file(quoted_after(datasource, "url"), resolve(&file, ".."));

        let has_migrations = source.has(&resolve(&file, "../migrations"))
            || source.has(&resolve(directory, "prisma/migrations"));
        let migrate = if has_migrations { Some("prisma migrate deploy") } else { None };
        self.prisma_directory = Some(directory.to_owned());
        self.schema = Some(Schema { directory: directory.to_owned(), file, migrate, push: "prisma db push" });
        Ok(())
    }

    fn read_drizzle(&mut self, source: &Source<'_>, directory: &str) -> Result<(), GenerateError> {
        let mut paths = DRIZZLE_CONFIGS.into_iter().map(|name| resolve(directory, name));
        let Some(file) = paths.find(|path| source.has(path)) else { return Ok(()) };

        let config = source.text(&file)?;
        let variables = url_variables(&config).into_iter().take(1).collect();
        self.set_kind(quoted_after(&config, "dialect").unwrap_or_default(), variables);
        self.set_sqlite_file(quoted_after(&config, "url:"), directory.to_owned());

        let folder = quoted_after(&config, "out:").unwrap_or("drizzle");
        let has_migrations = is_below(folder) && source.has(&resolve(directory, folder));
        let migrate = if has_migrations { Some("drizzle-kit migrate") } else { None };
        self.schema =
            Some(Schema { directory: directory.to_owned(), file, migrate, push: "drizzle-kit push" });
        Ok(())
    }

    /// Records the file that a configuration names without a variable.
    fn set_sqlite_file(&mut self, url: Option<&str>, directory: String) {
        if let Some(text) = url
            && self.is_sqlite
            && self.other_variables.is_empty()
        {
            self.sqlite_url = Some(SqliteUrl { text: text.to_owned(), directory, variable: None });
        }
    }

    /// `kind` is Prisma's provider or Drizzle's dialect. The first of `variables` is the one that the app connects to.
    fn set_kind(&mut self, kind: &str, mut variables: Vec<String>) {
        self.is_sqlite = kind == "sqlite";
        if kind.starts_with("postgres") && !variables.is_empty() {
            self.postgres_variable = Some(variables.remove(0));
        }
        self.other_variables = variables;
    }
}

/// Whether the app needs a driver for SQLite in production. Forks of the drivers keep that word in their names.
fn has_sqlite_driver(package: &Package) -> bool {
    let Some(dependencies) = package.0["dependencies"].as_object() else { return false };
    dependencies.keys().any(|name| name.contains("sqlite") || name.contains("libsql"))
}

/// The likeliest of these variables to hold the URL of MongoDB.
fn mongo_variable(names: &[String]) -> Option<String> {
    let mut urls =
        names.iter().filter(|name| name.contains("URI") || name.contains("URL") || name.contains("CONNECT"));
    let named = urls.clone().find(|name| name.contains("MONGO") && !name.contains("TEST"));
    named.or_else(|| urls.find(|name| name.starts_with("DB_") || name.starts_with("DATABASE_"))).cloned()
}

fn is_below(path: &str) -> bool {
    !path.starts_with(['/', '~']) && !path.contains("..")
}

/// The names in the lines of code that look like variables with a URL, in their order.
fn url_variables(code: &str) -> Vec<String> {
    let mut names = Vec::new();
    for line in lines(code) {
        for word in line.split(|char: char| !char.is_ascii_alphanumeric() && char != '_') {
            let is_variable =
                word.starts_with(|char: char| char.is_ascii_uppercase()) && word == word.to_uppercase();
            let holds_url =
                word.contains("_URL") || word.contains("_URI") || word.ends_with("_CONNECTION_STRING");
            if is_variable && holds_url && !word.contains("SHADOW") {
                names.push(word.to_owned());
            }
        }
    }
    names.dedup();
    names
}
