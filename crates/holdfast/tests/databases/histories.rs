//! Random histories of a real database, each of which ends with the loss of its host.
//!
//! `crates/model/domain/tests/domain/recovery_model.rs` tries many more of them, with modelled agents.

use super::fixture::{Shop as _, manifest, time};
use crate::volumes::volume_cluster::{VolumeCluster, assert_refused, number, text};
use holdfast_os::{OsRandom, Random as _};
use holdfast_testkit::{Hosts, Outcome, now_ms, postgres_image};
use std::fs;

/// The steps of one history, before its host is lost.
const STEPS: usize = 5;

#[derive(Clone, Copy, Debug)]
enum Step {
    Write,
    BackUp,
    Prove,
    /// The store is away during a proof.
    FailToProve,
    /// The store is away until WAL is given up.
    Gap,
    StopAndStart,
    RestoreToTime,
    Upgrade,
}

const CHOICES: [Step; 10] = [
    Step::Write,
    Step::Write,
    Step::Write,
    Step::BackUp,
    Step::Prove,
    Step::FailToProve,
    Step::Gap,
    Step::StopAndStart,
    Step::RestoreToTime,
    Step::Upgrade,
];

/// A row of the present history.
struct Row {
    id: u64,
    /// A time after its commit, and before the next one.
    committed: u64,
}

struct History {
    cluster: VolumeCluster,
    rows: Vec<Row>,
    last_id: u64,
    is_upgraded: bool,
}

impl History {
    fn start() -> Outcome<Self> {
        let cluster = VolumeCluster::new(3)?;
        cluster.hosts.deploy(&manifest(17))?;
        cluster.sql("prod", "create table rows (id int)")?;
        cluster.wait_archived()?;
        Ok(Self { cluster, rows: Vec::new(), last_id: 0, is_upgraded: false })
    }

    fn take(&mut self, step: Step) -> Outcome {
        println!("{}: {step:?}", time(now_ms()));
        let taken = match step {
            Step::Write => self.write(),
            Step::BackUp => self.cluster.run(&["volumes", "backup", "db"]).map(drop),
            Step::Prove => self.cluster.run(&["volumes", "verify", "db"]).map(drop),
            Step::FailToProve => self.without_store(|history| {
                let proof = history.cluster.hosts.cli(&["volumes", "verify", "db"])?;
                assert_refused(&proof, &[&history.cluster.store().to_string_lossy()]);
                Ok(())
            }),
            Step::Gap => self.without_store(Self::overflow_wal),
            Step::StopAndStart => {
                self.cluster.run(&["stop", "db"])?;
                self.cluster.run(&["start", "db"]).map(drop)
            }
            Step::RestoreToTime => self.go_back(),
            Step::Upgrade => self.upgrade(),
        };
        taken.inspect_err(|_| eprintln!("{}", self.cluster.report("shop")))?;
        self.cluster.wait_archived()
    }

    fn write(&mut self) -> Outcome {
        self.last_id += 1;
        self.cluster.sql("prod", &format!("insert into rows values ({})", self.last_id))?;
        self.rows.push(Row { id: self.last_id, committed: now_ms() + 1 });
        Ok(())
    }

    fn without_store(&mut self, action: impl FnOnce(&mut Self) -> Outcome) -> Outcome {
        let store = self.cluster.store();
        let away = self.cluster.hosts.dir().join("away");
        fs::rename(&store, &away).expect("moved");
        let done = action(self);

        // An upload that had begun makes its folders again.
        let _usually_absent = fs::remove_dir_all(&store);
        fs::rename(away, store).expect("moved back");
        done
    }

    fn overflow_wal(&mut self) -> Outcome {
        self.write()?;
        let switches =
            "select pg_logical_emit_message(false, 'a', 'b'), pg_switch_wal();".repeat(19) + "checkpoint";
        self.cluster.run(&["db", "shell", "--superuser", "-c", &switches])?;
        self.cluster.hosts.wait("the gap", || {
            let problems = self.cluster.row("shop", "db").ok()?["problems"].to_string();
            problems.contains("was given up").then_some(())
        })
    }

    /// Restores the time of the row before the last, if that can be reached.
    fn go_back(&mut self) -> Outcome {
        let [.., wanted, _] = &self.rows[..] else { return Ok(()) };
        let Some(&(from, to)) = self.cluster.restorable()?.last() else { return Ok(()) };
        if !(from..=to).contains(&wanted.committed) {
            return Ok(());
        }

        self.cluster
            .guarded(&["db", "restore", "--in-place", "--at", &time(wanted.committed)])?
            .executed()?;
        self.rows.pop();
        self.check_rows()
    }

    fn upgrade(&mut self) -> Outcome {
        if std::mem::replace(&mut self.is_upgraded, true) {
            return Ok(());
        }
        self.cluster.guarded(&["db", "upgrade", "--to", "18", "--image", &postgres_image(18)])?.executed()?;
        self.check_rows()
    }

    /// Loses the host of the database, follows the advice, and brings that host back.
    fn lose_host(&mut self) -> Outcome {
        self.take(Step::Write)?;
        let lost = if self.cluster.row("shop", "db")?["node"] == "h1" { 1 } else { 2 };
        self.cluster.hosts.kill(lost)?;

        let old = self.cluster.wait_state("shop", "db", "node_lost")?;
        self.cluster.follow_advice("shop", "db", &Hosts::name(3 - lost))?.executed()?;
        self.check_rows()?;

        let announced = number(&old["newest_copy"], "at");
        let reached = number(&self.cluster.row("shop", "db")?["database"], "restored_to");
        assert!(reached >= announced, "{} was announced, and {} reached", time(announced), time(reached));

        self.cluster.hosts.start(lost)?;
        self.delete_fenced_volumes()?;
        self.cluster.wait_archived()
    }

    fn delete_fenced_volumes(&self) -> Outcome {
        let volumes = self.cluster.hosts.json(&["volumes", "list"])?;
        for volume in volumes.as_array().expect("a list") {
            if volume["state"] == "fenced" {
                // The return of its host makes an earlier explanation stale.
                let delete = ["volumes", "delete", text(volume, "id"), "--force", "--purge"];
                self.cluster
                    .hosts
                    .wait("the deletion", || self.cluster.guarded(&delete).ok()?.executed().ok())?;
            }
        }
        Ok(())
    }

    fn check_rows(&self) -> Outcome {
        let expected: Vec<String> = self.rows.iter().map(|row| row.id.to_string()).collect();
        assert_eq!(self.cluster.sql("prod", "select id from rows order by id")?, expected.join("\n"));
        Ok(())
    }
}

/// `HOLDFAST_HISTORIES` is the number of histories. Each begins where the one before has ended.
#[test]
#[ignore = "a long run"]
fn advised_recovery_has_every_restorable_row() -> Outcome {
    let count: u32 = std::env::var("HOLDFAST_HISTORIES").map_or(1, |count| count.parse().expect("a number"));
    let mut history = History::start()?;
    for round in 1..=count {
        for _ in 0..STEPS {
            history.take(CHOICES[(OsRandom.u128() % CHOICES.len() as u128) as usize])?;
        }
        history.lose_host()?;
        println!("history {round} has all its {} rows", history.rows.len());
    }
    Ok(())
}
