//! The stage that serves a static site.

use super::{
    error::GenerateError,
    folder::resolve,
    generated::{Generated, Start},
    settings::{SettingKey, Settings},
    source::Source,
    syntax::{PORT, is_word, write_file},
};

/// The end of `try_files` for a site that routes in the browser.
pub(super) const SINGLE_PAGE: &str = "/index.html =404";
/// The same for a site with a file for each page. SvelteKit names its optional fallback `200.html`.
pub(super) const MANY_PAGES: &str = "/200.html =404";

/// The file in a built site with which its build leads visitors to the path that the site expects.
pub(super) const BASE_CONFIG: &str = ".holdfast-base.conf";

/// The endings of keys, and of databases and their dumps.
const PRIVATE_ENDINGS: &str =
    "key|pem|p12|pfx|ppk|jks|keystore|kdbx|sql|dump|pgdump|sqlite3?|db|rdb|bak|tfstate";
/// The start of the instruction that copies the site.
const COPY_SITE: &str = "COPY --chown=nginx:nginx ";

/// The folder below the context that a generated Dockerfile serves as it is, if there is one.
pub fn served_folder(dockerfile: &str) -> Option<&str> {
    let folder =
        dockerfile.lines().find_map(|line| line.strip_prefix(COPY_SITE)?.strip_suffix(" /srv/site"))?;
    Some(folder).filter(|folder| *folder != "." && !folder.starts_with("--from"))
}

pub(super) struct Site {
    pub directory: String,
    /// A regular expression for the start of the paths whose file names have a hash of their content.
    pub hashed_prefix: Option<&'static str>,
    pub fallback: &'static str,
}

/// The setting `output_dir` as a path that can stand in a Dockerfile.
pub(super) fn output_dir(settings: &Settings) -> Result<Option<String>, GenerateError> {
    let Some(directory) = &settings.output_dir else { return Ok(None) };
    let path = resolve(".", directory);
    if !is_word(&path) || path.starts_with('/') || path.starts_with("..") {
        return Err(GenerateError::InvalidOutDir { directory: directory.clone() });
    }
    Ok(Some(path))
}

/// Generates a Dockerfile that serves the project's folder, or the one that `output_dir` names, without a build.
pub(super) fn static_folder(source: &Source<'_>) -> Result<Generated, GenerateError> {
    let directory = output_dir(source.settings)?.unwrap_or_else(|| ".".into());
    if directory != "." && !source.has(&directory) {
        return Err(GenerateError::NoDirectory { path: directory });
    }

    let fallback = if source.has(&resolve(&directory, "404.html")) { MANY_PAGES } else { SINGLE_PAGE };
    let site = Site { directory: directory.clone(), hashed_prefix: None, fallback };
    let stage = site.labelled_stage("", "LABEL holdfast.language=static\n");

    let place = if directory == "." { "this folder" } else { &directory };
    let mut notes = vec![format!(
        "the files in {place} become public, except dotfiles, keys, dumps and what .dockerignore lists"
    )];
    for key in [SettingKey::Version, SettingKey::BuildCommand, SettingKey::StartCommand] {
        if source.settings.get(key).is_some_and(|value| !value.is_empty()) {
            notes.push(format!("`{}` is not used, because the project has only static files", key.name()));
        }
    }

    let mut generated = Generated::new("a static site, served by nginx".into(), &stage, notes);
    generated.evidence.extend(Some(resolve(&directory, "index.html")).filter(|page| source.has(page)));
    generated.start = Start::Site(Some(directory));
    Ok(generated)
}

impl Site {
    /// Returns the Dockerfile stage that serves this site with nginx.
    ///
    /// `origin` is the text that precedes the site's directory in the `COPY` instruction. It is `--from=base /app/` for
    /// a site that an earlier stage has built, and empty for files from the build context.
    pub fn stage(&self, origin: &str) -> String {
        self.labelled_stage(origin, "")
    }

    /// The same stage with a `LABEL` instruction, which stands before the files so that it stays in the cache.
    pub fn labelled_stage(&self, origin: &str, labels: &str) -> String {
        format!(
            r#"FROM docker.io/library/nginx:1.30-alpine-slim
{config}USER nginx
{labels}EXPOSE {PORT}
ENTRYPOINT []
CMD ["nginx", "-e", "stderr", "-g", "daemon off;"]
{COPY_SITE}{origin}{directory} /srv/site
"#,
            config = self.config_instruction(PORT),
            directory = self.directory,
        )
    }

    /// The instruction that configures nginx to serve `/srv/site`.
    pub fn config_instruction(&self, port: u16) -> String {
        let Self { hashed_prefix, fallback, .. } = self;

        // A file with a content hash in its name never changes, so browsers may cache it for a year.
        let immutable_rule = match hashed_prefix {
            Some(path) => format!(r#" ~^{path} "max-age=31536000, immutable";"#),
            None => String::new(),
        };

        let config = format!(
            r"pid /tmp/nginx.pid;
error_log stderr;
events {{ worker_connections 4096; }}
http {{
  include /etc/nginx/mime.types;
  types {{ text/javascript mjs; application/manifest+json webmanifest; }}
  default_type application/octet-stream;
  client_body_temp_path /tmp/body; proxy_temp_path /tmp/proxy;
  fastcgi_temp_path /tmp/fastcgi; uwsgi_temp_path /tmp/uwsgi; scgi_temp_path /tmp/scgi;
  access_log off; server_tokens off; absolute_redirect off; sendfile on;
  gzip on; gzip_vary on; gzip_proxied any; gzip_comp_level 5;
  gzip_types text/css text/plain text/xml text/javascript image/svg+xml
    application/javascript application/json application/wasm;
  map $uri $cache_control {{ default no-cache;{immutable_rule} }}
  server {{
    listen {port};
    root /srv/site;
    add_header Cache-Control $cache_control;
    error_page 404 /404.html;
    include /srv/site/{BASE_CONFIG}*;
    location ~ /\.(?!well-known/) {{ return 404; }}
    location ~* ^/(Dockerfile|Procfile)$|/(holdfast|fly|netlify)\.toml$|/render\.ya?ml$ {{ return 404; }}
    location ~* \.env$|/id_(rsa|dsa|ecdsa|ed25519)$ {{ return 404; }}
    location ~* /(credentials|service.?account[^/]*)\.json$|/backup[^/]*\.(tar|tar\.[a-z0-9]+|tgz|zip)$ {{ return 404; }}
    location ~* ^(?!/\.well-known/).*\.({PRIVATE_ENDINGS})(\.(gz|bz2|xz|zst|zip))?$ {{ return 404; }}
    location ~ \.(html|css|m?js|json|map|wasm|ico|png|jpe?g|svg|webp|woff2|txt|xml)$ {{ try_files $uri =404; }}
    location / {{ try_files $uri $uri.html $uri/ {fallback}; }}
  }}
}}"
        );

        let comment =
            "# nginx runs without root, so it writes only to /tmp. The last location handles deep links.";
        format!("{comment}\n{}", write_file("/etc/nginx/nginx.conf", &config))
    }
}
