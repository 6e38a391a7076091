use super::*;
use crate::{
    Deployed, DeployedImage, Folder, Settings,
    tests::{Files, check},
};

type Paths<'a> = &'a [(&'a str, &'a str)];

const DOCKERFILE: (&str, &str) = ("Dockerfile", "FROM node:24\nEXPOSE 3000\nCMD [\"node\", \"server.js\"]\n");
const SITE: (&str, &str) = ("index.html", "<p>Shop</p>");
const DATABASES: (&str, &str) =
    ("compose.yaml", "services:\n  db: { image: 'postgres:18' }\n  mail: { image: 'axllent/mailpit' }\n");
const BUILT: &str = "services:\n  app: { build: . }\n  db: { image: 'postgres:18' }\n";
const DEVELOPMENT: &str = "services:\n  web: { build: ., command: npm run dev, volumes: ['.:/app'] }\n  db: { image: 'postgres:18' }\n";

/// The input for a folder in which the user has named nothing.
fn input<'a>(folder: &'a dyn Folder) -> Input<'a> {
    let listing = Listing::of(folder, "");
    let mut files = Vec::new();
    for name in listing.default_compose_files() {
        files.push(File { text: listing.text(&name).expect("a text"), name });
    }
    Input {
        folder,
        files,
        directory: String::new(),
        directory_name: "shop".into(),
        app: None,
        env_files: Vec::new(),
        profiles: Vec::new(),
        port: None,
        publish: BTreeSet::new(),
        deployed: Deployed::default(),
        named_paths: Vec::new(),
        purpose: Default::default(),
        settings: Settings::default(),
    }
}

fn text_of(outcome: Outcome) -> String {
    let (mut text, messages, kind) = match outcome {
        Ok(translation) => (translation.text, translation.notes, "note"),
        Err(errors) => (String::new(), errors, "error"),
    };
    for message in messages {
        text += &format!("{kind}: {message}\n");
    }
    text
}

fn output(files: Paths<'_>) -> String {
    text_of(translate_found(&input(&Files(files))))
}

/// The files of each choice, if the user is asked.
fn choices(files: Paths<'_>) -> Vec<String> {
    let mut all = Vec::new();
    for error in translate_found(&input(&Files(files))).err().unwrap_or_default() {
        let Topic::Question(question) = error.topic else { continue };
        for choice in question.choices {
            let Answer::Files(paths) = choice.answer else { panic!("{choice:?} names no files") };
            all.push(paths.join(" "));
        }
    }
    all
}

/// A release with these processes and a built image, which has this label of files.
fn release(processes: &[&str], label: Option<&str>) -> DeployedRelease {
    let labels = label.into_iter().map(|paths| (FILES_LABEL.to_owned(), paths.to_owned())).collect();
    DeployedRelease {
        commands: processes.iter().map(|name| (name_of(name), Vec::new())).collect(),
        image: Some(DeployedImage { labels, ..DeployedImage::default() }),
        ..DeployedRelease::default()
    }
}

fn output_after(release: DeployedRelease, files: Paths<'_>) -> String {
    let deployed = Deployed { release: Some(release), ..Deployed::default() };
    text_of(translate_found(&Input { deployed, ..input(&Files(files)) }))
}

#[test]
fn databases_of_a_laptop_do_not_hide_the_app() {
    for app in [DOCKERFILE, SITE] {
        let wanted =
            ["[processes.web]", "!processes.db", "left aside", "needs db or mail", "-f compose.yaml"];
        check(&output(&[DATABASES, app]), &wanted);
    }
}

#[test]
fn refusal_of_the_app_names_the_compose_file_that_is_left_aside() {
    let text = output(&[DATABASES, ("pom.xml", "<project/>")]);
    check(&text, &["error: compose.yaml:1: left aside", "-f compose.yaml", "!processes.db"]);
}

