//! A long run: four databases move back and forth under writers, while agents, the leader, links and hosts fail.
//!
//! Three hosts each have a server and an agent, and host 0 also has the edge. In each round all databases move between
//! hosts 1 and 2. A fault strikes at a random step of one of these moves, and so at some other step of the others.
//!
//! `HOLDFAST_MOVES` is the number of moves that must succeed. `HOLDFAST_SEED` repeats the choices of a run, but not its timing.

use crate::apps::large_tempdir;
use holdfast_api::{MoveRow, MoveState, Page, VolumeRow, VolumeState};
use holdfast_os::{OsRandom, Random as _, SimRandom};
use holdfast_testkit::{
    Cli, Database, Failure, Hosts, Numbers, Outcome, Running, Traffic, VolumeSite, net::Direction, now_ms,
    pause, program,
};
use holdfast_types::VolumeId;
use serde::de::DeserializeOwned;
use std::{
    collections::{BTreeMap, BTreeSet},
    env, fs,
    path::{Path, PathBuf},
    sync::mpsc::{self, Receiver, RecvTimeoutError},
    thread,
    time::{Duration, Instant},
};

const DATABASES: [Database; 4] = [Database::Postgres, Database::Mariadb, Database::Valkey, Database::Sqlite];
const HOSTS: usize = 3;
/// How long a move or its clean-up may take after a fault. A pause that gets stuck is abandoned well within this time.
const TIMEOUT: Duration = Duration::from_secs(240);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How often the processes of the databases are listed.
const WATCH_INTERVAL: Duration = Duration::from_millis(100);

