//! Node.js: a server, or a site that is built with Node.js and served by nginx.

pub(crate) mod assets;

use super::{
    error::GenerateError,
    generated::Generated,
    nginx::{self, MANY_PAGES, SINGLE_PAGE, Site},
    node_packages::{Installer, Package},
    source::{Source, quoted_after},
    syntax::{ARGS_COMMENT, PORT, copy_for_install, is_word, run_build, start_instructions, system_packages},
    versions::NODE,
};

/// The frameworks by their packages. Vite is last, because others are built on it.
const FRAMEWORKS: [(&str, &str); 4] =
    [("next", "a Next.js"), ("@sveltejs/kit", "a SvelteKit"), ("astro", "an Astro"), ("vite", "a Vite")];
const DEVELOPMENT_SERVERS: [&str; 5] = ["vite", "astro", "next dev", "react-scripts", "ng serve"];
const SYSTEM_PACKAGES: [(&str, &str); 2] = [("prisma", "openssl"), ("node-gyp node-pty", "g++ make python3")];
const COPY_SOURCE: &str = "COPY --chown=node:node . .\n";

enum Output {
    Site(Site),
    /// The script that starts the server.
    Server(String),
}

/// Generates a Dockerfile for a project with a `package.json`.
pub(super) fn generate(source: &Source<'_>) -> Result<Generated, GenerateError> {
    let text = source.text("package.json")?;
    let json = serde_json::from_str(&text).map_err(GenerateError::InvalidPackageJson)?;
    let package = Package(json);

    // `framework` is the framework's package name. `title` begins the project's description, as in "a Node.js app".
    let no_framework = ("", "a Node.js");
    let (framework, title) =
        FRAMEWORKS.into_iter().find(|(name, _)| package.has(name)).unwrap_or(no_framework);

    let has_build = package.script("build").is_some();
    let output = match detect_output(source, &package, framework)? {
        Some(Output::Site(_)) if !has_build => {
            return Err(GenerateError::NoBuildScript);
        }
        Some(output) => output,
        None if source.has("index.html") && !has_build => return Ok(nginx::static_folder(source)),
        None => {
            return Err(GenerateError::NoStartScript);
        }
    };

    let version = NODE.version(source, package.range("node"))?;
    let installer = Installer::detect(source, &package, &version)?;
    let program = installer.program;

    let mut notes = Vec::new();
    if installer.lock_file.is_none() {
        notes.push(format!(
            "there is no lock file, so versions can change between builds; `{program} install` writes one"
        ));
    }
    let uses_npm_12 = installer.setup.contains(" npm@12");
    let lists_allowed_scripts = !package.0["allowScripts"].is_null();
    if uses_npm_12 && !lists_allowed_scripts {
        notes.push("npm 12 runs only the install scripts that `allowScripts` in package.json lists".into());
    }
    if source.has(".env.production") {
        notes.push(".env.production is part of the build, so keep secrets out of it".into());
    }
    if source.text(".npmrc")?.contains("_auth") {
        notes.push(".npmrc is part of the build, so its credentials can end up in the image".into());
    }

    let kind = if matches!(output, Output::Site(_)) { "site" } else { "app" };
    let stages = format!(
        "FROM {image} AS base\n{system}{setup}RUN install -d -o node -g node /app\nUSER node\nWORKDIR /app\n{rest}",
        image = NODE.image(&version),
        system = system_packages(&SYSTEM_PACKAGES, |name| package.has(name)),
        setup = installer.setup,
        rest = app_instructions(source, &package, &installer, &output)?,
    );
    Ok(Generated::new(format!("{title} {kind}, built with {program} on Node.js {version}"), &stages, notes))
}

