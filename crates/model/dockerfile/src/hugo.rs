//! Hugo: a site that Hugo builds and nginx serves.
//!
//! Hugo often breaks old themes, so a site gets the version that it declares, from Hugo's own releases. Without one, it
//! gets Debian's package, which does not change. Both are the extended edition.

use super::{
    compiled::{
        commands::{declared_build, declared_start, option_value},
        frontend::Frontend,
    },
    error::GenerateError,
    folder::resolve,
    generated::{Generated, Start},
    nginx::{MANY_PAGES, Site},
    source::{Source, lines},
    syntax::{ARGS_COMMENT, is_word, run_build},
    versions::{tool_version, version_numbers},
};

/// The version in Debian 13.
const DEBIAN_VERSION: [u32; 3] = [0, 131, 0];
/// The version for a site that needs a newer one than Debian's, and does not name one.
const RECENT_VERSION: [u32; 3] = [0, 168, 0];
/// The first version whose archives are named after Debian's architectures.
const ARCHITECTURE_NAMES_VERSION: [u32; 3] = [0, 103, 0];
/// Hugo fetches modules with Go.
const GO_IMAGE: &str = "docker.io/library/golang:1.26-trixie";

const OWN_CONFIG_FILES: &str = "hugo.toml hugo.yaml hugo.yml hugo.json config/_default/hugo.toml \
                                config/_default/hugo.yaml config/_default/config.toml config/_default/config.yaml";
/// Other programs use these names too.
const SHARED_CONFIG_FILES: &str = "config.toml config.yaml config.yml config.json";
const MODULE_FILES: &str = "config/_default/module.toml config/_default/module.yaml";
/// The paths of the template system of Hugo 0.146, which an older Hugo ignores.
const RECENT_LAYOUTS: [&str; 4] =
    ["layouts/_partials", "layouts/_shortcodes", "layouts/baseof.html", "layouts/home.html"];
/// The files in which other platforms are told the version, as `HUGO_VERSION`.
const PLATFORM_FILES: &str =
    "netlify.toml vercel.json .github/workflows/hugo.yaml .github/workflows/hugo.yml";
/// The themes that are looked at.
const THEMES_MAX: usize = 8;

/// A version of Hugo.
struct Version {
    numbers: [u32; 3],
    /// The file that has declared it.
    file: Option<&'static str>,
}

/// The main file of configuration, if the project is a Hugo site.
pub(super) fn config_file(source: &Source<'_>) -> Option<&'static str> {
    if let Some(file) = source.existing_paths(OWN_CONFIG_FILES).first() {
        return Some(file);
    }

    let file = *source.existing_paths(SHARED_CONFIG_FILES).first()?;
    let has_base_url = value_of(&source.text(file).unwrap_or_default(), "baseurl").is_some();
    let has_content = !source.existing_paths("content layouts themes").is_empty();
    if source.has("archetypes") || (has_base_url && has_content) { Some(file) } else { None }
}

/// Generates a Dockerfile for a Hugo site.
pub(super) fn generate(source: &Source<'_>) -> Result<Generated, GenerateError> {
    let config_path = config_file(source).ok_or(GenerateError::NoHugoConfig)?;
    let mut config = source.text(config_path)?;
    for path in source.existing_paths(MODULE_FILES) {
        config += &format!("\n{}", source.text(path)?);
    }

    let themes = theme_directories(source, &config)?;
    let version = hugo_version(source, &config, &themes)?;
    let version_text = dotted(version.numbers);

    let has_packages = source.has("package.json");
    let frontend = if has_packages { Some(Frontend::in_directory(source, ".")?) } else { None };
    let command = build_command(source, frontend.as_ref())?;
    let directory = output_directory(source, &command)?;

    // A local `hugo server` leaves its pages in the output folder, including the drafts.
    let script = format!("rm -rf {directory} && {command}");
    let mounts = ["--mount=type=cache,target=/var/cache/hugo/modules"];
    let site = Site { directory: directory.clone(), hashed_prefix: None, fallback: MANY_PAGES };
    let labels = format!("LABEL holdfast.language=hugo holdfast.version={version_text}\n");
    let stages = format!(
        "{node_stage}FROM {image} AS build
{install_hugo}WORKDIR /app
{install_packages}ENV HUGO_CACHEDIR=/var/cache/hugo PATH=$PATH:/app/node_modules/.bin
# These variables override the site's configuration. The build has no Git history.
ENV HUGO_PUBLISHDIR={directory} HUGO_BUILDDRAFTS=false HUGO_ENABLEGITINFO=false
{ARGS_COMMENT}ARG HOLDFAST_APP_URL
ENV HUGO_BASEURL=$HOLDFAST_APP_URL/
COPY . .
{build}
RUN test -f {directory}/index.html || {{ echo 'error: Hugo wrote no {directory}/index.html; check the theme'; exit 1; }}

{serve}",
        node_stage = frontend.as_ref().map_or("", |frontend| &frontend.stages),
        image = if source.has("go.mod") { GO_IMAGE } else { "docker.io/library/debian:trixie-slim" },
        install_hugo = install_instruction(version.numbers),
        install_packages = frontend.as_ref().map_or("", |frontend| &frontend.install),
        build = run_build(source.settings, &mounts, &script),
        serve = site.labelled_stage("--from=build /app/", &labels),
    );

    let description = format!("a Hugo site, built with Hugo {version_text}");
    let mut generated = Generated::new(description, &stages, notes(source, &config, &version));
    generated.evidence.push(config_path.into());
    generated.evidence.extend(version.file.map(str::to_owned));
    generated.evidence.extend(frontend.map(|frontend| frontend.file));
    generated.build_command = Some(command);
    generated.start = Start::Site(Some(directory));
    Ok(generated)
}

fn notes(source: &Source<'_>, config: &str, version: &Version) -> Vec<String> {
    let mut notes = Vec::new();
    if version.file.is_none() && source.settings.version.is_none() && source.settings.deployed.is_none() {
        notes.push(
            "the site names no version of Hugo; if its theme needs another, set `image.build.version` in \
             holdfast.toml to the one that `hugo version` prints"
                .into(),
        );
    }
    if value_of(config, "builddrafts") == Some("true") {
        notes.push("`buildDrafts` is ignored; to publish drafts, set the build command to `hugo -D`".into());
    }
    if value_of(config, "enablegitinfo") == Some("true") {
        notes.push("`enableGitInfo` is ignored, because the build has no Git history".into());
    }
    if let Some(command) = declared_start(source) {
        notes.push(format!("`{command}` does not run, because nginx serves the built site"));
    }
    notes
}

/// The text after the first key with this name in TOML, YAML or JSON. Hugo ignores the case of keys.
fn value_of<'a>(config: &'a str, key: &str) -> Option<&'a str> {
    for line in lines(config) {
        if let Some((name, value)) = line.split_once(['=', ':'])
            && name.trim_matches([' ', '"']).eq_ignore_ascii_case(key)
        {
            return Some(value.split(" #").next().unwrap_or_default().trim_matches([' ', '"', '\'', ',']));
        }
    }
    None
}

