//! A backup every five minutes: its plan, its alerts, and what it adds to the log.

use super::*;
use holdfast_domain::codec;
use holdfast_types::volume::VolumePlan;

const EVERY: DurationMs = DurationMs::from_secs(300);
const HOUR: DurationMs = DurationMs::from_secs(3600);

fn frequent(change: impl FnOnce(&mut BackupPolicy)) -> Manifest {
    let mut policy = BackupPolicy { every: EVERY, keep: 12, ..BackupPolicy::default() };
    change(&mut policy);
    let mut manifest = database();
    manifest.volumes[0].backup = Some(policy);
    manifest
}

fn planned(fixture: &Fixture) -> VolumePlan {
    fixture.plan(fixture.home).volumes[&fixture.data].clone()
}

fn verify_interval(fixture: &Fixture) -> DurationMs {
    planned(fixture).backup.expect("a policy").verify_interval()
}

#[test]
fn base_rarer_proofs_and_hourly_retention_wait_for_the_upgrade() {
    let mut fixture = Fixture::new();
    fixture.deploy(frequent(|_| ()));
    assert!(planned(&fixture).keeps_backup_base);
    assert_eq!(verify_interval(&fixture), DurationMs::from_secs(6 * 3600));
    fixture.deploy(frequent(|policy| policy.verify_every = Some(HOUR)));
    assert_eq!(verify_interval(&fixture), HOUR);

    fixture.sim.state.format = 1;
    fixture.deploy(frequent(|_| ()));
    assert!(!planned(&fixture).keeps_backup_base);
    assert_eq!(verify_interval(&fixture), EVERY);
    assert_rejected!(
        fixture.sim.apply(frequent(|policy| policy.keep_hourly = Some(24))),
        Rejection::NotUpgraded(_)
    );
}

#[test]
fn backups_that_stop_raise_an_alert_long_before_a_proof_is_due() {
    let mut fixture = Fixture::new();
    fixture.deploy(frequent(|_| ()));
    fixture.prove(0);
    for nth in 1..=7 {
        fixture.sim.wait(HOUR);
        let made = backup(nth, fixture.sim.now);
        fixture.report(fixture.data, |report| report.backups.push(made));
        assert_eq!(fixture.alerts(), [], "after {nth} hours without a proof");
    }

    fixture.sim.wait(HOUR);
    assert_eq!(fixture.alerts(), []);
    fixture.sim.wait(DurationMs::from_secs(1800));
    assert_eq!(fixture.alerts(), [Alert::VolumeUnproven]);
    assert_eq!(
        fixture.sim.state.overdue(fixture.volume(fixture.data), fixture.sim.now),
        Some(plan::Overdue::Backup)
    );
}

#[test]
fn each_backup_adds_two_small_events_to_the_log() {
    let mut fixture = Fixture::new();
    fixture.deploy(frequent(|_| ()));
    for nth in 0..50 {
        fixture.prove(nth);
    }

    let start = fixture.sim.log.len();
    let made = backup(50, fixture.sim.now);
    let events =
        fixture.report(fixture.data, |report| report.backups = [&report.backups[1..], &[made]].concat());
    assert_eq!(events, ["volume.backed_up", "volume.backup_removed"]);
    let bytes: usize = fixture.sim.log[start..].iter().map(|envelope| codec::encode(envelope).len()).sum();
    assert!(bytes < 500, "{bytes} bytes");
}
