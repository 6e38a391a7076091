//! Finds the files of an app's SQLite databases, and keeps them in volumes.
//!
//! A variable that names a file gets a path in the volume. A file in a directory of its own gets a volume there. Any
//! other file becomes a link into the volume, which SQLite follows, also for its journal.
//!
//! A label records these choices, because another choice in a later deploy would leave the rows behind.

use super::{database::Database, project::Project};
use crate::{
    code_files::File,
    folder::resolve,
    generated::Needs,
    source::lines,
    sqlite::{self, DIRECTORY, LABEL, SCHEMES, VOLUME, database_path, deployed_files},
    syntax::is_variable_name,
};

/// The files that are kept for one app.
const FILES_MAX: usize = 4;
/// The directories outside the app that cannot become a volume.
const SYSTEM_DIRECTORIES: [&str; 7] = ["/", "/etc", "/home", "/opt", "/tmp", "/usr", "/var"];

/// How the databases of an app are kept.
#[derive(Default)]
pub(super) struct Kept {
    /// The variables and the volumes.
    pub needs: Needs,
    files: Vec<KeptFile>,
}

struct KeptFile {
    /// The path that the project names, relative to the app or absolute.
    path: String,
    way: Way,
}

/// How a file gets into a volume.
enum Way {
    /// This variable names a file in the volume. `scheme` stands before the path, as in `file:`.
    Variable { name: String, scheme: String },
    /// Its directory is a volume.
    Directory,
    /// It is a link into the volume.
    Link,
}

/// A place at which the project names the file of a database.
struct Mention {
    /// The path relative to the app, or an absolute one.
    path: String,
    /// The variable that overrides it.
    variable: Option<String>,
    /// What stands before the path in that variable, as in `file:`.
    scheme: String,
}

impl Kept {
    pub fn plan(project: &Project<'_>, database: &Database, files: &[File]) -> Self {
        let mut kept = Self::default();
        if !database.is_sqlite {
            return kept;
        }

        for file in deployed_files(project.source).unwrap_or_default().split(',').filter_map(KeptFile::parse)
        {
            kept.add(project, file);
        }

        let mut mentions = Vec::from_iter(mention_of_schema(database));
        if mentions.is_empty() {
            mentions = files.iter().flat_map(mentions_in).collect();
        }

        // A database that comes with the project stays its content if the app only reads it, or was deployed in that way.
        let may_keep_content = project.source.settings.deployed.is_none() && sqlite::is_written(files);
        for mention in mentions {
            let is_content = !mention.path.starts_with('/') && project.source.has(&mention.path);
            if may_keep_content || !is_content {
                kept.add(project, choose_way(project, mention, is_content));
            }
        }
        kept
    }

    fn add(&mut self, project: &Project<'_>, file: KeptFile) {
        let KeptFile { path, way } = &file;
        if self.files.len() >= FILES_MAX || self.files.iter().any(|known| known.path == *path) {
            return;
        }

        match way {
            Way::Variable { name, scheme } => {
                let file_name = path.rsplit('/').next().unwrap_or(path);
                self.needs.env.entry(name.clone()).or_insert(format!("{scheme}{DIRECTORY}/{file_name}"));
                self.add_volume(DIRECTORY);
            }
            Way::Directory => {
                let app_directory = resolve("/app", &project.path);
                let directory = resolve(&app_directory, &resolve(path, ".."));
                let has_app = format!("{app_directory}/").starts_with(&format!("{directory}/"));
                if has_app || SYSTEM_DIRECTORIES.contains(&directory.as_str()) {
                    return;
                }
                self.add_volume(&directory);
            }
            Way::Link => self.add_volume(DIRECTORY),
        }
        self.files.push(file);
    }

    /// The paths of the kept files, as the project names them.
    pub fn paths(&self) -> Vec<&str> {
        self.files.iter().map(|file| file.path.as_str()).collect()
    }

    /// The label with a space before it. It is empty if no file is kept.
    pub fn label(&self) -> String {
        let entries: Vec<String> = self.files.iter().map(KeptFile::entry).collect();
        if entries.is_empty() { String::new() } else { format!(" {LABEL}={}", entries.join(",")) }
    }

    fn add_volume(&mut self, directory: &str) {
        let volumes = &mut self.needs.volumes;
        if volumes.values().all(|known| known != directory) {
            let name = if volumes.is_empty() {
                VOLUME.to_owned()
            } else {
                format!("{VOLUME}-{}", volumes.len() + 1)
            };
            volumes.insert(name, directory.to_owned());
        }
    }

    /// Whether the image needs [`DIRECTORY`].
    pub fn uses_directory(&self) -> bool {
        self.needs.volumes.values().any(|directory| directory == DIRECTORY)
    }