/// The directories of the site's themes. A theme that is a module has none.
fn theme_directories(source: &Source<'_>, config: &str) -> Result<Vec<String>, GenerateError> {
    // Further down, `theme` may be a parameter such as the colours.
    let top_level: Vec<&str> = config
        .lines()
        .take_while(|line| !line.starts_with('['))
        .filter(|line| !line.starts_with([' ', '\t']))
        .collect();
    let top_level = top_level.join("\n");
    let parent = value_of(&top_level, "themesdir").unwrap_or("themes");
    let names = value_of(&top_level, "theme").unwrap_or_default().split([',', '[', ']', '"', '\'', ' ']);

    let mut directories = Vec::new();
    for name in names.filter(|name| is_word(name)).take(THEMES_MAX) {
        let path = resolve(parent, name);
        let is_inside = !path.starts_with(['.', '/', '~']);
        if is_inside && !source.list(&path).is_empty() {
            directories.push(path);
        } else if source.text(".gitmodules")?.contains(&path) {
            return Err(GenerateError::EmptySubmodule { path });
        } else if !source.has("go.mod") && !path.starts_with("node_modules/") {
            return Err(GenerateError::NoHugoTheme { path });
        }
    }
    Ok(directories)
}

fn hugo_version(source: &Source<'_>, config: &str, themes: &[String]) -> Result<Version, GenerateError> {
    if let Some(declared) = &source.settings.version {
        let Some(numbers) = parse_version(declared) else {
            let file = "`image.build.version`";
            return Err(GenerateError::UnknownVersion { image: "Hugo", declared: declared.clone(), file });
        };
        return Ok(Version { numbers, file: None });
    }

    let tool = tool_version(source, &["hugo", "hugo-extended", "gohugo"])?;
    if let Some(numbers) = tool.as_deref().and_then(parse_version) {
        return Ok(Version { numbers, file: Some(".tool-versions") });
    }
    for file in source.existing_paths(PLATFORM_FILES) {
        if let Some(numbers) = value_of(&source.text(file)?, "HUGO_VERSION").and_then(parse_version) {
            return Ok(Version { numbers, file: Some(file) });
        }
    }

    let minimum = minimum_version(source, config, themes)?;
    let deployed = source.settings.deployed.as_ref().and_then(|image| image.version_of("hugo"));
    let mut numbers = match deployed.and_then(parse_version) {
        Some(deployed) if deployed >= minimum => deployed,
        // What a module needs is not known before it is fetched, and sites with modules tend to be recent.
        _ if minimum > DEBIAN_VERSION || source.has("go.mod") => RECENT_VERSION.max(minimum),
        _ => DEBIAN_VERSION,
    };
    if let Some(maximum) = version_bound(config, "max") {
        numbers = numbers.min(maximum);
    }
    Ok(Version { numbers, file: None })
}

