//! Runs a Django project in production: its server, its static files, its database and its secret key.

use super::{
    app::{App, given_command},
    build::{Steps, is_migration},
    code::{Code, is_dotted_name, is_loopback},
    dependencies::Dependencies,
    django_project::Project,
    django_settings::{
        self, DATA_DIRECTORY, HOOK, MEDIA_IN_VOLUME, MEDIA_URLS, MIGRATE_AT_START, SERVE_MEDIA,
        SQLITE_IN_VOLUME, WITHOUT_COMPRESSION, with_module,
    },
    frameworks::{GUNICORN, UVICORN},
    history::{DatabaseKind, is_deployed_command, is_from_first_template},
    variables,
};
use crate::{
    code_files::{self, File},
    error::GenerateError,
    folder::resolve,
    generated::OwnImage,
    source::{Source, lines},
};

/// The modules of Django's apps that are searched for a variable with the site's address.
const REQUEST_MODULES: [&str; 2] = ["context_processors.py", "middleware.py"];

/// The name under which the image has [`MIGRATE_AT_START`].
const MIGRATING_MODULE: &str = "holdfast_migrate";

/// The variable in which an app gets its database, if its settings read no URL.
const DATABASE_URL: &str = "DATABASE_URL";
/// The hosts under which a developer reaches PostgreSQL: its socket, or a service of a Compose file.
const LOCAL_HOSTS: [&str; 4] = ["", "db", "database", "postgres"];
/// The endings of host names that belong to a developer's machine or to another platform.
const FOREIGN_HOSTS: [&str; 7] = [
    "0.0.0.0",
    "[::1]",
    ".fly.dev",
    ".herokuapp.com",
    ".onrender.com",
    ".railway.app",
    ".pythonanywhere.com",
];
/// The packages with which an app keeps its uploads at another service.
const REMOTE_STORAGES: [&str; 3] = ["django-storages", "cloudinary", "django-cloudinary-storage"];
/// The texts by which code stores uploads.
const UPLOAD_SIGNS: [&str; 4] = ["FileField(", "ImageField(", "FileSystemStorage(", "default_storage.save("];
/// Older releases damage their tables in the migrations of SQLite 3.26 and later (Django's ticket 29182).
const OLDEST_FOR_SQLITE: &str = "2.1.5";
/// Older releases do not start on Python 3.7 and later (Django's notes on release 1.11.17).
const OLDEST_FOR_PYTHON: &str = "1.11.17";

/// Where the app keeps its data.
enum Database {
    /// The settings have none, or the app was deployed before Holdfast looked after it.
    Unmanaged,
    /// The URL in this variable names the server.
    Postgres(String),
    /// The settings name an SQLite file, which moves to a volume.
    Sqlite,
    /// The settings name a server in another way.
    External,
}

/// What becomes of the files that visitors upload.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Media {
    /// The app has none, keeps them elsewhere, or was deployed before Holdfast looked after them.
    Unmanaged,
    /// They move to a volume.
    Kept,
    /// They move to a volume, and the project's URLs publish them.
    Served,
}

impl Media {
    fn note(self) -> String {
        let need = format!("uploads need a volume at {DATA_DIRECTORY}");
        match self {
            Self::Served => format!("{need}, and are served below MEDIA_URL, as urls.py does with DEBUG on"),
            Self::Kept => format!("{need}; only the app's own views serve them"),
            Self::Unmanaged => "Django does not serve the uploads in MEDIA_ROOT with DEBUG off".to_owned(),
        }
    }
}

