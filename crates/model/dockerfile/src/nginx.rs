//! The stage that serves a static site.

use super::{
    generated::Generated,
    source::Source,
    syntax::{PORT, write_file},
};

/// The end of `try_files` for a site that routes in the browser.
pub(super) const SINGLE_PAGE: &str = "/index.html =404";
/// The same for a site with a file for each page. SvelteKit names its optional fallback `200.html`.
pub(super) const MANY_PAGES: &str = "/200.html =404";

pub(super) struct Site {
    pub directory: String,
    /// The start of the paths whose file names have a hash of their content.
    pub hashed_prefix: Option<&'static str>,
    pub fallback: &'static str,
}

pub(super) fn static_folder(source: &Source<'_>) -> Generated {
    let fallback = if source.has("404.html") { MANY_PAGES } else { SINGLE_PAGE };
    let stage = Site { directory: ".".into(), hashed_prefix: None, fallback }.stage("");
    let note = "the files in this folder become public, except dotfiles and what .dockerignore lists";
    Generated::new("a static site, served by nginx".into(), &stage, vec![note.into()])
}

impl Site {
    /// Returns the Dockerfile stage that serves this site with nginx.
    ///
    /// `origin` is the text that precedes the site's directory in the `COPY` instruction. It is `--from=base /app/` for
    /// a site that an earlier stage has built, and empty for files from the build context.
    pub fn stage(&self, origin: &str) -> String {
        let Self { directory, hashed_prefix, fallback } = self;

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
    listen {PORT};
    root /srv/site;
    add_header Cache-Control $cache_control;
    error_page 404 /404.html;
    location ~ /\.(?!well-known/) {{ return 404; }}
    location ~ ^/(Dockerfile|holdfast\.toml)$ {{ return 404; }}
    location ~ \.(html|css|m?js|json|map|wasm|ico|png|jpe?g|svg|webp|woff2|txt|xml)$ {{ try_files $uri =404; }}
    location / {{ try_files $uri $uri.html $uri/ {fallback}; }}
  }}
}}"
        );

        format!(
            r#"FROM docker.io/library/nginx:1.30-alpine-slim
# nginx runs without root, so it writes only to /tmp. The last location handles deep links.
{config}USER nginx
EXPOSE {PORT}
ENTRYPOINT []
CMD ["nginx", "-e", "stderr", "-g", "daemon off;"]
COPY --chown=nginx:nginx {origin}{directory} /srv/site
"#,
            config = write_file("/etc/nginx/nginx.conf", &config),
        )
    }
}
