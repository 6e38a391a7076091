//! What Holdfast knows about frameworks and libraries. One more framework is one more row.

use super::package::Package;
use crate::{
    error::GenerateError,
    nginx::{MANY_PAGES, SINGLE_PAGE},
    source::{Source, lines},
    syntax::is_word,
};

/// A framework. All lists in a row are separated by spaces.
pub(super) struct Framework {
    /// The name with its article, as in `an Astro`.
    pub title: &'static str,
    /// The packages that a project must all have. `|` separates the names that one package has had.
    packages: &'static str,
    /// The name of the configuration file without its extension.
    config: &'static str,
    /// The command that builds a project which has no `build` script.
    pub build: &'static str,
    /// The script that is preferred to `build`.
    pub build_script: Option<&'static str>,
    /// A variable of the build, as `NAME=value`.
    pub build_env: &'static str,
    /// The instructions that install what the build would otherwise install each time. They see `build_env`, but no source.
    pub before_source: &'static str,
    /// The script that fits the server that the build has written to the edge.
    pub after_build: &'static str,
    /// The variables of the server, as they stand after `ENV`.
    pub server_env: &'static str,
    /// The server that the build can make.
    pub server: Option<Server>,
    /// The static site that the build can make.
    pub site: Option<Site>,
    /// Whether the build runs the code of the app.
    pub build_runs_app: bool,
    /// Whether the server loads tools that projects list in `devDependencies`.
    pub needs_development_tools: bool,
    /// Whether projects also use it for a library or a server, so that it does not prove a site.
    pub is_bundler: bool,
}

/// The production server of a framework.
pub(super) struct Server {
    /// The command. It gets the file as its last word if `takes_file` is set.
    pub command: &'static str,
    pub takes_file: bool,
    /// The patterns of the files of which the build writes one, as `find -path` takes them.
    pub files: &'static str,
    /// The source file in which projects choose their port.
    pub entry: &'static str,
    /// Whether the build copies `package.json` into its output, for which the script `start` is written.
    pub has_own_package: bool,
}

/// The static site of a framework.
pub(super) struct Site {
    /// The folders in which the site is looked for first. They may have the shell's wildcards.
    pub folders: &'static str,
    /// The start of the paths whose file names have a hash of their content.
    pub hashed_prefix: Option<&'static str>,
    pub fallback: &'static str,
    /// Texts of the configuration or the build script that rule the server out, unless a variable has a say.
    pub signs: &'static str,
    /// Texts with which the build may make a site instead of the server.
    pub hints: &'static str,
    /// The pattern of a file that only the build of a site writes, if that build also leaves the server's files.
    pub marker: Option<&'static str>,
}

const fn framework(title: &'static str, packages: &'static str, build: &'static str) -> Framework {
    Framework {
        title,
        packages,
        config: "",
        build,
        build_script: None,
        build_env: "",
        before_source: "",
        after_build: "",
        server_env: "",
        server: None,
        site: None,
        build_runs_app: false,
        needs_development_tools: false,
        is_bundler: false,
    }
}

const fn node(files: &'static str) -> Server {
    Server { command: "node", takes_file: true, files, entry: "", has_own_package: false }
}

const fn program(command: &'static str, files: &'static str) -> Server {
    Server { command, takes_file: false, files, entry: "", has_own_package: false }
}

const fn pages(folders: &'static str, hashed_prefix: Option<&'static str>) -> Site {
    Site { folders, hashed_prefix, fallback: MANY_PAGES, signs: "", hints: "", marker: None }
}

const fn single_page(folders: &'static str, hashed_prefix: Option<&'static str>) -> Site {
    Site { fallback: SINGLE_PAGE, ..pages(folders, hashed_prefix) }
}

/// The row of a framework that only makes static sites.
const fn generator(
    title: &'static str,
    packages: &'static str,
    build: &'static str,
    site: Site,
) -> Framework {
    Framework { site: Some(site), ..framework(title, packages, build) }
}

/// The row of a tool that bundles sites, and other things too.
const fn bundler(title: &'static str, packages: &'static str, build: &'static str, site: Site) -> Framework {
    Framework { is_bundler: true, ..generator(title, packages, build, site) }
}

/// A site in a folder that no framework suggests.
pub(super) const ANY_SITE: Site = single_page("dist build", None);

