//! Tells from its name what a file says about an app.

use holdfast_dockerfile::PROJECT_FILES;

/// The files of projects for which [`PROJECT_FILES`] need not have a name, because they may be refused.
const OTHER_PROJECT_FILES: &[&str] =
    &["Cargo.toml", "Gemfile", "artisan", "composer.json", "hugo.toml", "index.php", "mix.exs", "pom.xml"];

/// What a file that describes an app is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FileKind {
    /// A manifest such as `holdfast.toml`, which needs no translation.
    Manifest,
    /// A Compose file.
    Compose,
    /// A Dockerfile or Containerfile, as in `docker/Dockerfile`, `Dockerfile.prod` or `web.Dockerfile`.
    Dockerfile,
    /// A `Procfile`, which lists the commands of processes.
    Procfile,
    /// The `app.json` of Heroku and Dokku.
    AppJson,
    /// Heroku's `heroku.yml`.
    Heroku,
    /// Render's `render.yaml`.
    Render,
    /// Fly's `fly.toml`, or a variant such as `fly.staging.toml`.
    Fly,
    /// Netlify's `netlify.toml`.
    Netlify,
    /// A file such as `package.json` or `manage.py`. Naming it asks for a generated Dockerfile.
    Project,
}

impl FileKind {
    /// The kind of the file at `path`, if its name tells. Every YAML file that is no platform's is a Compose file, and
    /// every TOML file that is neither a platform's nor a project's is a manifest.
    pub fn of(path: &str) -> Option<Self> {
        let name = path.rsplit('/').next().unwrap_or(path);
        if PROJECT_FILES.contains(&name) || OTHER_PROJECT_FILES.contains(&name) {
            return Some(Self::Project);
        }

        let lowercase_name = name.to_ascii_lowercase();
        let words: Vec<&str> = lowercase_name.split(['.', '-', '_']).collect();
        match words.as_slice() {
            ["app", "json"] => Some(Self::AppJson),
            ["heroku", "yml" | "yaml"] => Some(Self::Heroku),
            ["render", .., "yml" | "yaml"] => Some(Self::Render),
            ["fly", .., "toml"] => Some(Self::Fly),
            ["netlify", "toml"] => Some(Self::Netlify),
            [_, .., "toml"] => Some(Self::Manifest),
            [_, .., "yml" | "yaml"] => Some(Self::Compose),
            [.., "dockerignore"] => None,
            ["procfile", ..] => Some(Self::Procfile),
            ["dockerfile" | "containerfile", ..] | [.., "dockerfile" | "containerfile"] => {
                Some(Self::Dockerfile)
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::FileKind;

    #[test]
    fn a_name_tells_the_kind() {
        let cases = [
            ("holdfast.toml", Some(FileKind::Manifest)),
            ("deploy/docker-compose.prod.yml", Some(FileKind::Compose)),
            ("docker/Dockerfile", Some(FileKind::Dockerfile)),
            ("Dockerfile.prod", Some(FileKind::Dockerfile)),
            ("web.Dockerfile", Some(FileKind::Dockerfile)),
            ("Dockerfile.dockerignore", None),
            ("Procfile", Some(FileKind::Procfile)),
            ("app.json", Some(FileKind::AppJson)),
            ("heroku.yml", Some(FileKind::Heroku)),
            ("render.yaml", Some(FileKind::Render)),
            ("fly.staging.toml", Some(FileKind::Fly)),
            ("pyproject.toml", Some(FileKind::Project)),
            ("Cargo.toml", Some(FileKind::Project)),
            ("README.md", None),
        ];
        for (path, kind) in cases {
            assert_eq!(FileKind::of(path), kind, "{path}");
        }
    }
}
