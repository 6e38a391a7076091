//! The script that looks at what a build has written. It fails the build if there is nothing to start.

use super::{
    frameworks::Site,
    launch::{Launch, Server},
};
use crate::{
    nginx::{BASE_CONFIG, MANY_PAGES},
    settings::SettingKey,
};

/// The path of the script in the image.
pub(super) const SCRIPT: &str = "/usr/local/lib/find-output";
/// The file whose time tells what the build has written from what the source had.
pub(super) const BUILD_BEGAN: &str = "/tmp/build-began";
/// The script moves a site here.
pub(super) const SITE: &str = "/app/.holdfast-site";
/// The script writes the name of a server's file here.
pub(super) const SERVER_NAME: &str = "/app/.holdfast-server";

/// The levels of directories in which output is looked for.
const DEPTH_MAX: usize = 6;

/// The text of the script, which has no single quotes. Returns `None` if there is nothing to look for.
///
/// `output_dir` is the folder that the settings name.
pub(super) fn script(launch: &Launch, output_dir: Option<&str>) -> Option<String> {
    let site_advice = advice(SettingKey::OutputDir, "FOLDER");
    let server_advice = advice(SettingKey::StartCommand, "node FILE");

    match (launch, output_dir) {
        (Launch::Folder, _) | (Launch::Site(_), Some(".")) => None,
        (Launch::Site(_), Some(folder)) => Some(format!(
            "if [ -n \"$(ls -A {folder})\" ] && cd {folder}; then\n{}\n  exit\nfi\n{}",
            fit_base(),
            fail(&format!("the build wrote nothing into {folder}; correct output_dir in holdfast.toml"))
        )),
        (Launch::Site(site), None) => Some(
            find_site(site)
                + &fail(&format!(
                    "the build wrote no site, or several; to name its folder, {site_advice}; \
                     to run a server, {server_advice}"
                )),
        ),

        (Launch::Server(server), _) if server.files.is_empty() => None,
        (Launch::Server(server), _) => Some(
            find_server(server)
                + &fail(&format!(
                    "the build wrote no {}; to start another file, {server_advice}; \
                     to serve a static site, {site_advice}",
                    server.files.join(" or ")
                )),
        ),

        (Launch::Either(server, site), _) => {
            // Without a marker, the files of a server win, because its build also writes pages.
            let search = match site.marker {
                Some(marker) => {
                    format!("if [ -z \"$({})\" ]; then\n{}fi\n", find_file(marker), find_server(server))
                }
                None => find_server(server),
            };
            let message = format!("the build wrote no server and no site; {server_advice}, or {site_advice}");
            Some(search + &find_site(site) + &fail(&message))
        }
    }
}

/// The lines that end the script if the server is there.
fn find_server(server: &Server) -> String {
    if server.files.is_empty() {
        return "exit\n".into();
    }

    let mut lines = String::new();
    for pattern in &server.files {
        let found = find_file(pattern);
        if server.takes_file {
            lines += &format!("{found} | grep . > {SERVER_NAME} && exit\n");
        } else {
            lines += &format!("[ -n \"$({found})\" ] && exit\n");
        }
    }
    lines
}

fn find_file(pattern: &str) -> String {
    format!("find . -maxdepth {DEPTH_MAX} -name node_modules -prune -o -path \"./{pattern}\" -print -quit")
}

/// The lines that end the script if they find a site: in a usual folder, or else around the topmost new `index.html`.
fn find_site(site: &Site) -> String {
    // A generator may put all pages into subfolders, such as one for each language.
    let pages =
        if site.fallback == MANY_PAGES { r#"-name "*.html""# } else { "-maxdepth 1 -name index.html" };
    format!(
        r#"serve() {{
  echo "The site is in $1."
  mv "$1" {SITE} && cd {SITE} || exit
{fit_base}
  exit
}}
for folder in {folders}; do
  [ -d "$folder" ] && [ -n "$(find "$folder" {pages} -cnewer {BUILD_BEGAN} -print -quit)" ] && serve "$folder"
done
for depth in $(seq 2 {DEPTH_MAX}); do
  folders=$(find . -maxdepth $depth \( -name node_modules -o -name .next -o -name .cache -o -name coverage \) -prune \
    -o -path "./*/index.html" -cnewer {BUILD_BEGAN} -printf "%h\n")
  [ -d "$folders" ] && serve "$folders"
  [ -n "$folders" ] && break
done
"#,
        folders = site.folders,
        fit_base = fit_base(),
    )
}

/// The lines that fit the site in the current directory to its address, and may end the script.
///
/// A site that is configured for GitHub Pages asks for its files below the name of its repository, which becomes a link.
/// Its router may expect that path too, so `/` leads there. If it also names GitHub's host, that name is taken out.
fn fit_base() -> String {
    format!(
        r#"  url=$(grep -soE "(src|href)=\"(https://[a-z0-9-]+[.]github[.]io)?/[A-Za-z0-9_-]+/[A-Za-z0-9_./-]+[.](js|css)\"" index.html | head -n 1 | cut -d \" -f 2)
  path=${{url#*.github.io}} && path=${{path#/}} && base=${{path%%/*}}
  [ -f "${{path#*/}}" ] && [ ! -e "$base" ] || exit 0
  echo "Its pages expect to be in /$base/, so it is served there."
  [ "$url" = "/$path" ] || find . -type f -regex ".*[.]\(html\|js\|css\)" -exec sed -i "s|${{url%"/$path"}}/$base/|/$base/|g" {{}} +
  ln -s . "./$base" && echo "location = / {{ return 302 /$base/\$is_args\$args; }}" > {BASE_CONFIG}"#
    )
}

fn advice(key: SettingKey, example: &str) -> String {
    format!("add {} to holdfast.toml", key.line(example).replace('"', "\\\""))
}

fn fail(message: &str) -> String {
    format!("echo \"Holdfast: {message}\" >&2\nexit 1\n")
}