/// Decides whether a project is a static site or a server, and how it is served or started. Returns `None` if there is
/// no way to start the project.
///
/// `framework` is the package name of the project's framework, or empty if it uses no known framework.
fn detect_output(
    source: &Source<'_>,
    package: &Package,
    framework: &str,
) -> Result<Option<Output>, GenerateError> {
    // The configuration file may have any of these extensions. A missing file reads as empty.
    let mut config = String::new();
    for extension in ["js", "mjs", "ts", "mts"] {
        config += &source.text(&format!("{framework}.config.{extension}"))?;
    }

    // A start script makes the project a server, unless Next.js is configured to export a static site.
    let is_static_export = framework == "next" && quoted_after(&config, "output") == Some("export");
    let declared_script = start_script(source, package);
    if !is_static_export && let Some(script) = declared_script {
        return Ok(Some(Output::Server(script)));
    }

    // Otherwise follow the framework's conventions. `static_site` takes the default output directory, and the URL
    // prefix of the files that have a content hash in their names.
    let output = match framework {
        "next" if is_static_export => static_site(&config, "out", Some("/_next/static/"), MANY_PAGES)?,
        "next" => Output::Server("next start".into()),

        "@sveltejs/kit" if package.has("@sveltejs/adapter-static") => {
            static_site(&config, "build", Some("/_app/immutable/"), MANY_PAGES)?
        }
        "@sveltejs/kit" if has_adapter(package, "@sveltejs/adapter-", "node auto") => {
            Output::Server("node build".into())
        }
        "@sveltejs/kit" => {
            return Err(GenerateError::SvelteKitAdapter);
        }

        "astro" if package.has("@astrojs/node") => Output::Server("node dist/server/entry.mjs".into()),
        "astro" if has_adapter(package, "@astrojs/", "vercel netlify cloudflare") => {
            return Err(GenerateError::AstroAdapter);
        }
        "astro" => static_site(&config, "dist", Some("/_astro/"), MANY_PAGES)?,

        "vite" if source.has("index.html") => {
            // Vite copies `public/assets` into `/assets/` too, and those files have no hash in their names.
            let hashed_prefix = if source.has("public/assets") { None } else { Some("/assets/") };
            static_site(&config, "dist", hashed_prefix, SINGLE_PAGE)?
        }

        _ => match server_file(source, package) {
            Some(file) => Output::Server(format!("node {file}")),
            None => return Ok(None),
        },
    };
    Ok(Some(output))
}

/// A site in the directory that the framework's `config` names, or else in the default one.
fn static_site(
    config: &str,
    default_directory: &str,
    hashed_prefix: Option<&'static str>,
    fallback: &'static str,
) -> Result<Output, GenerateError> {
    let directory = quoted_after(config, "outDir").unwrap_or(default_directory);
    if !is_word(directory) {
        return Err(GenerateError::InvalidOutDir { directory: directory.to_owned() });
    }
    Ok(Output::Site(Site { directory: directory.into(), hashed_prefix, fallback }))
}

fn has_adapter(package: &Package, prefix: &str, names: &str) -> bool {
    names.split(' ').any(|name| package.has(&format!("{prefix}{name}")))
}

/// The file that starts the server of a project without a framework and without a `start` script.
fn server_file<'a>(source: &Source<'_>, package: &'a Package) -> Option<&'a str> {
    if source.has("server.js") {
        return Some("server.js");
    }

    // Beside a page, a script with another name is probably for the browser.
    if source.has("index.html") && !package.has("express") {
        return None;
    }

    if let Some(main) = package.0["main"].as_str()
        && is_word(main)
        && source.has(main)
    {
        return Some(main);
    }
    ["index.js", "app.js"].into_iter().find(|file| source.has(file))
}

/// The declared way to start. It bypasses the package manager, whose shell does not pass signals on.
fn start_script(source: &Source<'_>, package: &Package) -> Option<String> {
    let command = source.procfile_command.as_deref().unwrap_or("npm start");
    let words: Vec<&str> = command.split_whitespace().filter(|word| *word != "run").collect();
    let ["npm" | "pnpm" | "yarn", name] = words[..] else { return Some(command.into()) };

    let script = package.script(name)?;
    let is_development = DEVELOPMENT_SERVERS
        .iter()
        .any(|server| script == *server || script.starts_with(&format!("{server} ")));
    if is_development {
        return None;
    }

    match package.script(&format!("pre{name}")) {
        Some(before) => Some(format!("{before} && {script}")),
        None => Some(script.to_owned()),
    }
}