/// The oldest Hugo that the site and its themes can use.
fn minimum_version(source: &Source<'_>, config: &str, themes: &[String]) -> Result<[u32; 3], GenerateError> {
    let mut minimums = vec![version_bound(config, "min")];
    for theme in themes {
        minimums.push(
            value_of(&source.text(&format!("{theme}/theme.toml"))?, "min_version").and_then(parse_version),
        );
        for name in ["hugo.toml", "hugo.yaml", "config.toml", "config.yaml", "config/_default/module.toml"] {
            minimums.push(version_bound(&source.text(&format!("{theme}/{name}"))?, "min"));
        }
    }

    for directory in themes.iter().map(String::as_str).chain(["."]) {
        if RECENT_LAYOUTS.iter().any(|path| source.has(&resolve(directory, path))) {
            minimums.push(Some([0, 146, 0]));
        }
    }
    Ok(minimums.into_iter().flatten().max().unwrap_or_default())
}

/// The key `min` or `max` of `hugoVersion`.
fn version_bound(config: &str, key: &str) -> Option<[u32; 3]> {
    parse_version(value_of(config.split_once("hugoVersion")?.1, key)?)
}

/// The numbers of a version such as `0.140.2`, `v0.140` or `extended_0.140.2`.
fn parse_version(text: &str) -> Option<[u32; 3]> {
    match version_numbers(text.trim_start_matches(|char: char| !char.is_ascii_digit()))[..] {
        [major, minor] => Some([major, minor, 0]),
        [major, minor, patch, ..] => Some([major, minor, patch]),
        _ => None,
    }
}

fn dotted([major, minor, patch]: [u32; 3]) -> String {
    // Before 0.54, the name of a release had no third number if that was zero.
    if major == 0 && minor < 54 && patch == 0 {
        return format!("{major}.{minor}");
    }
    format!("{major}.{minor}.{patch}")
}

fn install_instruction(numbers: [u32; 3]) -> String {
    let install = "RUN apt-get update && apt-get install -y --no-install-recommends ca-certificates";
    if numbers == DEBIAN_VERSION {
        return format!("{install} hugo && rm -rf /var/lib/apt/lists/*\n");
    }

    let version = dotted(numbers);
    let platform = if numbers < ARCHITECTURE_NAMES_VERSION {
        "Linux-64bit"
    } else {
        "linux-$(dpkg --print-architecture)"
    };
    format!(
        "{install} curl && rm -rf /var/lib/apt/lists/*
RUN curl -fsSL -o /tmp/hugo.tar.gz \\
    https://github.com/gohugoio/hugo/releases/download/v{version}/hugo_extended_{version}_{platform}.tar.gz && \\
    tar -xzf /tmp/hugo.tar.gz -C /usr/local/bin hugo && rm /tmp/hugo.tar.gz
"
    )
}

/// The user's command, or else Hugo together with the `build` script of `package.json`.
fn build_command(source: &Source<'_>, frontend: Option<&Frontend>) -> Result<String, GenerateError> {
    if let Some(command) = declared_build(source) {
        return Ok(command.to_owned());
    }
    let hugo = "hugo --minify";
    let Some(run_script) = frontend.and_then(|frontend| frontend.build_command.as_ref()) else {
        return Ok(hugo.into());
    };

    let package: serde_json::Value = serde_json::from_str(&source.text("package.json")?).unwrap_or_default();
    let script = package["scripts"]["build"].as_str().unwrap_or_default();
    let scripts = package["scripts"].to_string();
    let calls_hugo = script.split(' ').any(|word| word == "hugo");
    let calls_scripts = script.contains("run ") || script.contains("run-");

    // A script that may lead to drafts is meant for previews.
    if (calls_hugo && builds_drafts(script)) || (calls_scripts && builds_drafts(&scripts)) {
        return Ok(hugo.into());
    }
    Ok(if calls_hugo { run_script.clone() } else { format!("{run_script} && {hugo}") })
}

/// Whether a command of Hugo other than its server has an option such as `-D` or `-DFE`.
fn builds_drafts(scripts: &str) -> bool {
    for command in scripts.split('"').filter(|command| !command.contains("hugo serve")) {
        let mut words = command.split(' ');
        if words.any(|word| word == "--buildDrafts" || word.starts_with("-D")) {
            return true;
        }
    }
    false
}

fn output_directory(source: &Source<'_>, command: &str) -> Result<String, GenerateError> {
    let in_command =
        command.split_once("hugo").and_then(|(_, rest)| option_value(rest, &["-d", "--destination"]));
    let directory = resolve("", source.settings.output_dir.as_deref().or(in_command).unwrap_or("public"));
    if !is_word(&directory) || directory.starts_with(['.', '/']) {
        return Err(GenerateError::InvalidHugoOutput { directory });
    }
    Ok(directory)
}

#[cfg(test)]
mod tests;
