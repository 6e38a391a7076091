use super::constraint::allows;
use crate::{
    DeployedImage, Generated, SettingKey, Settings, Start, default_ignore, generate_dockerfile,
    tests::{Files, Project, check, output},
};

const INDEX: (&str, &str) = ("index.php", "");
const PUBLIC: (&str, &str) = ("public/index.php", "");
const COMPOSER: (&str, &str) = ("composer.json", "{}");
const VITE: (&str, &str) = ("package.json", r#"{"scripts":{"build":"vite build"}}"#);

const LARAVEL: Project<'_> = &[
    ("composer.json", r#"{"require":{"php":"^8.2","laravel/framework":"^12.0"}}"#),
    ("artisan", ""),
    ("database/migrations/users.php", ""),
    PUBLIC,
];
const SYMFONY: Project<'_> = &[
    (
        "composer.json",
        r#"{"require":{"symfony/framework-bundle":"7.4.*","symfony/asset-mapper":"*",
            "doctrine/doctrine-migrations-bundle":"*"},"scripts":{"auto-scripts":{},"post-install-cmd":["@auto-scripts"]}}"#,
    ),
    ("bin/console", ""),
    PUBLIC,
];

/// The files in `changes` come first, so that they replace those of `project`.
fn generate_with(project: Project<'_>, changes: Project<'_>, settings: &Settings) -> Generated {
    let files = [changes, project].concat();
    generate_dockerfile(&Files(&files), "", settings).expect("the project is recognised")
}

fn generate(project: Project<'_>, changes: Project<'_>) -> Generated {
    generate_with(project, changes, &Settings::default())
}

fn setting(key: SettingKey, value: &str) -> Settings {
    let mut settings = Settings::default();
    settings.set(key, value.to_owned());
    settings
}

#[test]
fn dockerfiles_match_golden_files() {
    let cases =
        [("php", generate(&[INDEX], &[])), ("laravel", generate(LARAVEL, &[VITE, ("composer.lock", "{}")]))];
    for (name, generated) in cases {
        let path = format!("{}/src/golden/{name}.txt", env!("CARGO_MANIFEST_DIR"));
        holdfast_golden::assert_file(path, &generated.dockerfile);
    }
}

#[test]
fn constraints_follow_composer() {
    for constraint in ["^8.1", "~8.1", "~8.4.3", ">= 8.4.1", "^7.2|^8.0", "8.1 - 8.4", "8.*", "*", ">=7.4,<9"]
    {
        assert!(allows(constraint, "8.4"), "{constraint}");
    }
    for constraint in ["^7.4", "~8.2.0", ">=8.1 <8.4", "8.0 - 8.3", "8.2.* || 8.3.*", "^8.5", "8.4.1", "soon"]
    {
        assert!(!allows(constraint, "8.4"), "{constraint}");
    }
}