#[test]
fn compose_file_that_describes_the_app_needs_no_question() {
    let site = "services:\n  site: { image: nginx, volumes: ['./index.html:/www/index.html:ro'] }\n";
    check(&output(&[DATABASES]), &["[processes.db]", "!left aside"]);
    check(&output(&[("compose.yaml", site), SITE]), &["[processes.site]", "!left aside"]);
    check(&output(&[("compose.yaml", BUILT), DOCKERFILE]), &["[processes.db]", "!left aside", "!labels"]);
}

#[test]
fn development_server_and_local_image_are_left_aside() {
    let local = "services:\n  frontend: { image: my-shop }\n";
    check(
        &output(&[("compose.yaml", DEVELOPMENT), DOCKERFILE]),
        &["runs a development server", "!processes.db"],
    );
    check(&output(&[("compose.yaml", local), DOCKERFILE]), &["local image my-shop", "[processes.web]"]);
}

#[test]
fn development_file_is_asked_about_if_the_folder_cannot_replace_it() {
    let with_worker = format!("{DEVELOPMENT}  worker: {{ build: ., command: work }}\n");
    assert_eq!(choices(&[("compose.yaml", &with_worker), DOCKERFILE]), ["Dockerfile", "compose.yaml"]);
}

#[test]
fn built_service_with_the_settings_of_a_laptop_is_a_question() {
    for variable in ["DJANGO_SETTINGS_MODULE=shop.settings.dev", "APP_ENV=local", "FLASK_DEBUG=1"] {
        let compose = format!("services:\n  app: {{ build: ., environment: ['{variable}'] }}\n");
        assert_eq!(choices(&[("compose.yaml", &compose), DOCKERFILE]), ["Dockerfile", "compose.yaml"]);
    }

    let production = "services:\n  app: { build: ., environment: [DJANGO_SETTINGS_MODULE=dev.settings] }\n";
    check(&output(&[("compose.yaml", production), DOCKERFILE]), &["[processes.app]"]);
}

#[test]
fn conflict_of_dockerfile_and_procfile_is_part_of_the_question() {
    let compose = ("compose.yaml", "services:\n  app: { image: 'ghcr.io/acme/shop' }\n");
    let files = [compose, DOCKERFILE, ("Procfile", "web: node other.js\n")];
    assert_eq!(choices(&files), ["Dockerfile", "Dockerfile Procfile", "compose.yaml"]);
    check(&output(&files), &["only ready images", "node other.js"]);
}

#[test]
fn ready_image_beside_a_dockerfile_is_a_question() {
    let compose = ("compose.yaml", "services:\n  app: { image: 'ghcr.io/acme/shop' }\n");
    assert_eq!(choices(&[compose, DOCKERFILE]), ["Dockerfile", "compose.yaml"]);
    assert_eq!(choices(&[compose]), [""; 0]);
}

#[test]
fn refused_compose_file_keeps_its_errors_and_offers_the_dockerfile() {
    let needing = |variables| format!("services:\n  app: {{ build: ., command: 'serve {variables}' }}\n");
    let many = needing("$A $B $C");
    assert_eq!(choices(&[("compose.yaml", &many), DOCKERFILE]), ["Dockerfile", "compose.yaml"]);
    check(&output(&[("compose.yaml", &many), DOCKERFILE]), &["the variable C is not set"]);
    assert_eq!(choices(&[("compose.yaml", &needing("$A")), DOCKERFILE]), [""; 0]);
}

#[test]
fn files_for_production_and_development_are_told_apart() {
    let addition = ("compose.prod.yaml", "services:\n  app: { restart: always }\n");
    assert_eq!(
        choices(&[("compose.yaml", BUILT), addition, DOCKERFILE]),
        ["compose.yaml compose.prod.yaml", "Dockerfile", "compose.yaml"]
    );
    assert_eq!(choices(&[DATABASES, ("compose.prod.yaml", BUILT), DOCKERFILE])[0], "compose.prod.yaml");
    assert_eq!(choices(&[DATABASES, ("docker-compose.yml", BUILT), DOCKERFILE])[0], "docker-compose.yml");

    let watching = ("compose.override.yaml", "services:\n  app: { command: nodemon, volumes: ['.:/app'] }\n");
    assert_eq!(
        choices(&[("compose.yaml", BUILT), watching, DOCKERFILE]),
        ["compose.yaml", "Dockerfile", "compose.yaml compose.override.yaml"]
    );
}

