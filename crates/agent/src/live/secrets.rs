//! Secrets of instances: passed in memory, stored encrypted, and waited for if they are missing.

use super::*;
use holdfast_api::SecretText;
use holdfast_types::plan::Reason;

const VALUE: &str = "correct horse 'battery' staple";

impl Control {
    pub(super) fn set_secret(&self, version: u32, value: &str) {
        let secrets = [("API_KEY".parse().expect("a name"), SecretText::new(value))].into();
        self.secrets.lock().insert(version, NodeSecrets { secrets });
    }
}

/// Prints its secrets, and that it can only read them.
fn reader(number: u128, version: u32) -> InstanceSpec {
    let text = "cd /run/secrets; . ./platform.env; echo \"value $API_KEY\"; stat -c '%a %u %g' platform.env; \
                stat -f -c %T .; (echo x > other) 2>/dev/null || echo read-only; \
                env | grep -c API_KEY= ; exec sleep 1000";
    InstanceSpec { secrets: Some(version), ..script(number, text) }
}

fn with_tools(host: &Host) {
    for name in ["stat", "env", "grep"] {
        std::os::unix::fs::symlink("busybox", host.dir.path().join("image/bin").join(name)).expect("a link");
    }
}

async fn log_with(host: &Host, id: InstanceId, wanted: &str) -> String {
    let log = &host.paths().instance(id).log;
    let read = || std::fs::read_to_string(log).unwrap_or_default();
    wait_until(wanted, || read().contains(wanted)).await;
    read()
}

/// Every file below a directory that contains a text. Mounted file systems are skipped, because they are not on disk.
pub(super) fn holding(dir: &Path, text: &str) -> Vec<PathBuf> {
    use std::os::unix::fs::MetadataExt;
    let own = std::fs::metadata(dir).expect("a directory").dev();
    let (mut folders, mut found) = (vec![dir.to_path_buf()], Vec::new());
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(folder).into_iter().flatten().flatten() {
            let path = entry.path();
            let Ok(about) = std::fs::symlink_metadata(&path) else { continue };
            if about.is_dir() && about.dev() == own {
                folders.push(path);
            } else if about.is_file() {
                let bytes = std::fs::read(&path).unwrap_or_default();
                if bytes.windows(text.len()).any(|part| part == text.as_bytes()) {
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
    with_tools(&host);
    host.control.set_secret(3, VALUE);
    let number = number();
    let (id, spec) = (InstanceId::from_u128(number), reader(number, 3));
    host.start_agent().await;
    host.control.declare(1, &[(id, Desired::Running, spec)]);
    host.control.wait_ready(id).await;
    let log = log_with(&host, id, "read-only").await;
    assert!(log.contains(&format!("value {VALUE}")), "{log}");
    assert!(log.contains("444 0 0") && log.contains("tmpfs"), "{log}");
    assert!(!exists(&host.paths().instance(id).secrets.join("platform.env")), "only the instance has it");
    // The log of this instance contains it, because the instance prints it.
    let own = host.paths().instance(id);
    let leaks = holding(host.dir.path(), "correct horse");
    assert!(leaks.iter().all(|path| **path == own.log || path.starts_with(&own.logs)), "{leaks:?}");

    host.cut_power(id);
    host.kill_agent().await;
    host.control.is_gone.store(true, Ordering::Relaxed);
    std::fs::write(&own.log, "").expect("a fresh log");
    host.start_agent().await;
    log_with(&host, id, "read-only").await;
    assert!(std::fs::read_to_string(&own.log).expect("a log").contains(VALUE), "from the copy on this node");
}

/// Row I2 of the failure model, on one host.
#[tokio::test]
async fn fm_i2_missing_secrets_block_only_the_affected_instance() {
    let mut host = Host::new();
    with_tools(&host);
    let (poor, rich) = (number(), number());
    let (poor_id, rich_id) = (InstanceId::from_u128(poor), InstanceId::from_u128(rich));
    host.start_agent().await;
    let all = [(poor_id, Desired::Running, reader(poor, 7)), (rich_id, Desired::Running, web(rich))];
    host.control.declare(1, &all);
    host.control.wait_ready(rich_id).await;
    let waits = |change: &Change| {
        matches!(change, Change::Waiting { reason: Reason::SecretsInjectionFailed, detail }
            if detail.contains("version 7"))
    };
    host.control.wait_for(poor_id, "waiting for its secrets", waits).await;
    let crashes = |change: &Change| matches!(change, Change::Crashed { .. } | Change::Failed { .. });
    host.control.set_secret(7, VALUE);
    host.control.wait_ready(poor_id).await;
    assert_eq!(host.control.count(poor_id, crashes), 0, "it waited, and never crashed");
    assert_eq!(host.control.count(rich_id, waits), 0);

    // A damaged copy is fetched again. Until that succeeds, it is the reported reason.
    let sealed = &host.paths().sealed;
    let copies = std::fs::read_dir(sealed).expect("listed").flatten().map(|entry| entry.path());
    let copy = copies.into_iter().find(|path| !path.ends_with("key")).expect("one copy");
    std::fs::write(&copy, "not what was sealed").expect("damaged");
    host.control.secrets.lock().clear();
    let pid = rustix::process::Pid::from_raw(host.pid(poor_id)).expect("it runs");
    rustix::process::kill_process(pid, rustix::process::Signal::KILL).expect("killed");
    let damaged = |change: &Change| {
        matches!(change, Change::Waiting { reason: Reason::SecretsInjectionFailed, detail }
            if detail.contains("the copy on this node cannot be decrypted"))
    };
    host.control.wait_for(poor_id, "waiting with its reason", damaged).await;
    host.control.set_secret(7, VALUE);
    wait_until("it is ready again", || host.control.seen(poor_id).last() == Some(&Change::Ready)).await;
    assert!(fetch(&web(rich), "/").await.is_ok(), "the other never noticed");
}