    /// The instruction that makes the links. It comes last, because a build may write a database in the place of one.
    pub fn link_instruction(&self) -> String {
        let mut steps = Vec::new();
        for KeptFile { path, .. } in self.files.iter().filter(|file| matches!(file.way, Way::Link)) {
            let target = format!("{DIRECTORY}/{}", path.replace('/', "-"));
            let directory = resolve(path, "..");
            steps.push(format!("mkdir -p {directory} && {{ [ ! -f {path} ] || mv {path} {target}; }} && ln -s {target} {path}"));
        }

        if steps.is_empty() {
            return String::new();
        }
        format!("# SQLite follows these links into the volume.\nRUN {}\n", steps.join(" \\\n    && "))
    }
}

impl KeptFile {
    fn entry(&self) -> String {
        match &self.way {
            Way::Variable { name, scheme } => format!("{}:{name}:{scheme}", self.path),
            Way::Directory => format!("{}:directory", self.path),
            Way::Link => format!("{}:link", self.path),
        }
    }

    /// Reads an entry of the label. Any Dockerfile can write that label, so its parts are checked like those of code.
    fn parse(entry: &str) -> Option<Self> {
        let (path, rest) = entry.split_once(':')?;
        let way = match rest.split_once(':') {
            None if rest == "link" => Way::Link,
            None if rest == "directory" => Way::Directory,
            Some((name, scheme))
                if is_variable_name(name) && (scheme.is_empty() || SCHEMES.contains(&scheme)) =>
            {
                Way::Variable { name: name.to_owned(), scheme: scheme.to_owned() }
            }
            _ => return None,
        };
        Some(Self { path: database_path(path)?.to_owned(), way })
    }
}

/// `is_content` says that the project has the file, which then gives the database its first rows.
fn choose_way(project: &Project<'_>, mention: Mention, is_content: bool) -> KeptFile {
    let Mention { path, variable, scheme } = mention;
    let directory = resolve(&path, "..");
    let way = match variable {
        Some(name) if !is_content => Way::Variable { name, scheme },
        _ if path.starts_with('/') => Way::Directory,
        _ if directory != "." && sqlite::has_only_databases(project.source, &directory) => Way::Directory,
        _ => Way::Link,
    };
    KeptFile { path, way }
}

/// The database of Prisma or Drizzle, if its configuration names it.
fn mention_of_schema(database: &Database) -> Option<Mention> {
    let url = database.sqlite_url.as_ref()?;
    let path = database_path(&url.text)?;
    let scheme = url.text[..url.text.find(path)?].to_owned();

    // The database of another member of the workspace can only be moved by its variable.
    let mut path = resolve(&url.directory, path);
    if path.starts_with("..") {
        url.variable.as_ref()?;
        path = path.rsplit('/').next()?.to_owned();
    }
    Some(Mention { path, variable: url.variable.clone(), scheme })
}

fn mentions_in(file: &File) -> Vec<Mention> {
    let text = file.text.to_ascii_lowercase();
    if !text.contains("sqlite") && !text.contains("libsql") {
        return Vec::new();
    }
    lines(&file.text).filter_map(|line| mention_in_line(&file.path, line)).collect()
}

/// The database that a line of the file at `file_path` names, unless a part of its path is computed.
fn mention_in_line(file_path: &str, line: &str) -> Option<Mention> {
    // The odd pieces are strings, and the even ones are the code between them.
    let pieces: Vec<&str> = line.split(['"', '\'', '`']).collect();
    let index = (1..pieces.len()).step_by(2).find(|index| is_database_name(pieces[*index]))?;
    let text = pieces[index];
    let before = pieces[index - 1].trim_end();

    if let Some((_, arguments)) = line.split_once("join(").or(line.split_once("resolve(")) {
        let path = joined_path(file_path, arguments.replace("process.cwd()", "'.'").split(')').next()?)?;
        return Some(Mention { path, variable: None, scheme: String::new() });
    }
    if before.ends_with('+') || line.contains("dir:") {
        return None;
    }

    let path = database_path(text)?;
    let scheme = text[..text.find(path)?].to_owned();
    let read = before.strip_suffix("||").or(before.strip_suffix("??")).unwrap_or_default();
    let variable = read.rsplit_once("process.env.").map(|(_, name)| name.trim().to_owned());
    Some(Mention {
        path: resolve("", path),
        variable: variable.filter(|name| is_variable_name(name)),
        scheme,
    })
}

fn is_database_name(text: &str) -> bool {
    database_path(text.trim_start_matches("../")).is_some()
}

/// The path that `path.join` makes of these arguments, if it is inside the app.
fn joined_path(file_path: &str, arguments: &str) -> Option<String> {
    let mut path = ".".to_owned();
    for argument in arguments.split(',').map(str::trim) {
        // TypeScript runs from another directory than that of its source.
        if argument == "__dirname" && !file_path.ends_with(".ts") {
            path = resolve(file_path, "..");
        } else {
            let part = argument.strip_prefix(['"', '\''])?.strip_suffix(['"', '\''])?;
            path = resolve(&path, part.trim_start_matches('/'));
        }
    }
    database_path(&path).map(str::to_owned)
}
