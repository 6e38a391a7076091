//! Secrets of instances: passed in memory, stored encrypted, and waited for if they are missing.

use super::*;
use holdfast_api::SecretText;
use holdfast_types::manifest::File;

const VALUE: &str = "correct horse 'battery' staple";

impl Control {
    pub(super) fn set_secret(&self, version: u32, value: &str) {
        let secrets = [("API_KEY".parse().expect("a name"), SecretText::new(value))].into();
        self.secrets.lock().insert(version, NodeSecrets { secrets });
    }
}

/// Prints its secrets, and that it can only read them.
fn reader(version: u32) -> Instance {
    let text = "cd /run/secrets; . ./platform.env; echo \"value $API_KEY\"; stat -c '%a %u %g' platform.env; \
                stat -f -c %T .; (echo x > other) 2>/dev/null || echo read-only; \
                env | grep -c API_KEY= ; exec sleep 1000";
    let mut app = script(text);
    app.spec.secrets = Some(version);
    app
}

/// Every file below a directory that contains a text. Mounted file systems are skipped, because they are not on disk.
pub(super) fn files_containing(dir: &Path, text: &str) -> Vec<PathBuf> {
    use std::os::unix::fs::MetadataExt;
    let own = std::fs::metadata(dir).expect("a directory").dev();
    let mut folders = vec![dir.to_path_buf()];
    let mut found = Vec::new();
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(folder).into_iter().flatten().flatten() {
            let path = entry.path();
            let Ok(about) = std::fs::symlink_metadata(&path) else { continue };
            if about.is_dir() && about.dev() == own {
                folders.push(path);
            } else if about.is_file() {
                let bytes = std::fs::read(&path).unwrap_or_default();
                if memchr::memmem::find(&bytes, text.as_bytes()).is_some() {
                    found.push(path);
                }
            }
        }
    }
    found
}

#[tokio::test]
async fn secrets_are_in_memory_and_survive_power_loss_offline() {
    let mut host = Host::new();
    let app = reader(3);
    let id = app.id;
    host.control.set_secret(3, VALUE);
    host.start_instances(&[&app]).await;
    let log = host.wait_output(id, "read-only").await;
    assert!(log.contains(&format!("value {VALUE}")), "{log}");
    assert!(log.contains("444 0 0") && log.contains("tmpfs"), "{log}");
    assert!(!exists(&host.paths().instance(id).secrets.join("files")), "only the instance has it");
    // The log of this instance contains it, because the instance prints it.
    let own = host.paths().instance(id);
    let leaks = files_containing(host.dir.path(), "correct horse");
    assert!(leaks.iter().all(|path| **path == own.log || path.starts_with(&own.logs)), "{leaks:?}");

    host.cut_power(id);
    host.kill_agent().await;
    host.control.is_gone.store(true, Ordering::Relaxed);
    std::fs::write(&own.log, "").expect("a fresh log");
    host.start_agent().await;
    host.wait_output(id, "read-only").await;
    assert!(std::fs::read_to_string(&own.log).expect("a log").contains(VALUE), "from the copy on this node");
}

/// Runs a script from its files as user 1000, with a secret in an argument, a variable and a file. Its check compares
/// its own argument with the variable, and prints it until there is a file `/tmp/go`.
fn referring() -> Instance {
    let run = "#!/bin/sh\n\
               test \"$1\" = \"$(cat /run/secrets/key)\" && test \"$1\" = \"$KEY\" && echo \"same ${#1}\"\n\
               test \"$URL\" = \"$(printf 'db://correct%%20horse%%20%%27battery%%27%%20staple')\" && echo encoded\n\
               stat -c '%a %u' /run/secrets/key; grep -c = /run/secrets/platform.env; stat -f -c %T \"$0\"\n\
               chmod 700 \"$0\" 2>/dev/null || echo \"$LITERAL read-only\"; exec sleep 1000\n";
    let mut app = command(&["/opt/new/run", "${secrets.API_KEY}"]);
    let variables = [
        ("KEY", "${secrets.API_KEY}"),
        ("URL", "db://${secrets.API_KEY|url}"),
        ("LITERAL", "$${secrets.API_KEY}"),
    ];
    app.spec.variables = variables.map(|(name, text)| (name.to_owned(), text.to_owned())).into();
    app.spec.files = vec![
        File { path: "/opt/new/run".into(), content: run.into(), executable: true },
        File { path: "/run/secrets/key".into(), content: "${secrets.API_KEY}".into(), executable: false },
    ];
    let check = "test \"$0\" = \"$KEY\" && test -e /tmp/go || { echo \"not yet $0\"; exit 1; }";
    app.spec.health = Some(Health {
        command: ["/bin/sh", "-c", check, "${secrets.API_KEY}"].map(String::from).into(),
        interval: DurationMs::from_ms(100),
        timeout: DurationMs::from_secs(5),
        grace: DurationMs::from_secs(60),
        ..Health::new(HealthKind::Exec, None)
    });
    app.spec.secrets = Some(3);
    app.spec.secret_names = ["API_KEY".parse().expect("a name")].into();
    app.spec.init = true;
    app.spec.user = Some("1000:1000".into());
    app
}