#[test]
fn dockerfile_in_another_place_is_a_question() {
    assert_eq!(choices(&[SITE, ("docker/Dockerfile", DOCKERFILE.1)]), ["docker/Dockerfile", "index.html"]);
    assert_eq!(choices(&[DOCKERFILE, ("Dockerfile.prod", DOCKERFILE.1)]), ["Dockerfile.prod", "Dockerfile"]);
    assert_eq!(choices(&[DOCKERFILE, ("docker/Dockerfile", DOCKERFILE.1)]), [""; 0]);
}

#[test]
fn app_has_the_name_in_the_compose_file_that_is_left_aside() {
    let compose = format!("name: store\n{}", DATABASES.1);
    let files = [("compose.yaml", compose.as_str()), DOCKERFILE];
    check(&output(&files), &["app = \"store\"", "left aside"]);

    let named_paths = vec!["Dockerfile".to_owned()];
    let named = translate_found(&Input { named_paths, ..input(&Files(&files)) });
    check(&text_of(named), &["app = \"store\"", "!processes.db"]);
}

#[test]
fn file_that_is_left_aside_reads_no_variable_of_the_shell() {
    struct Guarded<'a>(Files<'a>);
    impl Folder for Guarded<'_> {
        fn read(&self, path: &str) -> Result<crate::Entry, crate::ReadError> {
            self.0.read(path)
        }
        fn variable(&self, name: &str) -> Option<String> {
            assert_ne!(name, "PASSWORD");
            None
        }
    }

    let compose = ("compose.yaml", "services:\n  db: { image: postgres, environment: ['P=$PASSWORD'] }\n");
    check(&text_of(translate_found(&input(&Guarded(Files(&[compose, DOCKERFILE]))))), &["left aside"]);
}

#[test]
fn app_that_version_1_0_deployed_keeps_its_files() {
    let from_compose =
        output_after(release(&["web", "db"], None), &[("compose.yaml", DEVELOPMENT), DOCKERFILE]);
    check(&from_compose, &["[processes.db]", "still used", "-f Dockerfile"]);

    for compose in [BUILT, DEVELOPMENT, DATABASES.1] {
        let from_dockerfile = output_after(release(&["web"], None), &[("compose.yaml", compose), DOCKERFILE]);
        check(&from_dockerfile, &["[processes.web]", "!processes.db", "not what the app was deployed from"]);
    }

    // A service that is added to a Compose file is deployed.
    let grown = BUILT.replace("app:", "web:");
    check(
        &output_after(release(&["web"], None), &[("compose.yaml", &grown), DOCKERFILE]),
        &["[processes.db]"],
    );
    check(&output_after(release(&["web"], None), &[SITE, ("docker/Dockerfile", "")]), &["[processes.web]"]);
}

#[test]
fn label_keeps_the_named_files() {
    let files =
        [DATABASES, ("deploy/compose.prod.yaml", &BUILT.replace("build: .", "build: ..")), DOCKERFILE];
    let kept = output_after(release(&["app", "db"], Some("deploy/compose.prod.yaml")), &files);
    check(&kept, &["app = \"shop\"", "[processes.app]", "keeps that", "context = \".\""]);
    check(&kept, &["\"holdfast.files\" = \"deploy/compose.prod.yaml\""]);

    let plain = output_after(release(&["web"], Some("Dockerfile")), &[("compose.yaml", BUILT), DOCKERFILE]);
    check(&plain, &["[processes.web]", "!processes.db", "-f compose.yaml"]);
}

