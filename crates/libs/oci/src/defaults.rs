//! Reads `EXPOSE`, `VOLUME` and `HEALTHCHECK` from an image's configuration. The result goes into the log, so it is
//! bounded; what exceeds a bound or is malformed is ignored.

use holdfast_types::{
    DurationMs,
    image::ImageDefaults,
    manifest::{Health, HealthKind},
    memory_caps::{is_self_sizing_program, is_self_sizing_variable},
};
use serde::{Deserialize, de::IgnoredAny};
use std::collections::BTreeMap;

/// Exposed ports that are recorded.
const PORTS: usize = 16;
/// Volumes that are recorded.
const VOLUMES: usize = 8;
/// Bytes of the path of a volume.
const PATH_BYTES: usize = 255;
/// Bytes of the command of a health check.
const COMMAND_BYTES: usize = 2048;
/// Docker's default for the interval and the timeout of a health check.
const DEFAULT_WAIT_MS: u64 = 30_000;
/// Docker's default for its retries.
const DEFAULT_RETRIES: u32 = 3;
/// The most retries that are used.
const RETRIES_MAX: u32 = 100;
/// The longest interval, timeout and start period that are used.
const WAIT_MS_MAX: u64 = 3_600_000;

#[derive(Default, Deserialize)]
struct Document {
    config: Option<Config>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Config {
    exposed_ports: Option<BTreeMap<String, IgnoredAny>>,
    volumes: Option<BTreeMap<String, IgnoredAny>>,
    healthcheck: Option<Healthcheck>,
    shell: Option<Vec<String>>,
    env: Option<Vec<String>>,
    entrypoint: Option<Vec<String>>,
    cmd: Option<Vec<String>>,
}

/// Times are in nanoseconds. Zero means the default.
#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Healthcheck {
    test: Option<Vec<String>>,
    interval: u64,
    timeout: u64,
    start_period: u64,
    retries: u32,
}

/// The defaults in a configuration. Agents report one that cannot be run.
pub(crate) fn parse(bytes: &[u8]) -> ImageDefaults {
    let config = serde_json::from_slice::<Document>(bytes).unwrap_or_default().config.unwrap_or_default();
    let sizes_itself = sizes_itself(&config);
    let exposed_ports = config.exposed_ports.unwrap_or_default().into_keys();
    let volumes = config.volumes.unwrap_or_default().into_keys();
    ImageDefaults {
        sizes_itself,
        ports: exposed_ports.filter_map(|port| tcp_port(&port)).take(PORTS).collect(),
        volumes: volumes.filter(|path| is_volume_path(path)).take(VOLUMES).collect(),
        health: config.healthcheck.and_then(|check| health(&check, config.shell)),
    }
}

fn tcp_port(exposed: &str) -> Option<u16> {
    exposed.trim_end_matches("/tcp").parse().ok().filter(|port| *port > 0)
}

fn is_volume_path(path: &str) -> bool {
    path.starts_with('/') && path.len() <= PATH_BYTES && !path.contains(char::is_control)
}

fn sizes_itself(config: &Config) -> bool {
    let mut variables = config.env.iter().flatten().filter_map(|line| line.split('=').next());
    let mut programs =
        [&config.entrypoint, &config.cmd].into_iter().flatten().filter_map(|words| words.first());
    variables.any(is_self_sizing_variable) || programs.any(|path| is_self_sizing_program(path))
}

fn health(check: &Healthcheck, shell: Option<Vec<String>>) -> Option<Health> {
    let command = health_command(check, shell)?;
    let interval_ms = wait_ms(check.interval);

    // The default number is left out, because it is also that of agents, and older agents know no other.
    let retries = match check.retries.min(RETRIES_MAX) {
        0 | DEFAULT_RETRIES => None,
        count => Some(count),
    };

    // Docker gives up after the start period and the retries. Agents add the time of declared retries themselves, so
    // only that of the default ones is added here. Agents check a starting instance more often, so no deploy waits for
    // an interval.
    let retrying_ms = if retries.is_some() { 0 } else { u64::from(DEFAULT_RETRIES) * interval_ms };
    let grace = DurationMs::from_ms(capped_ms(check.start_period) + retrying_ms);

    let default = Health::new(HealthKind::Exec, None);
    Some(Health {
        command,
        interval: DurationMs::from_ms(interval_ms),
        timeout: DurationMs::from_ms(wait_ms(check.timeout)),
        grace: grace.max(default.grace),
        retries,
        ..default
    })
}

