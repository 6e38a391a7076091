//! What a translation keeps from viewers, previews, saved manifests and strangers.

use crate::{
    Deployed, Purpose,
    tests::{check, output, run_for, web},
};

const ENV: &str = "TAG=v1.2.3-beta\nPORT=8080\nMODE=fast\nDB_NAME=shop_production\nDB_PASSWORD=MARKER-db\n\
    POSTGRES_PASSWORD=MARKER-db\nDATABASE_URL=postgres://shop:${DB_PASSWORD}@db:5432/shop\n\
    REPORTS_URL=postgres://shop:MARKER-far@db.example/shop\nSENTRY_DSN=https://MARKER-sentry@sentry.example/1\n\
    STRIPE_KEY=MARKER-stripe\nAPP_KEY=base64:MARKERaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa=";
const STACK: &str = "services:
  web:
    image: shop:${TAG}
    command: serve --dsn=${SENTRY_DSN}
    expose: ['${PORT}']
    env_file: .env
    environment: { OWN: literal }
    volumes: ['./.env:/app/.env:ro']
    secrets: [token]
  db:
    image: postgres:18
    environment: { POSTGRES_PASSWORD: '${POSTGRES_PASSWORD}', POSTGRES_DB: '${DB_NAME}' }
secrets: { token: { file: token.txt } }
";

/// The manifest with its notes and the values of its secrets.
fn translated(purpose: Purpose) -> String {
    let files = [("compose.yaml", STACK), (".env", ENV), ("token.txt", "MARKER-file\n")];
    let translation = run_for(purpose, &files, &[], Deployed::default()).expect("valid");
    format!("{}\n{:?}\nsecrets: {:?}", translation.text, translation.notes, translation.secrets)
}

fn preview(named: &[&str]) -> Purpose {
    Purpose::Preview { secrets: named.iter().map(ToString::to_string).collect(), has_named_env_files: false }
}

#[test]
fn each_text_from_a_file_of_variables_is_hidden() {
    let wanted = [
        r#"hidden = ["args", "env.TAG", "env.PORT", "env.MODE", "env.DB_NAME", "env.DATABASE_URL", "env.REPORTS_URL", "env.SENTRY_DSN"]"#,
        r#"hidden = ["env.POSTGRES_DB"]"#,
    ];
    check(&translated(Purpose::Deploy), &wanted);
}

#[test]
fn saved_manifest_has_no_long_value_of_such_a_file() {
    let saved = translated(Purpose::Save);
    let (text, secrets) = saved.split_once("\nsecrets: ").expect("both");
    check(text, &["!MARKER", "shop:v1.2.3-beta", "MODE = \"fast\""]);
    check(secrets, &["MARKER-sentry"]);
}

#[test]
fn preview_gets_settings_and_passwords_of_its_own() {
    let wanted = [
        "!MARKER",
        "shop:v1.2.3-beta",
        "ports = [8080]",
        "POSTGRES_DB = \"shop_production\"",
        "POSTGRES_PASSWORD = \"${secrets.DB_PASSWORD}\"",
        "DATABASE_URL = \"postgres://shop:${secrets.DB_PASSWORD}@db:5432/shop\"",
        "APP_KEY = \"base64:${secrets.APP_KEY}\"",
        "random values for APP_KEY, DB_PASSWORD, STRIPE_KEY, TOKEN. It lacks REPORTS_URL, SENTRY_DSN",
    ];
    check(&translated(preview(&[])), &wanted);
}

