//! Node.js: a server, or a site that is built with Node.js and served by nginx.

use super::{
    nginx::{self, MANY_PAGES, SINGLE_PAGE, Site},
    node_packages::{Installer, Package},
    source::{Source, quoted_after},
    syntax::{ARGS_COMMENT, Generated, PORT, copy_for_install, is_word, start, system_packages},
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

pub(super) fn generate(source: &Source<'_>) -> Result<Generated, String> {
    let json = serde_json::from_str(&source.text("package.json")?);
    let package = Package(json.map_err(|error| format!("package.json is not valid JSON: {error}"))?);
    let (framework, title) =
        FRAMEWORKS.into_iter().find(|(name, _)| package.has(name)).unwrap_or(("", "a Node.js"));
    let has_build = package.script("build").is_some();
    let output = match output(source, &package, framework)? {
        Some(Output::Site(_)) if !has_build => {
            return Err("package.json has no `build` script; add one that builds the site".into());
        }
        Some(output) => output,
        None if source.has("index.html") && !has_build => return Ok(nginx::static_folder(source)),
        None => {
            return Err("found no `start` script for production, server.js, index.js or known framework; \
                add a `start` script to package.json, or a Dockerfile"
                .into());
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
    if installer.setup.contains(" npm@12") && package.0["allowScripts"].is_null() {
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
        rest = stages(source, &package, &installer, &output)?,
    );
    Ok(Generated::new(format!("{title} {kind}, built with {program} on Node.js {version}"), &stages, notes))
}

fn output(source: &Source<'_>, package: &Package, framework: &str) -> Result<Option<Output>, String> {
    let mut config = String::new();
    for extension in ["js", "mjs", "ts", "mts"] {
        config += &source.text(&format!("{framework}.config.{extension}"))?;
    }
    let site = |default, hashed, fallback| {
        let directory = quoted_after(&config, "outDir").unwrap_or(default);
        if !is_word(directory) {
            return Err(format!(
                "`outDir` is {directory:?}, which is not a plain path; change it, or add a Dockerfile"
            ));
        }
        Ok(Some(Output::Site(Site { directory: directory.into(), hashed, fallback })))
    };
    let server = |script: &str| Ok(Some(Output::Server(script.into())));
    let has_adapter =
        |prefix, names: &str| names.split(' ').any(|name| package.has(&format!("{prefix}{name}")));
    match (framework, start_script(source, package)) {
        ("next", _) if quoted_after(&config, "output") == Some("export") => {
            site("out", Some("/_next/static/"), MANY_PAGES)
        }
        (_, Some(script)) => server(&script),
        ("next", _) => server("next start"),
        ("@sveltejs/kit", _) if package.has("@sveltejs/adapter-static") => {
            site("build", Some("/_app/immutable/"), MANY_PAGES)
        }
        ("@sveltejs/kit", _) if has_adapter("@sveltejs/adapter-", "node auto") => server("node build"),
        ("@sveltejs/kit", _) => {
            Err("SvelteKit's adapter is for another platform; use @sveltejs/adapter-node".into())
        }
        ("astro", _) if package.has("@astrojs/node") => server("node dist/server/entry.mjs"),
        ("astro", _) if has_adapter("@astrojs/", "vercel netlify cloudflare") => {
            Err("Astro's adapter is for another platform; run `npx astro add node`".into())
        }
        ("astro", _) => site("dist", Some("/_astro/"), MANY_PAGES),
        // Vite copies `public/assets` to the same directory as its hashed files.
        ("vite", _) if source.has("index.html") => {
            site("dist", (!source.has("public/assets")).then_some("/assets/"), SINGLE_PAGE)
        }
        _ if source.has("server.js") => server("node server.js"),
        // Beside a page, a script with another name is probably for the browser.
        _ if source.has("index.html") && !package.has("express") => Ok(None),
        _ => {
            let mut files = package.0["main"].as_str().into_iter().chain(["index.js", "app.js"]);
            Ok(files
                .find(|file| is_word(file) && source.has(file))
                .map(|file| Output::Server(format!("node {file}"))))
        }
    }
}

/// The declared way to start. It bypasses the package manager, whose shell does not pass signals on.
fn start_script(source: &Source<'_>, package: &Package) -> Option<String> {
    let command = source.procfile_command.as_deref().unwrap_or("npm start");
    let words: Vec<&str> = command.split_whitespace().filter(|word| *word != "run").collect();
    let ["npm" | "pnpm" | "yarn", name] = words[..] else { return Some(command.into()) };
    let script = package.script(name)?;
    let before = package.script(&format!("pre{name}")).map(|it| format!("{it} && ")).unwrap_or_default();
    let is_development =
        DEVELOPMENT_SERVERS.iter().any(|it| script == *it || script.starts_with(&format!("{it} ")));
    (!is_development).then(|| before + script)
}

/// The instructions from the first `COPY` on.
fn stages(
    source: &Source<'_>,
    package: &Package,
    installer: &Installer,
    output: &Output,
) -> Result<String, String> {
    let Installer { install_all, install_production, .. } = installer;
    let needs_source = package.install_needs_source(source)?;
    let mut files =
        source.present("package.json .npmrc .yarnrc .yarnrc.yml pnpm-workspace.yaml .pnpmfile.cjs");
    files.extend(installer.lock_file);
    let mut inputs = copy_for_install("node", &files);
    let directories = source.present("patches .yarn/releases .yarn/plugins .yarn/patches");
    inputs.extend(directories.iter().map(|path| format!("COPY --chown=node:node {path} {path}\n")));
    let (inputs, copy) = if needs_source { (COPY_SOURCE, "") } else { (inputs.as_str(), COPY_SOURCE) };
    let build = |then| {
        package
            .script("build")
            .map_or(copy.to_owned(), |_| build_step(package, installer, copy) + then + "\n")
    };
    let script = match output {
        Output::Site(site) => {
            return Ok(format!("{inputs}{install_all}{}\n{}", build(""), site.stage("--from=base /app/")));
        }
        Output::Server(script) => script,
    };
    // Without this header, SvelteKit assumes HTTPS and refuses forms that arrive over HTTP.
    let proxy = if package.has("@sveltejs/kit") { " PROTOCOL_HEADER=x-forwarded-proto" } else { "" };
    let run = format!(
        "ENV NODE_ENV=production HOST=0.0.0.0 PORT={PORT} PATH=/app/node_modules/.bin:$PATH{proxy}\n{}",
        start(script)
    );
    Ok(if needs_source || runs_development_tool(source, package, script)? {
        format!(
            "{inputs}# The image keeps devDependencies, because the project's scripts use them.\n{install_all}{run}{}",
            build("")
        )
    } else if package.script("build").is_some() {
        format!(
            "{inputs}\nFROM base AS build\n{install_all}{}\n# The final image has no devDependencies.\n\
             FROM base\n{install_production}{run}COPY --from=build --chown=node:node /app ./\n",
            build(" && rm -rf node_modules .next/cache"),
        )
    } else {
        format!("{inputs}{install_production}{run}{copy}")
    })
}

fn build_step(package: &Package, installer: &Installer, copy: &str) -> String {
    let adapter = if package.has("@sveltejs/adapter-auto") {
        "# This variable makes SvelteKit's adapter-auto install and use adapter-node.\nENV GCP_BUILDPACKS=1\n"
    } else {
        ""
    };
    format!(
        "{adapter}{ARGS_COMMENT}{copy}# The optional build secret `env` holds the variables that must stay out of the image.\n\
         RUN --mount=type=secret,id=env,target=/app/.env.production.local,uid=1000 \\\n    {} run build",
        installer.program,
    )
}

/// Whether the start script or the Procfile runs one of the devDependencies, itself or through another script.
fn runs_development_tool(source: &Source<'_>, package: &Package, script: &str) -> Result<bool, String> {
    let commands = format!("{script} {}", source.text("Procfile")?);
    let words: Vec<&str> = commands.split_whitespace().collect();
    let calls = words.windows(2).filter(|pair| ["run", "pnpm", "yarn"].contains(&pair[0]));
    let called = calls.filter_map(|pair| package.script(pair[1])).flat_map(str::split_whitespace);
    let mut packages = words.iter().copied().chain(called).map(|word| match word {
        "tsc" => "typescript",
        "nest" => "@nestjs/cli",
        word => word,
    });
    Ok(packages.any(|name| package.0["devDependencies"][name].is_string()))
}