#[tokio::test(flavor = "multi_thread")]
async fn references_reach_program_and_check_but_no_disk() {
    let mut host = Host::new();
    let app = referring();
    let id = app.id;
    let own = host.paths().instance(app.id);
    host.control.set_secret(3, VALUE);
    let other = ("OTHER".parse().expect("a name"), SecretText::new("of another process"));
    host.control.secrets.lock().get_mut(&3).expect("just set").secrets.extend([other]);
    host.control.declare(&[&app]);
    host.start_agent().await;
    let log = host.wait_output(id, "read-only").await;
    for wanted in ["same 30", "encoded", "400 1000", " F 1\n", "tmpfs", "${secrets.API_KEY} read-only"] {
        assert!(log.contains(wanted), "{wanted}: {log}");
    }
    let is_redacted = |change: &Change| matches!(change, Change::Waiting { detail, .. } if detail.ends_with("not yet ${secrets.API_KEY}"));
    host.control.wait_for(id, "the output of its check", is_redacted).await;

    // The next agent runs the check, and after a power cut the program, without a server.
    host.kill_agent().await;
    host.start_agent().await;
    std::fs::write(format!("/proc/{}/root/tmp/go", host.pid(id)), "").expect("its root is mounted");
    host.control.wait_ready(id).await;
    for (dir, text) in [(host.dir.path(), "correct horse"), (&*host.paths().runtime, "correct")] {
        assert_eq!(files_containing(dir, text), Vec::<PathBuf>::new());
    }
    host.cut_power(id);
    host.kill_agent().await;
    host.control.is_gone.store(true, Ordering::Relaxed);
    std::fs::write(&own.log, "").expect("a fresh log");
    host.start_agent().await;
    assert!(host.wait_output(id, "read-only").await.contains("same 30"));
}

/// Row I2 of the failure model, on one host.
#[tokio::test]
async fn fm_i2_missing_secrets_block_only_the_affected_instance() {
    let mut host = Host::new();
    let app = reader(7);
    let other = web();
    host.start_agent().await;
    host.control.declare(&[&app, &other]);
    host.control.wait_ready(other.id).await;
    let waits = |change: &Change| {
        matches!(change, Change::Waiting { reason: Reason::SecretsInjectionFailed, detail }
            if detail.contains("version 7"))
    };
    host.control.wait_for(app.id, "waiting for its secrets", waits).await;
    let crashes = |change: &Change| matches!(change, Change::Crashed { .. } | Change::Failed { .. });
    host.control.set_secret(7, VALUE);
    host.control.wait_ready(app.id).await;
    assert_eq!(host.control.count(app.id, crashes), 0, "it waited, and never crashed");
    assert_eq!(host.control.count(other.id, waits), 0);

    // A damaged copy is fetched again. Until that succeeds, it is the reported reason.
    let sealed = &host.paths().sealed;
    let copies = std::fs::read_dir(sealed).expect("listed").flatten().map(|entry| entry.path());
    let copy = copies.into_iter().find(|path| !path.ends_with("key")).expect("one copy");
    std::fs::write(&copy, "not what was sealed").expect("damaged");
    host.control.secrets.lock().clear();
    kill(host.pid(app.id));
    let damaged = |change: &Change| {
        matches!(change, Change::Waiting { reason: Reason::SecretsInjectionFailed, detail }
            if detail.contains("the copy on this node cannot be decrypted"))
    };
    host.control.wait_for(app.id, "waiting with its reason", damaged).await;
    host.control.set_secret(7, VALUE);
    wait_until("it is ready again", || host.control.seen(app.id).last() == Some(&Change::Ready)).await;
    assert!(fetch(&other, "/").await.is_ok(), "the other never noticed");
}