/// The steps at which a fault strikes. The pause is short, and has most of the risks.
const STEPS: [MoveState; 6] = [
    MoveState::Copying,
    MoveState::Paused,
    MoveState::Paused,
    MoveState::Paused,
    MoveState::Starting,
    MoveState::Done,
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fault {
    KillAgent(Victim),
    KillLeader,
    /// The tunnel between the two hosts of the move is cut.
    CutLink,
    Isolate(Victim),
    CutPower(Victim),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Victim {
    Source,
    Target,
    SourceAndTarget,
    Leader,
}

const FAULTS: [Fault; 13] = [
    Fault::KillAgent(Victim::Source),
    Fault::KillAgent(Victim::Target),
    Fault::KillAgent(Victim::SourceAndTarget),
    Fault::KillLeader,
    Fault::KillLeader,
    Fault::CutLink,
    Fault::CutLink,
    Fault::Isolate(Victim::Source),
    Fault::Isolate(Victim::Target),
    Fault::CutPower(Victim::Source),
    Fault::CutPower(Victim::Target),
    Fault::CutPower(Victim::SourceAndTarget),
    Fault::CutPower(Victim::Leader),
];

/// The hosts that have a part in one move.
struct Parties {
    source: usize,
    target: usize,
    leader: usize,
}

impl Parties {
    fn hosts(&self, victim: Victim) -> Vec<usize> {
        match victim {
            Victim::Source => vec![self.source],
            Victim::Target => vec![self.target],
            Victim::SourceAndTarget => vec![self.source, self.target],
            Victim::Leader => vec![self.leader],
        }
    }
}

/// A database with its writer.
struct App {
    name: &'static str,
    numbers: Numbers,
    /// The host that has its data: 1 or 2.
    host: usize,
}

impl App {
    const fn other_host(&self) -> usize {
        3 - self.host
    }
}

#[derive(Debug, Default)]
struct Counts {
    done: u64,
    abandoned: u64,
    faults: BTreeMap<Fault, u64>,
}

struct Run {
    apps: Vec<App>,
    site: VolumeSite,
    token: String,
    random: SimRandom,
    counts: Counts,
}

impl Run {
    fn start(dir: &Path, seed: u64) -> Outcome<Self> {
        let site = VolumeSite { hosts: Hosts::three_servers(&program(), dir, "3000-6000")? };
        site.run(&["nodes", "label", "h2", "db=yes"])?;
        site.set_store(VolumeSite::PASSWORD)?;

        let mut apps = Vec::new();
        for database in DATABASES {
            database.build(&site.layout())?;
            // The rows of a long run do not fit into the smallest volume.
            site.hosts.deploy(&site.manifest(database, "1").replace("\"32Mi\"", "\"128Mi\""))?;
            let numbers = Numbers::start(database, site.hosts.host(0))?;
            apps.push(App { name: database.name(), numbers, host: 2 });
        }

        let context =
            fs::read_to_string(site.hosts.dir().join("context-h0.toml")).expect("the owner's context");
        let context: toml::Table = context.parse().expect("TOML");
        let token = context["token"].as_str().expect("a token").to_owned();
        Ok(Self { apps, site, token, random: SimRandom::new(seed), counts: Counts::default() })
    }

    /// Moves each database to its other host, with one fault, and checks its rows.
    fn round(&mut self) -> Outcome {
        // The move that is watched starts last, so that none of its steps is missed.
        let first = self.random.below(self.apps.len() as u64) as usize;
        self.apps.rotate_left(first);
        let fault = self.pick(&FAULTS);
        let step = self.pick(&STEPS);
        let delay = Duration::from_millis(self.random.below(40).pow(2));
        let is_long = self.random.percent(30);
        let outage =
            Duration::from_millis(self.random.below(3000) + if is_long { Hosts::LEASE_MS } else { 0 });

        let leader = self.site.hosts.wait_leader()?;
        for app in &self.apps {
            self.start_move(app)?;
        }

        let watched = self.apps.last().expect("four databases");
        let parties = Parties { source: watched.host, target: watched.other_host(), leader };
        let found = self.wait_step(watched, step)?;
        pause("the moment of the fault", delay)?;
        println!(
            "{}: {fault:?}, {delay:?} after the move of {} to h{} was {:?}; h{leader} leads; a cut lasts {outage:?}",
            now_ms(),
            watched.name,
            parties.target,
            found.state
        );
        self.inject(fault, &parties, outage)?;
        *self.counts.faults.entry(fault).or_default() += 1;

        for index in 0..self.apps.len() {
            self.finish_move(index)?;
        }
        Ok(())
    }

    fn pick<T: Copy>(&self, choices: &[T]) -> T {
        choices[self.random.below(choices.len() as u64) as usize]
    }

    /// Asks for a move until the cluster has it. It refuses while a host of the last fault still counts as offline.
    fn start_move(&self, app: &App) -> Outcome {
        let to = Hosts::name(app.other_host());
        let mut arguments = vec!["move", "--app", app.name, "--to", &to, "--yes", "--no-wait"];
        arguments.extend(["--max-pause", "20s"]);
        if self.random.percent(50) {
            arguments.extend(["--rate", "8Mi"]);
        }

        let earlier = retry("the earlier moves", || self.last_move_id(app))?;
        retry(&format!("the move of {} to be accepted", app.name), || self.request(app, &arguments, earlier))
    }

    /// Runs the command unless the database has a newer move than `earlier`. Its exit code may hide that it was executed.
    fn request(&self, app: &App, arguments: &[&str], earlier: Option<VolumeId>) -> Outcome {
        if self.last_move_id(app)? != earlier {
            return Ok(());
        }
        let answer = self.site.hosts.cli(arguments)?.stderr;
        ensure(self.last_move_id(app)? != earlier, &answer)
    }

    fn wait_step(&self, app: &App, step: MoveState) -> Outcome<MoveRow> {
        retry(&format!("the move of {} to be {step:?}", app.name), || self.move_at(app, step))
    }

    /// The newest move of a database, if it has reached this step or has passed it.
    fn move_at(&self, app: &App, step: MoveState) -> Outcome<MoveRow> {
        let row = self.last_move(app)?.expect("a move was started");
        ensure(rank(row.state) >= rank(step), &format!("it is {:?}: {}", row.state, row.progress))?;
        Ok(row)
    }

    /// Injects a fault and mends it after `outage`. A process that is killed is restarted by its host.
    fn inject(&mut self, fault: Fault, parties: &Parties, outage: Duration) -> Outcome {
        let hosts = &mut self.site.hosts;
        match fault {
            Fault::KillAgent(victim) => {
                for host in parties.hosts(victim) {
                    hosts.kill_role(host, "agent")?;
                }
            }
            Fault::KillLeader => hosts.kill_role(parties.leader, "server")?,
            Fault::CutLink => {
                hosts.cut_between(parties.source, parties.target, Traffic::Overlay, Direction::Both);
                pause("the link to return", outage)?;
            }
            Fault::Isolate(victim) => {
                for host in parties.hosts(victim) {
                    hosts.cut(host, Traffic::All, Direction::Both);
                }
                pause("the network to return", outage)?;
            }
            Fault::CutPower(victim) => {
                for host in parties.hosts(victim) {
                    hosts.kill(host)?;
                }
                pause("the power to return", outage)?;
                for host in parties.hosts(victim) {
                    hosts.start(host)?;
                }
            }
        }

        hosts.heal();
        for app in &self.apps {
            app.numbers.follow(hosts.host(0));
        }
        Ok(())
    }

    /// Waits until the move of a database has ended. The database must then run where its data is, with all its rows.
    fn finish_move(&mut self, index: usize) -> Outcome {
        let row = self.wait_step(&self.apps[index], MoveState::Done)?;
        let app = &mut self.apps[index];
        println!("{}:   {} is {:?}: {}", now_ms(), app.name, row.state, row.progress);
        if row.state == MoveState::Done {
            app.host = app.other_host();
            self.counts.done += 1;
        } else {
            self.counts.abandoned += 1;
        }

        app.numbers.wait_written(5)?;
        app.numbers.check()?;
        let running: Vec<usize> = self.site.running(app.name).into_iter().map(|(host, _)| host).collect();
        ensure(running == [app.host], &format!("{} runs on {running:?}, and not on {}", app.name, app.host))
    }

    /// Fails unless the hosts have nothing but the volume of each database, and at most one old volume with matching hashes.
    fn check_leftovers(&self) -> Outcome {
        let volumes: Vec<VolumeRow> = self.list("volumes")?;
        for app in &self.apps {
            let mut states = Vec::new();
            for volume in volumes.iter().filter(|volume| volume.app.as_str() == app.name) {
                let note = volume.after_move.as_deref();
                let is_proven = note.is_none_or(|note| note.contains("the hashes match"));
                ensure(is_proven, &format!("{} of {}: {note:?}", volume.id, app.name))?;
                states.push(volume.state);
            }
            states.sort_unstable();
            let is_tidy =
                matches!(states[..], [VolumeState::InUse] | [VolumeState::InUse, VolumeState::Fenced]);
            ensure(is_tidy, &format!("the volumes of {} are {states:?}", app.name))?;
        }

        for host in 0..HOSTS {
            let name = Hosts::name(host);
            let own: Vec<&VolumeRow> = volumes.iter().filter(|volume| volume.node == name).collect();
            check_pool(&self.site.hosts.data(host).join("agent/pool"), &own)?;

            let listeners = self.site.hosts.host(host).shell("ss -Hltn sport = :7075")?;
            ensure(listeners.trim().is_empty(), &format!("{name} still offers volumes: {listeners}"))?;
        }
        Ok(())
    }

    fn last_move(&self, app: &App) -> Outcome<Option<MoveRow>> {
        Ok(self.list(&format!("apps/{}/envs/prod/moves", app.name))?.pop())
    }

    fn last_move_id(&self, app: &App) -> Outcome<Option<VolumeId>> {
        Ok(self.last_move(app)?.map(|row| row.id))
    }

    /// Reads a list of the API, below the path of the org.
    fn list<T: DeserializeOwned>(&self, path: &str) -> Outcome<Vec<T>> {
        let mut curl = self.site.hosts.program(0, "curl");
        curl.args(["--silent", "--show-error", "--insecure", "--noproxy", "*", "--max-time", "10"]);
        curl.args([
            "--oauth2-bearer",
            &self.token,
            &format!("{}/v1/orgs/main/{path}", self.site.hosts.url()),
        ]);

        let body = Cli::run(&mut curl, "")?.executed()?.stdout;
        let page: Page<T> = serde_json::from_str(&body).map_err(|error| Failure::new(error, &body))?;
        Ok(page.rows)
    }

    fn run(&mut self, moves: u64) -> Outcome {
        while self.counts.done < moves {
            self.round()?;
            // Otherwise the next moves begin while the hashes of these are still computed.
            if self.random.percent(50) || self.counts.done >= moves {
                retry("the hosts to clean up", || self.check_leftovers())?;
            }
            println!("{}: {} done, {} abandoned", now_ms(), self.counts.done, self.counts.abandoned);
            ensure(self.counts.abandoned <= 2 * moves + 8, "too many moves were abandoned")?;
        }

        for app in &self.apps {
            println!("{} has all {} acknowledged writes", app.name, app.numbers.check()?);
        }
        println!("{:?}", self.counts);
        Ok(())
    }

    fn report(&self) -> String {
        let mut report = self.site.hosts.report();
        for app in &self.apps {
            report += &self.site.report(app.name);
        }
        report
    }
}

/// Repeats an attempt until it succeeds. The error has the reason of the last one.
fn retry<T>(what: &str, mut attempt: impl FnMut() -> Outcome<T>) -> Outcome<T> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match attempt() {
            Ok(value) => return Ok(value),
            Err(failure) if Instant::now() > deadline => {
                return Err(Failure::new(format!("waited in vain for {what}"), failure));
            }
            Err(_) => pause(what, POLL_INTERVAL)?,
        }
    }
}