/// Returns `None` if the project is not Django's.
pub(super) fn detect(
    source: &Source<'_>,
    dependencies: &Dependencies,
    steps: &Steps,
) -> Result<Option<App>, GenerateError> {
    let is_old_app = is_from_first_template(source.settings);
    let Some(directory) = Project::find_directory(source)? else { return Ok(None) };
    if !directory.is_empty() && (is_old_app || !dependencies.has("django")) {
        return Ok(None);
    }

    let mut project = Project::read(source, directory)?;
    if !is_old_app {
        project.prefer_production(source)?;
    }
    let database =
        if is_old_app { Database::Unmanaged } else { choose_database(source, &project, dependencies) };

    let files = if is_old_app { Vec::new() } else { code_files::scripts(source, ".py") };
    let media = if is_old_app { Media::Unmanaged } else { choose_media(&files, &project, dependencies) };

    let django = Django { source, dependencies, steps, project, database, media };
    if source.settings.deployed.is_none() {
        django.check_version()?;
    }
    let mut app = django.app()?;
    if files.iter().any(|file| file.text.contains("models.ImageField(")) && !dependencies.has("pillow") {
        app.packages.push("pillow");
    }

    django.add_settings(&mut app);
    if !is_old_app {
        django.add_needs(&mut app);
    }
    django.add_notes(&mut app);
    app.own_image = django.own_image();
    Ok(Some(app))
}

fn choose_database(source: &Source<'_>, project: &Project, dependencies: &Dependencies) -> Database {
    let settings = &project.settings;
    let has_begun_with_sqlite = DatabaseKind::Sqlite.is_deployed(source.settings);

    if has_begun_with_sqlite {
        Database::Sqlite
    } else if let Some(variable) = variables::postgres_variable(settings, dependencies) {
        Database::Postgres(variable)
    } else if settings.contains("sqlite") {
        Database::Sqlite
    } else if expects_own_postgres(settings, dependencies) {
        Database::Postgres(DATABASE_URL.to_owned())
    } else if settings.contains("DATABASES") {
        Database::External
    } else {
        Database::Unmanaged
    }
}

fn choose_media(files: &[File], project: &Project, dependencies: &Dependencies) -> Media {
    if project.settings.assignment("MEDIA_ROOT").is_none()
        || REMOTE_STORAGES.iter().any(|name| dependencies.has(name))
    {
        return Media::Unmanaged;
    }

    let mut code = files.iter().flat_map(|file| lines(&file.text));
    if !dependencies.has("wagtail") && !code.any(|line| UPLOAD_SIGNS.iter().any(|sign| line.contains(sign))) {
        return Media::Unmanaged;
    }

    let mut url_files = files.iter().filter(|file| file.path.ends_with("urls.py"));
    let is_public = url_files.any(|file| {
        let code: String = lines(&file.text).flat_map(str::split_whitespace).collect();
        code.contains("static(settings.MEDIA_URL")
    });
    if is_public { Media::Served } else { Media::Kept }
}

/// Whether the settings take the address of PostgreSQL from variables, or name a server beside the app.
fn expects_own_postgres(settings: &Code, dependencies: &Dependencies) -> bool {
    let Some(databases) = settings.assignment("DATABASES") else { return false };
    if !variables::has_postgres_driver(dependencies) || !databases.text.contains("backends.postgresql") {
        return false;
    }

    let host = databases.strings().skip_while(|text| *text != "HOST").nth(1).unwrap_or_default();
    let is_local = is_loopback(host) || LOCAL_HOSTS.contains(&host);
    is_local || !variables::postgres_variables(settings, dependencies).is_empty()
}

struct Django<'a> {
    source: &'a Source<'a>,
    dependencies: &'a Dependencies,
    steps: &'a Steps,
    project: Project,
    database: Database,
    media: Media,
}