const NITRO_SERVER: Server = node(".output/server/index.mjs");
const SVELTEKIT_SITE: Site = Site { hints: "adapter-static", ..pages("build", Some("/_app/immutable/")) };
const SVELTEKIT: Framework = Framework {
    config: "svelte.config",
    // Without this header, SvelteKit assumes HTTPS and refuses forms that arrive over HTTP.
    server_env: "PROTOCOL_HEADER=x-forwarded-proto",
    server: Some(program("node build", "build/index.js")),
    build_runs_app: true,
    ..framework("a SvelteKit", "@sveltejs/kit @sveltejs/adapter-node", "vite build")
};
/// Only adapter-auto knows the version that suits it. It installs that, logs a line, and would then begin its work.
const INSTALL_SVELTEKIT_ADAPTER: &str = r#"# adapter-auto installs adapter-node here, so that a change of the source keeps it. After a failure, the build tries again.
RUN node -e 'import("@sveltejs/adapter-auto").then((it) => it.default().adapt({ log: { info: () => process.exit() } }))' || true
"#;
/// Without `security.allowedDomains`, Astro takes each request for one to localhost, and refuses all forms. The empty
/// pattern is its setting for a proxy that checks the host names, as the edge does. A project's own list stays.
const ALLOW_ASTRO_DOMAINS: &str = r#"find . -name node_modules -prune -o -path '*/server/*.mjs' -exec sed -i -E 's/("?allowedDomains"?: ?)\[\]/\1[{ }]/' {} +"#;
const ANGULAR_SITE: Site =
    single_page("dist/*/browser dist/browser", Some("/(main|chunk|polyfills|styles)-[A-Z0-9]+[.](js|css)$"));
const REMIX_SITE: Site = Site {
    signs: "ssr:false",
    hints: "ssr:false ssr:process ssr:!",
    ..single_page("build/client", Some("/assets/"))
};