fn ensure(holds: bool, otherwise: &str) -> Outcome {
    if holds { Ok(()) } else { Err(Failure(otherwise.to_owned())) }
}

/// The order in which a move has its states.
const fn rank(state: MoveState) -> u8 {
    match state {
        MoveState::Queued => 0,
        MoveState::Copying | MoveState::Asking => 1,
        MoveState::Paused => 2,
        MoveState::Starting | MoveState::Returning => 3,
        MoveState::Done | MoveState::Abandoned => 4,
    }
}

/// Fails if a pool has a subvolume, a mount or a loop device that belongs to none of these volumes.
fn check_pool(pool: &Path, volumes: &[&VolumeRow]) -> Outcome {
    let mut subvolumes = BTreeSet::new();
    let mut mount_points = BTreeSet::from([pool.join("mnt"), pool.join("volumes")]);
    let mut images = BTreeSet::from([pool.join("pool.img")]);
    for volume in volumes {
        let id = volume.id;
        subvolumes.insert(id.to_string());
        for snapshot in &volume.snapshots {
            subvolumes.insert(format!("{id}.{}", snapshot.number));
        }
        mount_points.insert(pool.join(format!("volumes/{id}")));
        images.insert(pool.join(format!("mnt/{id}/image")));
    }

    let mut found = BTreeSet::new();
    for entry in fs::read_dir(pool.join("mnt")).into_iter().flatten().flatten() {
        found.insert(entry.file_name().to_string_lossy().into_owned());
    }
    ensure(found == subvolumes, &format!("{} has {found:?}, and not {subvolumes:?}", pool.display()))?;

    // Each name is removed when it is found, so a second mount or device of one image fails too.
    for line in fs::read_to_string("/proc/self/mountinfo").expect("Linux").lines() {
        let path = Path::new(line.split(' ').nth(4).expect("a mount point"));
        ensure(!path.starts_with(pool) || mount_points.remove(path), &format!("a mount is left: {line}"))?;
    }
    for device in fs::read_dir("/sys/block").expect("Linux").flatten() {
        let file = fs::read_to_string(device.path().join("loop/backing_file")).unwrap_or_default();
        let path = Path::new(file.trim_end());
        ensure(!path.starts_with(pool) || images.remove(path), &format!("a loop device is left: {file}"))?;
    }
    Ok(())
}