impl Django<'_> {
    /// Refuses a release of Django that the image cannot run. A declared version of Python may have an older image.
    fn check_version(&self) -> Result<(), GenerateError> {
        let has_own_python = self.source.settings.version.is_some()
            || !self.source.existing_paths(".python-version runtime.txt").is_empty();
        let oldest =
            if matches!(self.database, Database::Sqlite) { OLDEST_FOR_SQLITE } else { OLDEST_FOR_PYTHON };
        if !has_own_python && self.dependencies.is_older("django", oldest) {
            return Err(GenerateError::OutdatedDjango { pin: self.dependencies.describe("django"), oldest });
        }
        Ok(())
    }

    /// What the settings do in an image without the additions.
    fn own_image(&self) -> OwnImage {
        let Project { default_module, module, settings, .. } = &self.project;
        let mut own =
            OwnImage { has_sqlite: matches!(self.database, Database::Sqlite), ..OwnImage::default() };
        let file = self.project.module_path(self.source, module).unwrap_or(default_module.clone());

        let statements: Vec<_> =
            settings.statements.iter().filter(|it| it.text.contains("ALLOWED_HOSTS")).collect();
        let mut allows_all = statements.iter().any(|statement| statement.strings().any(|text| text == "*"));
        for read in statements.iter().flat_map(|statement| statement.variable_reads()) {
            if read.name.ends_with("HOSTS") {
                own.env.insert(read.name, "*".into());
                allows_all = true;
            }
        }

        // A name that is not a string may be read from a variable elsewhere.
        let has_only_literals = statements.iter().all(|it| it.is_top_level && it.is_list_of_strings());
        let mut hosts = statements.iter().flat_map(|statement| statement.strings());
        let is_for_elsewhere =
            hosts.all(|host| is_loopback(host) || FOREIGN_HOSTS.iter().any(|it| host.ends_with(it)));
        if !allows_all && has_only_literals && is_for_elsewhere && !statements.is_empty() {
            own.fault = Some(format!(
                "ALLOWED_HOSTS in {file} lacks the app's address, so each visitor gets an error"
            ));
        }

        let debug_assignment = debug_off(settings);
        if let Some((name, value)) = debug_assignment.as_ref().and_then(|it| it.split_once('=')) {
            own.env.insert(name.into(), value.into());
        }
        own
    }

    /// The app with its start command.
    fn app(&self) -> Result<App, GenerateError> {
        let production = self.server_command();
        let script = given_command(self.source).unwrap_or(&production);

        let mut app = App::new("Django", script);
        app.evidence.push(resolve(&self.project.directory, "manage.py"));
        app.evidence.extend(self.project.module_path(self.source, &self.project.module));
        app.packages = vec!["django", "whitenoise"];
        if production.starts_with(UVICORN) && script == production {
            app.packages.push("websockets");
        }

        app.start.replace_development_server(self.source, Some(&production), &mut app.notes)?;
        app.start.listen_publicly(self.source)?;
        app.start.preparation = self.preparation(&app.start.script()) + &app.start.preparation;

        let old_script = self.first_template_command()?;
        if is_from_first_template(self.source.settings)
            && self.source.settings.start_command.is_none()
            && is_deployed_command(self.source.settings, &old_script)
        {
            let better = app.start.script();
            app.notes.clear();
            app.keep_command(&old_script, &better);
        }
        Ok(app)
    }

    fn server_command(&self) -> String {
        if self.dependencies.lists("channels")
            && let Some(module) = self.application_module("ASGI_APPLICATION")
        {
            return format!("{UVICORN} {module}:application");
        }

        // Gunicorn reads only one file of settings, and that of the project comes first.
        let mut server = GUNICORN.to_owned();
        if matches!(self.database, Database::Sqlite)
            && self.steps.release.is_empty()
            && !self.source.has("gunicorn.conf.py")
        {
            server += &format!(" -c python:{MIGRATING_MODULE}");
        }
        match self.application_module("WSGI_APPLICATION") {
            Some(module) => format!("{server} {module}"),
            None => format!("{server} {}.wsgi", self.project.package()),
        }
    }

    /// The module in a setting such as `WSGI_APPLICATION = "shop.wsgi.application"`.
    fn application_module(&self, setting: &str) -> Option<&str> {
        let path = self.project.settings.assignment(setting)?.strings().next()?;
        path.strip_suffix(".application").filter(|module| is_dotted_name(module))
    }

    /// The commands that must run before the server, unless `script` has them. Each is followed by `&&`.
    ///
    /// Static files are collected at the start and not in the build, because settings often need the app's secrets.
    /// SQLite is migrated at the start, because a release task does not have the volume.
    fn preparation(&self, script: &str) -> String {
        let settings = &self.project.settings;
        let mut commands = Vec::new();

        let migrates = is_migration(script) || script.contains(MIGRATING_MODULE);
        if matches!(self.database, Database::Sqlite) && !migrates {
            commands.push(self.migration_command());
        }

        let is_compressed =
            self.dependencies.has("django-compressor") && settings.contains("COMPRESS_OFFLINE");
        let needs_static_files = self.steps.collects_static_files
            || self.dependencies.lists("whitenoise")
            || settings.contains("whitenoise")
            || settings.contains("ManifestStatic")
            || is_compressed;
        let has_command = settings.contains("staticfiles") || !settings.contains("INSTALLED_APPS");
        if needs_static_files && has_command && !script.contains("collectstatic") {
            commands.push(self.manage("collectstatic --noinput"));
        }
        if is_compressed && !script.contains("manage.py compress") {
            commands.push(self.manage("compress --force"));
        }

        commands.iter().flat_map(|command| [command, " && "]).collect()
    }

    /// The command that version 1.0 gave to this project.
    fn first_template_command(&self) -> Result<String, GenerateError> {
        let default = format!("{GUNICORN} {}.wsgi", self.project.package());
        let command = self.source.procfile_command.clone().unwrap_or(default);

        let settings = self.source.text(&format!("{}.py", self.project.default_module.replace('.', "/")))?;
        let needs_static_files = self.dependencies.lists("whitenoise") || settings.contains("ManifestStatic");
        if needs_static_files && !command.contains("collectstatic") {
            return Ok(format!("python manage.py collectstatic --noinput && {command}"));
        }
        Ok(command)
    }

    fn manage(&self, arguments: &str) -> String {
        format!("python {} {arguments}", resolve(&self.project.directory, "manage.py"))
    }

    fn migration_command(&self) -> String {
        if self.steps.release.is_empty() {
            return self.manage("migrate --noinput");
        }
        self.steps.release.join(" && ")
    }

    fn add_settings(&self, app: &mut App) {
        let mut additions = Vec::new();
        if self.dependencies.has("django-compressor") {
            additions.push(WITHOUT_COMPRESSION.to_owned());
        }
        app.directories.push("/opt/python/static");

        match &self.database {
            Database::Postgres(variable) => additions.push(django_settings::postgres_addition(variable)),
            Database::Sqlite => {
                additions.push(SQLITE_IN_VOLUME.to_owned());
                app.directories.push(DATA_DIRECTORY);
                app.database = Some(DatabaseKind::Sqlite);
            }
            Database::Unmanaged | Database::External => {}
        }
        if self.media != Media::Unmanaged {
            additions.push(MEDIA_IN_VOLUME.to_owned());
        }
        if self.media == Media::Served {
            additions.push(SERVE_MEDIA.to_owned());
        }

        let mut write = django_settings::settings_instruction(&self.project.module, &additions);
        if self.media == Media::Served {
            write = with_module(&write, "holdfast_media", MEDIA_URLS);
        }
        if app.start.server.contains(MIGRATING_MODULE) {
            write = with_module(&write, MIGRATING_MODULE, MIGRATE_AT_START);
        }

        let mut env = "PYTHONPATH=/opt/python".to_owned();
        if !self.project.directory.is_empty() {
            env += &format!(":/app/{}", self.project.directory);
        }
        env += " DJANGO_SETTINGS_MODULE=holdfast_settings";

        // Settings may choose their database by `DEBUG`, so an old app's own variable stays as it is.
        if !is_from_first_template(self.source.settings) {
            write = with_module(&write, "sitecustomize", HOOK);
            if let Some(assignment) = debug_off(&self.project.settings) {
                env += &format!(" {assignment}");
            }
        }
        app.instructions += &format!("{write}ENV {env}\n");
    }

    fn add_needs(&self, app: &mut App) {
        let settings = &self.project.settings;
        match &self.database {
            Database::Postgres(variable) => {
                app.needs.postgres_variable = Some(variable.clone());
                app.needs.postgres_parts = variables::postgres_variables(settings, self.dependencies);
            }
            Database::Sqlite | Database::Unmanaged | Database::External => {}
        }
        if matches!(self.database, Database::Sqlite) || self.media != Media::Unmanaged {
            app.needs.volumes.insert("data".into(), DATA_DIRECTORY.into());
        }
        if matches!(self.database, Database::Postgres(_) | Database::External) {
            app.needs.release_command = Some(self.migration_command());
        }

        // The variable `SECRET_KEY` replaces a key that the settings take from no variable.
        let key_variable = variables::secret_key_variable(settings);
        app.needs.generated_secrets.insert(key_variable.unwrap_or("SECRET_KEY".into()));

        // A cache in Redis whose variable is missing fails each request that uses it.
        if let Some(caches) = settings.assignment("CACHES")
            && caches.is_top_level
            && caches.text.contains("RedisCache")
        {
            let reads = caches.variable_reads().into_iter().filter(|read| read.default.is_none());
            app.needs.required_variables.extend(reads.map(|read| read.name).take(1));
        }

        variables::add_addresses(settings, &mut app.needs);
        variables::add_addresses(&self.request_code(), &mut app.needs);
        variables::add_required(settings, &mut app.needs);
        if let Some(assignment) = debug_off(settings) {
            app.needs.required_variables.retain(|name| !assignment.starts_with(&format!("{name}=")));
        }
    }

    /// The code of the project's apps that runs for every request.
    fn request_code(&self) -> Code {
        let mut code = Code::default();
        for directory in self.source.children(&resolve(&self.project.directory, "."), "") {
            for name in REQUEST_MODULES {
                code.append(&self.source.text(&format!("{directory}/{name}")).unwrap_or_default());
            }
        }
        code
    }

    fn add_notes(&self, app: &mut App) {
        let Project { module, default_module, settings, .. } = &self.project;
        app.notes.push(
            "Django runs with DEBUG off, and ALLOWED_HOSTS has the host names of all its routes; \
             the variable DJANGO_DEBUG=1 turns debugging on"
                .into(),
        );
        if module != default_module {
            app.notes.push(format!(
                "the settings are {module}, and not {default_module}; the variable DJANGO_SETTINGS_MODULE names others"
            ));
        }
        if settings.contains("MEDIA_ROOT") && !self.dependencies.has("django-storages") {
            app.notes.push(self.media.note());
        }

        match self.database {
            Database::Sqlite => {
                app.notes.push(format!(
                    "the SQLite database needs a volume at {DATA_DIRECTORY}, and is migrated at each start; further \
                     instances of web do not share it"
                ));
                if variables::reads_database_url(settings) {
                    app.notes.push(
                        "if the app gets DATABASE_URL, it uses that database instead, and no rows follow from SQLite; \
                         `manage.py dumpdata` and `loaddata` move them"
                            .into(),
                    );
                }
            }
            Database::External => {
                app.notes.push("the settings name a database server, which Holdfast does not create".into());
            }
            Database::Unmanaged if is_from_first_template(self.source.settings) => {
                self.add_old_app_notes(app)
            }
            Database::Unmanaged | Database::Postgres(_) => {}
        }
    }

    /// Names what a new app would get.
    fn add_old_app_notes(&self, app: &mut App) {
        let settings = &self.project.settings;
        if settings.contains("django-insecure-") {
            app.notes.push(
                "the settings have a SECRET_KEY for development; set the variable SECRET_KEY to replace it"
                    .into(),
            );
        }
        if !self.source.text("Procfile").unwrap_or_default().contains("release:") {
            app.notes.push("to run migrations, add `release: python manage.py migrate` to a Procfile".into());
        }
    }
}

/// The assignment, as in `DEBUG=False`, that turns off the variable from which the settings take `DEBUG`.
///
/// The additions turn off `DEBUG` in any case. This also reaches the settings that the project derives from it.
fn debug_off(settings: &Code) -> Option<String> {
    let statement = settings.assignment("DEBUG")?;
    let read = statement.variable_reads().into_iter().find(|read| read.name.contains("DEBUG"))?;

    // The value is spelled as the default is, because the settings can parse that spelling.
    let value = match read.default.as_deref() {
        Some("1") => "0",
        Some("true") => "false",
        Some("True") | None if statement.value().contains("int(") => "0",
        Some("True") => "False",
        None if read.is_required => "False",
        _ => return None,
    };
    Some(format!("{}={value}", read.name))
}
