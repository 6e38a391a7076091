//! Builds on the cluster whose base images are in a registry that wants a password, or were pushed to the cluster.

use super::remote_builds::Project;
use crate::support::{CliExt as _, eventually, run, wait_until};
use holdfast_testkit::{
    Role,
    oci::{Layer, Layout, Registry, USER},
};
use std::{fs, os::unix::fs::FileExt as _, path::Path, process::Command};

/// The login as a registry gets it in a header.
const ENCODED_LOGIN: &str = "Y2k6aHVudGVyMg";

/// A project, and a registry whose image `team/base:1` has the file `/page`.
struct Fixture {
    project: Project,
    registry: Registry,
    layout: Layout,
    host: String,
}

impl Fixture {
    fn new(agent_flags: &[&str]) -> Self {
        let project = Project::new(agent_flags);
        let registry = Registry::start_with_password(project.dir.path());
        let layout = Layout::new(project.dir.path().join("layout"));
        let host = format!("127.0.0.1:{}", registry.port);
        let mut fixture = Self { project, registry, layout, host };
        fixture.push("first");
        fixture
    }

    fn push(&mut self, page: &str) {
        self.layout.image(page, &[Layer::files(&[("page", page)])]);
        self.registry.push_as(&self.layout, page, &format!("{}/team/base:1", self.host));
    }

    fn log_in(&self) {
        let arguments = ["registries", "login", &self.host, "--username", USER.0];
        self.project.platform.run_with_input(&arguments, USER.1);
    }

    /// A step that prints the page of the image.
    fn mounting_step(&self) -> String {
        format!("--mount=from={}/team/base:1,target=/base echo mounted $(cat /base/page)", self.host)
    }
}

/// Copies the memory that a process can write into a file.
fn dump_memory(pid: u32, path: &Path) {
    let memory = fs::File::open(format!("/proc/{pid}/mem")).expect("the process runs");
    let mut dump = Vec::new();
    for line in fs::read_to_string(format!("/proc/{pid}/maps")).expect("its maps").lines() {
        let Some((range, _)) = line.split_once(" rw") else { continue };
        let (start, end) = range.split_once('-').expect("a range");
        let [start, end] = [start, end].map(|address| u64::from_str_radix(address, 16).expect("an address"));
        let mut bytes = vec![0; (end - start) as usize];
        let _unreadable_stays_empty = memory.read_exact_at(&mut bytes, start);
        dump.append(&mut bytes);
    }
    fs::write(path, dump).expect("written");
}

fn has_text(path: &Path, text: &str) -> bool {
    run(Command::new("grep").args(["-rqzF", text]).arg(path)).code == 0
}

/// Waits until a step has created `/dev/shm/waiting`, searches its builder for the login, and lets the step go on.
fn assert_builder_has_no_login(fixture: &Fixture) {
    let builder = eventually("the step to wait", || {
        let processes =
            fixture.project.platform.running().into_iter().flat_map(|instance| instance.processes);
        processes.map(|process| process.pid).find(|pid| {
            fs::read(format!("/proc/{pid}/cmdline")).is_ok_and(|line| line == b"/holdfast\0builder\0")
                && Path::new(&format!("/proc/{pid}/root/dev/shm/waiting")).exists()
        })
    });

    let root = Path::new("/proc").join(builder.to_string()).join("root");
    let dump = fixture.project.dir.path().join("memory");
    dump_memory(builder, &dump);
    assert!(has_text(&dump, "team/base:1"), "the search must see what the builder knows");

    let files = ["etc", "root", "run", "tmp", "cache"].map(|folder| root.join(folder));
    let mut with_login = Vec::from_iter(files.iter().chain([&dump]));
    with_login.retain(|path| has_text(path, USER.1) || has_text(path, ENCODED_LOGIN));
    fs::remove_file(root.join("dev/shm/waiting")).expect("removed");
    assert!(with_login.is_empty(), "{with_login:?}");
}

#[test]
fn private_base_image_reaches_the_builder_without_its_login() {
    let mut fixture = Fixture::new(&[]);
    fixture.log_in();

    let steps = format!(
        "{mount}\nRUN touch /dev/shm/waiting; while [ -e /dev/shm/waiting ]; do sleep 0.05; done\n\
         COPY --from={host}/team/base:1 /page /copied\nRUN echo copied $(cat /copied)",
        mount = fixture.mounting_step(),
        host = fixture.host
    );
    std::thread::scope(|scope| {
        let apply = scope.spawn(|| fixture.project.apply(&steps, "--plan"));
        assert_builder_has_no_login(&fixture);
        apply.join().expect("no panic").success().stderr_has(&["mounted first", "copied first"]);
    });

    // A tag that has moved is noticed by the next build.
    fixture.push("second");
    let step = fixture.mounting_step();
    fixture.project.apply(&step, "--plan").success().stderr_has(&["mounted second"]);

    let platform = &fixture.project.platform;
    let idle = platform.data(Role::Agent).join("builds/idle");
    wait_until("the cache to be idle", || idle.read_dir().expect("a folder").count() == 1);
    assert!(!has_text(&idle, USER.1) && !has_text(&idle, ENCODED_LOGIN));

    platform.run(&["registries", "logout", &fixture.host]);
    let refusal =
        ["starts with an empty cache, because the last one had the private image", "registries login"];
    fixture.project.apply(&step, "--plan").fails(1, &refusal);
}

#[test]
fn base_image_is_fetched_once_and_only_for_its_own_app() {
    let fixture = Fixture::new(&[]);
    let Fixture { project, host, .. } = &fixture;
    fixture.log_in();

    let dockerfile = format!(
        "ARG REGISTRY={host}\nFROM $REGISTRY/team/base:1\nCOPY busybox /bin/sh\nRUN echo based on $(cat /page)\nCMD [\"sh\"]"
    );
    let applied = project.apply_dockerfile(&dockerfile, "--plan").success();
    applied.stderr_has(&["based on first", "fetched the base image"]);
    let again = project.apply_dockerfile(&dockerfile, "--plan").success();
    assert!(!again.stderr.contains("fetched") && !again.stderr.contains("empty cache"), "{again:#?}");

    let pushed = project.platform.json(&["images", "--pushed", "--app", "shop"]).to_string();
    let digest = &pushed[pushed.find("sha256:").expect("an image")..][..71];
    let from_pushed = format!("FROM holdfast.internal/main/shop@{digest}\nRUN echo pushed $(cat /page)");
    project.apply_dockerfile(&from_pushed, "--plan").success().stderr_has(&["pushed first"]);

    project.write("holdfast.toml", &super::MANIFEST.replace("'shop'", "'other'"));
    project
        .apply_dockerfile(&from_pushed, "--plan")
        .fails(1, &["the images of main/shop run only in that app"]);
}

/// It takes minutes in an emulated guest.
#[test]
#[ignore = "a long run"]
fn private_base_image_reaches_a_builder_in_a_microvm() {
    let flags = holdfast_testkit::microvm::flags();
    let fixture = Fixture::new(&flags.iter().map(String::as_str).collect::<Vec<_>>());
    fixture.project.platform.run(&["microvms", "require", "--allow-emulation"]);
    fixture.log_in();
    fixture.project.apply(&fixture.mounting_step(), "--plan").success().stderr_has(&["mounted first"]);
}