/// The first row that fits decides, so a framework stands before the tools that it is built on.
const FRAMEWORKS: &[Framework] = &[
    Framework {
        config: "next.config",
        server: Some(program("next start", "*/BUILD_ID")),
        site: Some(Site {
            signs: r#"output:"export" nextexport"#,
            hints: r#""export""#,
            marker: Some("*/export-detail.json"),
            ..pages("out", Some("/_next/static/"))
        }),
        build_runs_app: true,
        ..framework("a Next.js", "next", "next build")
    },
    Framework {
        config: "nuxt.config",
        server: Some(NITRO_SERVER),
        site: Some(Site {
            signs: "nuxtgenerate nuxigenerate",
            hints: r#"static" static:true _pages" -pages" --prerender"#,
            ..pages(".output/public dist", Some("/_nuxt/"))
        }),
        ..framework("a Nuxt", "nuxt", "nuxt build")
    },
    Framework { site: Some(SVELTEKIT_SITE), ..SVELTEKIT },
    Framework {
        packages: "@sveltejs/kit @sveltejs/adapter-static",
        server: None,
        site: Some(SVELTEKIT_SITE),
        ..SVELTEKIT
    },
    // This variable makes adapter-auto install and use adapter-node.
    Framework {
        packages: "@sveltejs/kit @sveltejs/adapter-auto",
        build_env: "GCP_BUILDPACKS=1",
        before_source: INSTALL_SVELTEKIT_ADAPTER,
        ..SVELTEKIT
    },
    Framework { packages: "@sveltejs/kit", ..SVELTEKIT },
    Framework {
        config: "astro.config",
        after_build: ALLOW_ASTRO_DOMAINS,
        server: Some(node("dist/server/entry.mjs")),
        ..framework("an Astro", "astro @astrojs/node", "astro build")
    },
    generator("an Astro", "astro", "astro build", pages("dist", Some("/_astro/"))),
    Framework {
        config: "angular",
        build_script: Some("build:ssr"),
        server: Some(node("dist/*server/server.mjs dist/*server/main.js")),
        site: Some(Site { hints: r#""outputMode":"static" "ssr":false"#, ..ANGULAR_SITE }),
        ..framework("an Angular", "@angular/core @angular/ssr|@nguniversal/express-engine", "ng build")
    },
    Framework { config: "angular", ..generator("an Angular", "@angular/core", "ng build", ANGULAR_SITE) },
    Framework {
        config: "react-router.config",
        server: Some(Server { command: "react-router-serve", ..node("build/server/index.js") }),
        site: Some(REMIX_SITE),
        ..framework("a React Router", "@react-router/dev", "react-router build")
    },
    Framework {
        config: "vite.config",
        server: Some(Server { command: "remix-serve", ..node("build/server/index.js build/index.js") }),
        site: Some(REMIX_SITE),
        ..framework("a Remix", "@remix-run/dev", "remix vite:build")
    },
    Framework {
        config: "app.config",
        server: Some(NITRO_SERVER),
        site: Some(Site { hints: r#"static""#, ..pages(".output/public", None) }),
        ..framework("a SolidStart", "@solidjs/start", "vinxi build")
    },
    Framework {
        server: Some(NITRO_SERVER),
        ..framework("a TanStack Start", "@tanstack/react-start|@tanstack/solid-start", "vite build")
    },
    Framework {
        server: Some(Server { entry: "src/main.ts", ..node("dist/main.js dist/src/main.js") }),
        ..framework("a Nest", "@nestjs/core|@nestjs/cli", "nest build")
    },
    Framework {
        server: Some(program("strapi start", "")),
        needs_development_tools: true,
        ..framework("a Strapi", "@strapi/strapi|strapi", "strapi build")
    },
    Framework {
        server_env: "LOG_LEVEL=info SESSION_DRIVER=cookie",
        server: Some(Server { has_own_package: true, ..node("build/bin/server.js build/server.js") }),
        ..framework("an AdonisJS", "@adonisjs/core", "node ace build")
    },
    Framework { server: Some(NITRO_SERVER), ..framework("a Nitro", "nitropack|nitro", "nitro build") },
    generator("a Gatsby", "gatsby", "gatsby build", pages("public", Some("/static/"))),
    generator("a Docusaurus", "@docusaurus/core", "docusaurus build", pages("build", Some("/assets/"))),
    generator("an Eleventy", "@11ty/eleventy", "eleventy", pages("_site dist public", None)),
    generator("a Hexo", "hexo", "hexo generate", pages("public", None)),
    Framework {
        // A `homepage` in package.json would make the pages ask for their files at another address.
        build_env: "PUBLIC_URL=/",
        ..generator(
            "a Create React App",
            "react-scripts",
            "react-scripts build",
            single_page("build", Some("/static/")),
        )
    },
    generator("a Vue CLI", "@vue/cli-service", "vue-cli-service build", single_page("dist", None)),
    generator("an Ember", "ember-cli", "ember build --environment=production", single_page("dist", None)),
    bundler("a Vite", "vite", "vite build", single_page("dist", Some("/assets/"))),
    Framework {
        build_script: Some("docs:build"),
        ..bundler(
            "a VitePress",
            "vitepress",
            "",
            pages(".vitepress/dist */.vitepress/dist", Some("/assets/")),
        )
    },
    Framework {
        build_script: Some("docs:build"),
        ..bundler("a VuePress", "vuepress", "", pages(".vuepress/dist */.vuepress/dist", None))
    },
    bundler("an Rsbuild", "@rsbuild/core", "rsbuild build", single_page("dist", None)),
    bundler("a Parcel", "parcel|parcel-bundler", "", single_page("dist", None)),
    bundler("a webpack", "webpack", "webpack --mode production", ANY_SITE),
];

/// The packages with which a project answers requests itself.
pub(super) const SERVER_LIBRARIES: &str = "express fastify koa hono @hapi/hapi restify polka elysia h3 socket.io \
     @apollo/server apollo-server graphql-yoga @feathersjs/feathers";

/// What a package needs in production. All lists in a row are separated by spaces.
pub(super) struct Library {
    /// The packages that a project must all have. `|` separates packages of which one is enough.
    pub packages: &'static str,
    /// A file that shows that the project has set them up. Absent means that having the packages is enough.
    pub config: Option<&'static str>,
    /// The variables, each as `NAME=value`.
    pub env: &'static str,
    /// The secrets that may have any random value.
    pub secrets: &'static str,
    /// The directories of the app in which it keeps data, each as `volume=directory`.
    pub volumes: &'static str,
    /// The command that migrates its database.
    pub release: Option<&'static str>,
    /// The variable in which it expects the URL of a PostgreSQL database.
    pub postgres_variable: Option<&'static str>,
}

const fn library(packages: &'static str, env: &'static str, secrets: &'static str) -> Library {
    Library { packages, config: None, env, secrets, volumes: "", release: None, postgres_variable: None }
}

/// The packages that need more than an image.
pub(super) const LIBRARIES: &[Library] = &[
    library("next-auth", "NEXTAUTH_URL=${routes.web.url} NEXTAUTH_SECRET=${secrets.AUTH_SECRET}", ""),
    library("next-auth|@auth/sveltekit|@auth/express", "AUTH_TRUST_HOST=true", "AUTH_SECRET"),
    library("better-auth", "BETTER_AUTH_URL=${routes.web.url}", "BETTER_AUTH_SECRET"),
    library("nuxt-auth-utils", "", "NUXT_SESSION_PASSWORD"),
    library("payload", "", "PAYLOAD_SECRET"),
    library("@angular/ssr", "NG_ALLOWED_HOSTS=${routes.web.host}", ""),
    library("@adonisjs/core", "APP_URL=${routes.web.url}", "APP_KEY"),
    Library {
        config: Some("config/database.ts"),
        release: Some("node build/ace.js migration:run --force"),
        ..library("@adonisjs/lucid", "", "")
    },
    Library { volumes: "data=.data", ..library("@nuxthub/core", "", "") },
    Library { release: Some("nuxt-db migrate"), ..library("@nuxthub/core drizzle-orm", "", "") },
    Library {
        volumes: "uploads=public/uploads",
        ..library(
            "@strapi/strapi",
            "",
            "APP_KEYS API_TOKEN_SALT ADMIN_JWT_SECRET JWT_SECRET TRANSFER_TOKEN_SALT",
        )
    },
    Library { volumes: "data=.tmp", ..library("@strapi/strapi better-sqlite3", "", "") },
    Library {
        postgres_variable: Some("DATABASE_URL"),
        ..library("@strapi/strapi pg", "DATABASE_CLIENT=postgres", "")
    },
];

/// The framework of a package.
pub(super) fn detect(package: &Package) -> Option<&'static Framework> {
    FRAMEWORKS.iter().find(|framework| {
        framework.packages.split(' ').all(|names| names.split('|').any(|name| package.has(name)))
    })
}

/// The folder that the sites of a framework are usually in, as an example for the user.
pub(super) fn usual_folder(framework: Option<&Framework>) -> &'static str {
    let folders = framework.and_then(|it| it.site.as_ref()).map_or("", |site| site.folders);
    folders.split(' ').find(|folder| is_word(folder)).unwrap_or("dist")
}

/// Refuses a project whose build is for a platform such as Vercel.
pub(super) fn check_adapter(package: &Package) -> Result<(), GenerateError> {
    let has_usable_adapter =
        package.has_any("@sveltejs/adapter-node @sveltejs/adapter-static @sveltejs/adapter-auto");
    if package.has("@sveltejs/kit") && !has_usable_adapter {
        return Err(GenerateError::SvelteKitAdapter);
    }
    if package.has_any("@astrojs/vercel @astrojs/netlify @astrojs/cloudflare")
        && !package.has("@astrojs/node")
    {
        return Err(GenerateError::AstroAdapter);
    }
    Ok(())
}

impl Framework {
    /// The name of the project's configuration file.
    pub fn config_file(&self, source: &Source<'_>) -> Option<String> {
        if self.config.is_empty() {
            return None;
        }
        let names =
            ["js", "mjs", "cjs", "ts", "mts", "json"].map(|extension| format!("{}.{extension}", self.config));
        names.into_iter().find(|name| source.has(name))
    }

    /// The lines of the configuration file that are no comments.
    pub fn config_text(&self, source: &Source<'_>) -> Result<String, GenerateError> {
        let Some(name) = self.config_file(source) else { return Ok(String::new()) };
        let text = source.text(&name)?;
        let code: Vec<&str> =
            lines(&text).filter(|line| !line.starts_with('*') && !line.starts_with("/*")).collect();
        Ok(code.join("\n").replace(['\'', '`'], "\""))
    }
}