#[test]
fn label_with_missing_or_outside_files_is_ignored() {
    let files = [("compose.yaml", BUILT), ("../compose.yaml", DATABASES.1), DOCKERFILE];
    for label in ["../compose.yaml", "compose.old.yaml", "Containerfile", ""] {
        check(&output_after(release(&["web"], Some(label)), &files), &["[processes.app]", "!processes.mail"]);
    }
}

#[test]
fn release_of_ready_images_keeps_the_file_for_production() {
    let production = ("compose.prod.yaml", "services:\n  app: { image: 'acme/shop:1' }\n");
    let deployed = DeployedRelease { image: None, ..release(&["app"], None) };
    let text = output_after(deployed, &[("compose.yaml", BUILT), production, DOCKERFILE]);
    check(&text, &["acme/shop:1", "keeps that"]);
}

#[test]
fn settings_reach_the_build_of_a_compose_file() {
    let settings = Settings { start_command: Some("serve".into()), ..Settings::default() };
    let folder = Files(&[("compose.yaml", BUILT), SITE]);
    let built = translate_found(&Input { settings: settings.clone(), ..input(&folder) });
    check(&text_of(built), &["start_command = \"serve\"", "[processes.db]", "!is not used"]);

    let named = translate(&Input { settings, ..input(&Files(&[DATABASES])) });
    check(&text_of(named), &["holdfast.toml:1: `image.build` is not used"]);
}

#[test]
fn weak_signs_of_a_laptop_are_a_question() {
    for compose in [
        "services:\n  app: { build: ., volumes: ['./:/app'] }",
        "services:\n  app: { image: 'node:24', command: node server.js, volumes: ['.:/app'] }",
        "# This file is for development.\nservices:\n  app: { build: . }",
    ] {
        assert_eq!(
            choices(&[DOCKERFILE, ("compose.yaml", compose)]),
            ["Dockerfile", "compose.yaml"],
            "{compose}"
        );
    }

    let dockerfile = ("Dockerfile", "FROM python\nENTRYPOINT [\"python\", \"manage.py\", \"runserver\"]");
    check(&output(&[dockerfile, ("compose.yaml", BUILT)]), &["error: ", "runs a development server"]);
}

#[test]
fn server_of_php_for_development_does_not_hide_the_app() {
    let compose =
        "services:\n  app: { image: 'php:8', command: 'php -S 0.0.0.0:80', volumes: ['.:/var/www'] }";
    check(&output(&[("index.php", ""), ("compose.yaml", compose)]), &["left aside", "served by Apache"]);
}

#[test]
fn compose_file_without_an_active_service_offers_the_dockerfile() {
    let compose = ("compose.yaml", "services:\n  app: { build: ., profiles: [web] }");
    assert_eq!(choices(&[DOCKERFILE, compose]), ["Dockerfile"]);
}

/// The output for a Django project whose one service has these further keys.
fn output_of_django(service_keys: &str, settings: &str) -> String {
    let compose = format!("services:\n  app: {{ build: ., {service_keys} }}\n");
    let manage = ("manage.py", "import django\nsetdefault('DJANGO_SETTINGS_MODULE', 'shop.settings')");
    output(&[("compose.yaml", &compose), DOCKERFILE, manage, ("shop/settings.py", settings)])
}

#[test]
fn built_service_that_shows_debug_pages_is_a_question() {
    let text = output_of_django("", "DEBUG = True");
    check(&text, &["error: ", "`DEBUG = True` in shop/settings.py", "all the same"]);

    let text = output_of_django("environment: [DJANGO_SETTINGS_MODULE=shop.production]", "DEBUG = True");
    check(&text, &["[processes.app]"]);
}

#[test]
fn built_service_with_sqlite_is_no_question() {
    let text = output_of_django("", "DATABASES = {'ENGINE': 'sqlite3'}");
    check(&text, &["[processes.app]"]);
}