#[test]
fn no_form_of_an_address_takes_a_credential_to_a_preview() {
    let env = "DB_PASSWORD=MARKER/db+1\nSPRING=jdbc:postgresql://db:5432/shop?user=shop&password=${DB_PASSWORD}\n\
        ENCODED=postgres://shop:MARKER%2Fdb%2B1@db/shop_2024_production\nLIBPQ='host=db password=MARKER/db+1 dbname=shop'\n\
        DOTNET=Server=db,5432;Password=${DB_PASSWORD};\nINFLUX=http://db:8086/write?token=MARKER-t\n\
        HOOK=http://db/hook/MARKER-3f1c2a9e-77aa\nFAR=host=far password=MARKER-far\n\
        MAIL_USER=MARKER-3f1c2a9e-4b1e\nADMIN_CODE=MARKER\nLOG_LEVEL=warning\nVITE_MAPS_KEY=AIza1b2c3d4e5f6g7h8";
    let stack = "services:\n  web: { image: a, env_file: .env }\n  db: { image: b }\n";
    let files = [("compose.yaml", stack), (".env", env)];
    let translation = run_for(preview(&[]), &files, &[], Deployed::default()).expect("valid");

    let wanted = [
        "!MARKER",
        "shop?user=shop&password=${secrets.DB_PASSWORD}",
        "postgres://shop:${secrets.DB_PASSWORD}@db/shop_2024_production",
        "host=db password=${secrets.DB_PASSWORD} dbname=shop",
        "Server=db,5432;Password=${secrets.DB_PASSWORD};",
        "LOG_LEVEL = \"warning\"",
        "AIza1b2c3d4e5f6g7h8",
        "It lacks ADMIN_CODE, FAR, MAIL_USER.",
    ];
    check(&format!("{}{:?}{:?}", translation.text, translation.notes, translation.secrets), &wanted);
}

#[test]
fn preview_gets_the_secrets_that_are_named() {
    let wanted =
        ["MARKER-sentry", "MARKER-stripe", "!MARKER-db", "!MARKER-far", "--dsn=${secrets.SENTRY_DSN}"];
    check(&translated(preview(&["SENTRY_DSN", "STRIPE_KEY"])), &wanted);
}

#[test]
fn error_about_a_dollar_sign_has_no_part_of_the_value() {
    let hash = "$2b$12$Kq3vT8n";
    let in_env_file =
        output(&[("compose.yaml", &web("env_file: .env")), (".env", &format!("HASH={hash}"))], &[]);
    check(&in_env_file, &[".env:1", "single quotes", "!Kq3"]);
    check(&output(&[("compose.yaml", &web(&format!("environment: [HASH={hash}]")))], &[]), &["$$", "!Kq3"]);
}

#[test]
fn build_gets_a_key_that_its_frontend_publishes() {
    let compose =
        |name: &str| format!("services:\n  web:\n    build: {{ args: ['{name}=${{MAPS_KEY}}'] }}\n");
    let built = |name| {
        output(&[("compose.yaml", &compose(name)), (".env", "MAPS_KEY=AIza-1234"), ("Dockerfile", "")], &[])
    };
    check(&built("VITE_MAPS_KEY"), &["VITE_MAPS_KEY = \"AIza-1234\"", "!error"]);
    check(&built("MAPS_KEY"), &["error", "build.secrets", "!AIza"]);
}

#[test]
fn hardening_becomes_a_sandbox() {
    let stack = "services:
  proxy: { image: a, networks: [front] }
  web: { image: a, networks: [front, back], cap_drop: [NET_RAW] }
  db: { image: a, networks: [back], read_only: true, cap_drop: [ALL], cap_add: [cap_chown] }
networks: { front: {}, back: { internal: true } }
";
    let wanted = [
        r#"sandbox = { networks = ["front"] }"#,
        r#"sandbox = { networks = ["back", "front"] }"#,
        r#"sandbox = { read_only = true, capabilities = ["CHOWN"], networks = ["back"], internal = true }"#,
    ];
    check(&output(&[("compose.yaml", stack)], &[]), &wanted);
    check(&output(&[("compose.yaml", &web("networks: [only]"))], &[]), &["!sandbox"]);
}

#[test]
fn port_on_one_address_gets_no_route() {
    let published = |port: &str| output(&[("compose.yaml", &web(&format!("ports: ['{port}']")))], &[8080]);
    check(&published("192.168.1.5:8080:80"), &["!\n[[routes]]", "stays private"]);
    check(&published("0.0.0.0:8080:80"), &["\n[[routes]]"]);
}
