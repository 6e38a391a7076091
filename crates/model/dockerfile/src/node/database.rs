//! The database that a project expects, as its Prisma schema, its Drizzle configuration or its driver shows.

use super::{package::Package, project::Project};
use crate::{
    error::GenerateError,
    folder::resolve,
    source::{Source, lines, quoted_after},
};

/// The places of a Prisma schema that `package.json` does not name.
const PRISMA_SCHEMAS: [&str; 4] =
    ["prisma/schema.prisma", "schema.prisma", "prisma/schema/schema.prisma", "src/prisma/schema.prisma"];
const DRIZZLE_CONFIGS: [&str; 3] = ["drizzle.config.ts", "drizzle.config.js", "drizzle.config.mjs"];
/// The files in which projects list their variables.
const EXAMPLE_FILES: [&str; 3] = [".env.example", ".env.sample", ".env.template"];

const POSTGRES_DRIVERS: &str = "pg postgres pg-promise";
/// These drivers speak to one vendor's service over HTTP, and not to a plain PostgreSQL server.
const HOSTED_DRIVERS: &str = "@vercel/postgres @neondatabase/serverless @prisma/extension-accelerate";

/// The database of a project. Directories are relative to the app.
#[derive(Default)]
pub(super) struct Database {
    /// The variable with the URL of a PostgreSQL database.
    pub postgres_variable: Option<String>,
    /// The variables with the URLs of databases that Holdfast does not provide.
    pub other_variables: Vec<String>,
    pub is_sqlite: bool,
    /// The package whose Prisma client has to be generated.
    pub prisma_directory: Option<String>,
    pub schema: Option<Schema>,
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
    /// `entry_text` is the code of the file that starts the server, if that is known.
    pub fn detect(project: &Project<'_>, entry_text: &str) -> Result<Self, GenerateError> {
        let mut database = Self::default();
        database.read_package(project.source, ".", &project.package)?;
        for member in project.needed_members() {
            database.read_package(project.source, &project.path_from_app(&member.path), &member.package)?;
        }

        let mut examples = String::new();
        for name in EXAMPLE_FILES {
            examples += &(project.source.text(name)? + "\n");
        }

        if database.schema.is_none() && project.package.has_any(POSTGRES_DRIVERS) {
            let example =
                lines(&examples).find(|line| line.contains("postgres://") || line.contains("postgresql://"));
            let in_code = url_variables(entry_text).into_iter().find(|name| name == "DATABASE_URL");
            database.postgres_variable =
                url_variables(example.unwrap_or_default()).into_iter().next().or(in_code);
        }
        if database.schema.is_none() && database.postgres_variable.is_none() {
            database.is_sqlite = has_sqlite_driver(&project.package);
        }

        if project.uses_any(HOSTED_DRIVERS) && !project.uses_any(POSTGRES_DRIVERS) {
            database.other_variables.extend(database.postgres_variable.take());
        }
        if project.package.has_any("mongoose mongodb") {
            let names = url_variables(&format!("{entry_text}\n{examples}"));
            database.other_variables.extend(names.into_iter().find(|name| name.contains("MONGO")));
        }
        Ok(database)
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

        let folder = quoted_after(&config, "out:").unwrap_or("drizzle");
        let has_migrations = is_below(folder) && source.has(&resolve(directory, folder));
        let migrate = if has_migrations { Some("drizzle-kit migrate") } else { None };
        self.schema =
            Some(Schema { directory: directory.to_owned(), file, migrate, push: "drizzle-kit push" });
        Ok(())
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
    dependencies.keys().any(|name| name.contains("sqlite"))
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