/// Lists the instances of these agents until `stop` is closed, and fails if a database runs twice. Returns how many
/// instances it has seen.
fn watch_writers(agents: &[PathBuf], stop: &Receiver<()>) -> Outcome<usize> {
    let mut seen = BTreeSet::new();
    while stop.recv_timeout(WATCH_INTERVAL) == Err(RecvTimeoutError::Timeout) {
        let mut writers: BTreeMap<String, Running> = BTreeMap::new();
        for running in agents.iter().flat_map(|agent| Running::find(agent)) {
            let Some(app) = app_of(&running) else { continue };
            seen.insert(running.instance.clone());

            // The list is not taken in one moment, so the first may have ended before the second began.
            if let Some(first) = writers.get(&app).filter(|first| first.main().runs()) {
                return Err(Failure(format!("{}: {app} runs twice: {first:?} and {running:?}", now_ms())));
            }
            writers.insert(app, running);
        }
    }
    Ok(seen.len())
}

fn app_of(running: &Running) -> Option<String> {
    let variables = fs::read(format!("/proc/{}/environ", running.main().pid)).ok()?;
    let variables = String::from_utf8_lossy(&variables);
    variables.split('\0').find_map(|pair| pair.strip_prefix("HOLDFAST_APP=")).map(str::to_owned)
}

fn variable(name: &str) -> Option<u64> {
    Some(env::var(name).ok()?.parse().expect("a number"))
}

#[test]
#[ignore = "a long run"]
fn databases_move_back_and_forth_under_faults() -> Outcome {
    let moves = variable("HOLDFAST_MOVES").unwrap_or(100);
    let seed = variable("HOLDFAST_SEED").unwrap_or_else(|| OsRandom.u128() as u64);
    println!("HOLDFAST_SEED={seed}");

    let dir = large_tempdir();
    let mut run = Run::start(dir.path(), seed)?;
    let agents: Vec<PathBuf> = (0..HOSTS).map(|host| run.site.hosts.data(host).join("agent")).collect();
    let (stop, stopped) = mpsc::sync_channel(0);
    let watcher = thread::spawn(move || watch_writers(&agents, &stopped));

    let result = run.run(moves);
    drop(stop);
    let instances = watcher.join().expect("no panic")?;
    result.map_err(|failure| Failure(format!("{failure}\n{}", run.report())))?;

    // Each move starts a new instance, so a watcher that has seen fewer was blind.
    assert!(
        instances as u64 >= run.counts.done + DATABASES.len() as u64,
        "only {instances} instances were seen"
    );
    Ok(())
}