#[test]
fn version_follows_the_lock_file_and_the_declarations() {
    let capped = ("composer.lock", r#"{"packages":[{"name":"a/b","require":{"php":"8.0 - 8.3"}}]}"#);
    let old = ("composer.lock", r#"{"packages":[{"name":"a/b","require":{"php":"^7.2"}}]}"#);
    let cases: &[(Project<'_>, _)] = &[
        (&[INDEX, COMPOSER], "debian:trixie-slim"),
        (&[INDEX, COMPOSER, capped], "debian:bookworm-slim"),
        (&[INDEX, (".php-version", "8.2.7")], "libapache2-mod-php8.2"),
        (&[INDEX, ("composer.json", r#"{"config":{"platform":{"php":"8.1.0"}}}"#)], "holdfast.version=8.2"),
        (&[INDEX, ("composer.json", r#"{"require":{"slim/slim":"^3.1"}}"#)], "holdfast.version=8.2"),
        (&[INDEX, (".tool-versions", "php 8.3.1")], r#"image.build.version = "8.4""#),
        (&[INDEX, COMPOSER, old], r#"error: a/b requires PHP "^7.2""#),
    ];
    for (files, wanted) in cases {
        check(&output(files), &[wanted]);
    }
}

#[test]
fn deployed_version_stays_while_the_project_allows_it() {
    let labels = [("holdfast.version".to_owned(), "8.2".to_owned())].into();
    let deployed = Some(DeployedImage { labels, ..DeployedImage::default() });
    let mut settings = Settings { deployed, ..Settings::default() };
    check(&generate_with(LARAVEL, &[], &settings).description, &["PHP 8.2"]);

    let newer = ("composer.json", r#"{"require":{"php":"^8.3"}}"#);
    check(&generate_with(LARAVEL, &[newer], &settings).description, &["PHP 8.4"]);

    settings.version = Some("8.4".into());
    check(&generate_with(LARAVEL, &[], &settings).description, &["PHP 8.4"]);
}

#[test]
fn required_extensions_become_packages() {
    let lock = r#"{"packages":[{"name":"a/b","require":{"ext-pdo_odbc":"*","ext-json":"*"}}],
        "packages-dev":[{"name":"c/d","require":{"ext-xdebug":"*"}}]}"#;
    let json = ("composer.json", r#"{"require":{"ext-GD":"*"}}"#);
    check(
        &output(&[INDEX, json, ("composer.lock", lock)]),
        &["php8.4-gd", "php8.4-odbc", "!-json", "!xdebug"],
    );

    let unknown = ("composer.json", r#"{"require":{"ext-swoole":"*"}}"#);
    check(&output(&[INDEX, unknown]), &["error: composer.json requires ext-swoole"]);
}

#[test]
fn known_servers_name_the_document_root() {
    for (command, root) in [
        ("heroku-php-apache2 site/", "site"),
        ("vendor/bin/heroku-php-nginx -C nginx.conf ./site", "site"),
        ("heroku-php-nginx -C nginx.conf", "public"),
        ("php -S 0.0.0.0:$PORT -t site", "site"),
        ("php artisan serve --host 0.0.0.0", "public"),
    ] {
        let procfile = format!("web: {command}");
        let generated = generate(&[PUBLIC, COMPOSER, ("site/index.php", "")], &[("Procfile", &procfile)]);
        check(&generated.dockerfile, &[&format!("DocumentRoot /app/{root}'")]);
        assert_eq!(generated.start, Start::Command("apache2 -DFOREGROUND".into()), "{command}");
    }
}

#[test]
fn steps_before_a_development_server_stay() {
    let generated =
        generate(LARAVEL, &[("Procfile", "web: php artisan migrate --force && php artisan serve")]);
    let script = "php artisan migrate --force && php artisan config:cache && apache2 -DFOREGROUND";
    assert_eq!(generated.start, Start::Command(script.into()));
    check(&generated.notes.join("\n"), &["server for development"]);
}

#[test]
fn unclear_document_root_is_a_question() {
    check(&output(&[INDEX, PUBLIC]), &[r#"output_dir = "public""#, r#"output_dir = ".""#]);
    check(&output(&[COMPOSER]), &["error: found no index.php"]);

    let generated = generate_with(&[INDEX, PUBLIC], &[], &setting(SettingKey::OutputDir, "public"));
    check(&generated.dockerfile, &["DocumentRoot /app/public", "!nginx"]);

    let generated = generate_with(&[COMPOSER], &[], &setting(SettingKey::StartCommand, "php bot.php"));
    check(&generated.dockerfile, &[r#"CMD ["php", "bot.php"]"#, "!DocumentRoot"]);
}

#[test]
fn output_without_scripts_is_a_static_site() {
    let mut settings = setting(SettingKey::OutputDir, "build");
    settings.build_command = Some("vendor/bin/jigsaw build".into());
    let generated = generate_with(&[COMPOSER], &[], &settings);
    assert_eq!(generated.start, Start::Site(Some("build".into())));
    check(&generated.dockerfile, &["jigsaw build", "--from=build /app/build"]);

    let nested_script = ("site/admin/index.php", "");
    let generated = generate_with(&[COMPOSER, nested_script], &[], &setting(SettingKey::OutputDir, "site"));
    check(&generated.dockerfile, &["DocumentRoot /app/site", "!nginx"]);
}

#[test]
fn own_build_command_installs_nothing_again() {
    let script = "composer install --no-dev && npm ci\nnpm run prod; echo 'done'";
    let generated = generate_with(LARAVEL, &[VITE], &setting(SettingKey::BuildCommand, script));
    let (_, after_source) = generated.dockerfile.split_once(" . .\n").expect("the source is copied");
    check(
        after_source,
        &["sh -ec 'npm run prod;", "!composer install", "!npm ci", "!npm run build", "!FROM"],
    );
}

#[test]
fn linked_packages_are_installed_without_their_code() {
    let json = r#"{"repositories":[{"type":"path","url":"modules/*"},{"type":"artifact","url":"./zips/"},
        {"type":"path","url":"../outside"}]}"#;
    let files = [INDEX, ("composer.json", json), ("modules/shop/composer.json", ""), ("zips/a.zip", "")];
    check(&output(&files), &["app modules/shop/composer.json ", "app zips zips\n", "!outside"]);
}

#[test]
fn laravel_keeps_sqlite_in_a_volume() {
    let example = (".env.example", "APP_DEBUG=true\nAPP_NAME=\"My Shop\"\nSESSION_DRIVER=file # for now");
    let generated = generate(LARAVEL, &[example]);
    check(
        &generated.dockerfile,
        &[r#"APP_DEBUG="false""#, r#"APP_NAME="My Shop""#, r#"SESSION_DRIVER="file""#],
    );

    let needs = generated.needs;
    assert_eq!(needs.release_command.as_deref(), Some("php artisan migrate --force"));
    assert!(needs.env["DB_DATABASE"].starts_with(&needs.volumes["database"]));
    assert_eq!(needs.env["QUEUE_CONNECTION"], "sync");
    assert_eq!(needs.secret_formats["APP_KEY"], "hex32");
}

#[test]
fn laravel_database_follows_its_configuration() {
    let old_config =
        ("config/database.php", "'default' => env('DB_CONNECTION', 'pgsql'),\nenv('DATABASE_URL')");
    assert_eq!(generate(LARAVEL, &[old_config]).needs.postgres_variable.as_deref(), Some("DATABASE_URL"));

    let needs = generate(LARAVEL, &[(".env.example", "DB_CONNECTION=mysql\nCACHE_STORE=redis")]).needs;
    assert_eq!(Vec::from_iter(&needs.required_variables), ["DB_URL", "REDIS_URL"]);

    // A worker cannot share the volume of web.
    let needs =
        generate(LARAVEL, &[("Procfile", "web: heroku-php-apache2\nworker: php artisan queue:work")]).needs;
    assert_eq!(needs.postgres_variable.as_deref(), Some("DB_URL"));
    assert_eq!(needs.env["DB_CONNECTION"], "pgsql");
    assert_eq!(needs.env["QUEUE_CONNECTION"], "database");
}

#[test]
fn symfony_gets_its_env_file_only_if_git_has_it() {
    let env = (".env", "DATABASE_URL=\"postgresql://app@127.0.0.1/app\"");
    let generated = generate(SYMFONY, &[env, (".gitignore", "/.env.local")]);
    check(&default_ignore(&generated.dockerfile), &["\n!.env\n", "\nvar\n", "!!.env.local"]);
    check(&generated.dockerfile, &["post-install-cmd && php bin/console asset-map:compile", "!cache:warmup"]);
    assert_eq!(generated.needs.postgres_variable.as_deref(), Some("DATABASE_URL"));
    check(&generated.needs.release_command.unwrap_or_default(), &["doctrine:migrations:migrate"]);

    let generated = generate(SYMFONY, &[env, (".env.prod", ""), (".gitignore", ".env.prod")]);
    check(&default_ignore(&generated.dockerfile), &["\n!.env\n", "!\n!.env.prod"]);

    let generated = generate(SYMFONY, &[env, (".gitignore", "/.env")]);
    check(&default_ignore(&generated.dockerfile), &["!\n!.env\n"]);
    check(&generated.dockerfile, &["touch .env"]);
}

#[test]
fn packages_of_an_import_map_are_kept_between_builds() {
    let generated = generate(SYMFONY, &[("importmap.php", "<?php return [];")]);
    let wanted = [
        "RUN --mount=type=cache,target=/var/cache/importmap",
        "asset-map:compile && if [ -d assets/vendor ]",
    ];
    check(&generated.dockerfile, &wanted);
    check(&generated.build_command.unwrap_or_default(), &["asset-map:compile", "!$cache"]);

    check(&generate(SYMFONY, &[]).dockerfile, &["!importmap"]);
}

#[test]
fn own_ignore_file_is_checked_for_local_files() {
    let generated = generate(LARAVEL, &[(".dockerignore", "vendor"), ("vendor/a", ""), ("public/hot", "")]);
    check(&generated.notes.join("\n"), &["add public/hot to .dockerignore"]);
}

#[test]
fn project_values_cannot_add_instructions() {
    let json =
        r#"{"config":{"vendor-dir":"a\nRUN b"},"repositories":[{"type":"artifact","url":"a\nRUN b"}]}"#;
    check(&output(&[INDEX, ("composer.json", json), ("a\nRUN b", "")]), &["FROM", "!RUN b"]);
    check(&output(&[INDEX, ("Procfile", "web: heroku-php-apache2 ../etc")]), &["error: the document root"]);
    check(&generate(LARAVEL, &[(".env.example", "APP_NAME=a\\$b")]).dockerfile, &["!APP_NAME"]);
}

#[test]
fn debugging_in_code_is_refused_with_its_line() {
    let yii = ("web/index.php", "<?php\n\ndefined('YII_DEBUG') or define('YII_DEBUG', true);\n");
    let kirby = ("site/config/config.php", "<?php\nreturn [\n    \"debug\" => true,\n];\n");

    for file in [yii, kirby] {
        let result = generate_dockerfile(&Files(&[file, COMPOSER, INDEX]), "", &Settings::default());

        let message = result.expect_err("the project is refused").to_string();
        assert!(message.starts_with(&format!("line 3 of {} turns debugging on", file.0)), "{message}");
    }
}

#[test]
fn debugging_that_is_off_or_conditional_is_accepted() {
    for code in [
        "// defined('YII_DEBUG') or define('YII_DEBUG', true);",
        "define('YII_DEBUG', false);",
        "define('YII_DEBUG', getenv('DEBUG') === '1');",
        "if ($isLaptop) {\n    define('YII_DEBUG', true);\n}",
        "if ($isLaptop) define('YII_DEBUG', true);",
    ] {
        let generated = generate(&[COMPOSER, ("web/index.php", code)], &[]);

        assert!(generated.dockerfile.contains("DocumentRoot /app/web"), "{code}");
    }
}

#[test]
fn details_of_errors_get_a_note() {
    let generated =
        generate(&[COMPOSER, ("public/index.php", "$app->addErrorMiddleware(true, true, true);")], &[]);

    let note = "line 1 of public/index.php shows the details of errors to visitors; set it to false";
    assert!(generated.notes.iter().any(|it| it == note), "{:?}", generated.notes);
}