/// Returns the Dockerfile instructions that install the dependencies, build the project and start it.
fn app_instructions(
    source: &Source<'_>,
    package: &Package,
    installer: &Installer,
    output: &Output,
) -> Result<String, GenerateError> {
    let Installer { install_all, install_production, .. } = installer;
    let needs_source = package.install_needs_source(source)?;
    let copy_inputs = copy_install_inputs(source, installer);

    // Copy the source after the installation, so that the installed dependencies stay cached when the source changes.
    // If the installation reads the source, it must be copied before.
    let copy_before = if needs_source { COPY_SOURCE } else { &copy_inputs };
    let copy_after = if needs_source { "" } else { COPY_SOURCE };

    let has_build = package.script("build").is_some();
    let build = if has_build {
        build_step(source, package, installer, copy_after) + "\n"
    } else {
        copy_after.to_owned()
    };

    let script = match output {
        Output::Site(site) => {
            let serve = site.stage("--from=base /app/");
            return Ok(format!("{copy_before}{install_all}{build}\n{serve}"));
        }
        Output::Server(script) => script,
    };

    // Without this header, SvelteKit assumes HTTPS and refuses forms that arrive over HTTP.
    let proxy = if package.has("@sveltejs/kit") { " PROTOCOL_HEADER=x-forwarded-proto" } else { "" };
    let run = format!(
        "ENV NODE_ENV=production HOST=0.0.0.0 PORT={PORT} PATH=/app/node_modules/.bin:$PATH{proxy}\n{}",
        start_instructions(script)
    );

    // If the development dependencies stay in the image, or if there is nothing to build, one stage is enough.
    let keeps_dev_dependencies = needs_source || runs_development_tool(source, package, script)?;
    if keeps_dev_dependencies {
        return Ok(format!(
            "{copy_before}# The image keeps devDependencies, because the project's scripts use them.\n{install_all}{run}{build}"
        ));
    }
    if !has_build {
        return Ok(format!("{copy_before}{install_production}{run}{copy_after}"));
    }

    // Build in a separate stage that has all dependencies, and copy only its result into the final image.
    let build_and_clean =
        build_step(source, package, installer, copy_after) + " && rm -rf node_modules .next/cache\n";
    Ok(format!(
        "{copy_before}\nFROM base AS build\n{install_all}{build_and_clean}\n# The final image has no devDependencies.\n\
         FROM base\n{install_production}{run}COPY --from=build --chown=node:node /app ./\n"
    ))
}

/// The instructions that copy only what the package manager reads.
fn copy_install_inputs(source: &Source<'_>, installer: &Installer) -> String {
    let mut files =
        source.existing_paths("package.json .npmrc .yarnrc .yarnrc.yml pnpm-workspace.yaml .pnpmfile.cjs");
    files.extend(installer.lock_file);

    let mut instructions = copy_for_install("node", &files);
    for path in source.existing_paths("patches .yarn/releases .yarn/plugins .yarn/patches") {
        instructions.push_str(&format!("COPY --chown=node:node {path} {path}\n"));
    }
    instructions
}

fn build_step(source: &Source<'_>, package: &Package, installer: &Installer, copy: &str) -> String {
    let adapter = if package.has("@sveltejs/adapter-auto") {
        "# This variable makes SvelteKit's adapter-auto install and use adapter-node.\nENV GCP_BUILDPACKS=1\n"
    } else {
        ""
    };
    let mount = "--mount=type=secret,id=env,target=/app/.env.production.local,uid=1000";
    format!(
        "{adapter}{ARGS_COMMENT}{copy}# The optional build secret `env` holds the variables that must stay out of the image.\n{}",
        run_build(source.settings, &[mount], &format!("{} run build", installer.program)),
    )
}

/// Whether the start script or the Procfile runs one of the devDependencies, itself or through another script.
fn runs_development_tool(
    source: &Source<'_>,
    package: &Package,
    script: &str,
) -> Result<bool, GenerateError> {
    let commands = format!("{script} {}", source.text("Procfile")?);
    let words: Vec<&str> = commands.split_whitespace().collect();

    let mut all_words = words.clone();
    for pair in words.windows(2) {
        if ["run", "pnpm", "yarn"].contains(&pair[0])
            && let Some(called_script) = package.script(pair[1])
        {
            all_words.extend(called_script.split_whitespace());
        }
    }

    let mut packages = all_words.into_iter().map(package_of_program);
    Ok(packages.any(|name| package.0["devDependencies"][name].is_string()))
}

fn package_of_program(program: &str) -> &str {
    match program {
        "tsc" => "typescript",
        "nest" => "@nestjs/cli",
        other => other,
    }
}