/// The command of a check, with the image's `shell` if it is a script. None if the check is off or not usable.
fn health_command(check: &Healthcheck, shell: Option<Vec<String>>) -> Option<Vec<String>> {
    let (kind, words) = check.test.as_ref()?.split_first()?;
    if words.is_empty() {
        return None;
    }

    let mut command = match (kind.as_str(), shell) {
        ("CMD", _) => Vec::new(),
        ("CMD-SHELL", Some(shell)) if !shell.is_empty() => shell,
        ("CMD-SHELL", _) => vec!["/bin/sh".into(), "-c".into()],
        _ => return None,
    };
    command.extend_from_slice(words);

    let bytes: usize = command.iter().map(|word| word.len() + 1).sum();
    if bytes > COMMAND_BYTES || command.iter().any(|word| word.contains('\0')) {
        return None;
    }
    Some(command)
}

/// An interval or a timeout in milliseconds. Each check starts a process, so an image cannot ask for less than a
/// second.
fn wait_ms(nanoseconds: u64) -> u64 {
    if nanoseconds == 0 { DEFAULT_WAIT_MS } else { capped_ms(nanoseconds).max(1000) }
}

fn capped_ms(nanoseconds: u64) -> u64 {
    (nanoseconds / 1_000_000).min(WAIT_MS_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn defaults(config: Value) -> ImageDefaults {
        parse(json!({ "config": config }).to_string().as_bytes())
    }

    #[test]
    fn jvm_is_known_by_its_variables_or_its_command() {
        assert!(defaults(json!({"Env": ["JAVA_HOME=/opt/java"]})).sizes_itself);
        assert!(defaults(json!({"Entrypoint": ["/usr/bin/java", "-jar", "app.jar"]})).sizes_itself);
        assert!(!defaults(json!({"Env": ["DB=postgres"], "Cmd": ["wait-for", "postgres"]})).sizes_itself);
    }

    #[test]
    fn records_tcp_ports_and_volumes_within_bounds() {
        let found = defaults(json!({
            "ExposedPorts": { "80/tcp": {}, "443": {}, "53/udp": {}, "x": {} },
            "Volumes": { "/data": {}, "relative": {}, "/two\nlines": {} },
        }));
        assert_eq!((found.ports, found.volumes), ([80, 443].into(), ["/data".to_owned()].into()));
        let many: BTreeMap<String, Value> = (1..100).map(|port| (port.to_string(), json!({}))).collect();
        assert_eq!(defaults(json!({ "ExposedPorts": many })).ports.len(), PORTS);
        assert_eq!(defaults(json!({ "Volumes": null, "Healthcheck": 5 })), ImageDefaults::default());
    }

    #[test]
    fn healthcheck_becomes_an_exec_check() {
        let health = |check: Value| defaults(json!({ "Healthcheck": check })).health;
        let seconds = |it: &Health| [it.interval, it.timeout, it.grace].map(|time| time.as_ms() / 1000);
        let plain = health(json!({ "Test": ["CMD", "check", "-q"] })).expect("a check");
        assert_eq!((plain.command.join(" "), seconds(&plain)), ("check -q".to_owned(), [30, 30, 90]));

        let second = 1_000_000_000u64;
        let timed = json!({ "Test": ["CMD-SHELL", "a || b"], "Interval": 5 * second, "Timeout": 2 * second,
            "StartPeriod": 60 * second, "Retries": 10 });
        let timed = health(timed).expect("a check");
        assert_eq!(timed.command, ["/bin/sh", "-c", "a || b"]);
        assert_eq!((seconds(&timed), timed.retries), ([5, 2, 60], Some(10)));

        for test in [json!(["NONE"]), json!([]), json!(["CMD"]), json!(["CMD", "x".repeat(COMMAND_BYTES)])] {
            assert_eq!(health(json!({ "Test": test })), None);
        }
    }
}
