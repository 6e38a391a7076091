//! Creates the OCI runtime specification (`config.json`) of an instance.
//!
//! It is similar to that of common container engines, but stricter: no raw sockets, no new privileges, only harmless devices,
//! masked kernel paths. Resource limits use the names of cgroup version 1, which `runc` translates for version 2. Process
//! limits never exceed those that the agent can set, because the start would fail.

use super::{
    CONFIG_DIR, NetworkSettings,
    bind_mounts::Bind,
    files::{Staged, StagedFolder},
    seccomp,
    user::Identity,
};
use crate::runtime::secrets_file;
use holdfast_agent_host::{cgroup::CgroupFeatures, user_namespace::UserNamespace};
use holdfast_agent_images::ImageConfig;
use holdfast_agent_network::edge_address::{EDGE_IPV4, EDGE_IPV6, http_ports};
use holdfast_guest::shared::programs::INIT;
use holdfast_types::{ByteSize, InstanceId, limits, plan::InstanceSpec, run::Attached};
use serde_json::{Value, json};
use std::{
    collections::BTreeMap,
    net::Ipv4Addr,
    path::{Path, PathBuf},
};

/// The minimum default size of `/dev/shm`, as in Docker. PostgreSQL needs more for parallel queries, so the default is
/// half of the memory cap if that is larger. Its contents count towards the cap.
const SHM: ByteSize = ByteSize::from_mib(64);
/// The default soft and hard limits of open files for a process of an instance, as for systemd services.
const OPEN_FILES: (u64, u64) = (1024, 524_288);

/// The highest group that `ping_group_range` takes in all kernels.
const PING_GROUP_MAX: u32 = i32::MAX.cast_unsigned();

/// Neither the plan nor the image has a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("neither the manifest nor the image has a command; set processes.NAME.command")]
pub(crate) struct NoCommand;

/// The input for a specification.
pub(crate) struct SpecInput<'a> {
    pub(crate) id: InstanceId,
    pub(crate) spec: &'a InstanceSpec,
    pub(crate) image: &'a ImageConfig,
    pub(crate) identity: &'a Identity,
    /// `None` for a microVM, and on a host without user namespaces.
    pub(crate) namespace: Option<&'a UserNamespace>,
    pub(crate) root: &'a Path,
    /// The directory with `hosts`, `hostname` and `resolv.conf`.
    pub(crate) files: &'a Path,
    /// The directory with its secrets, if it has any.
    pub(crate) secrets: Option<PathBuf>,
    /// The files of its manifest.
    pub(super) staged: &'a [Staged],
    /// The read-only folders of its manifest.
    pub(super) folders: &'a [StagedFolder],
    /// The directory with its configuration, if it has any.
    pub(crate) config: Option<PathBuf>,
    pub(crate) volumes: &'a [Bind],
    pub(crate) cgroup: String,
    pub(crate) features: CgroupFeatures,
    /// The init program on the host, if process 1 is an init.
    pub(crate) init: Option<&'a PathBuf>,
    /// The highest limit of open files that the agent can set.
    pub(crate) max_open_files: u64,
    /// Whether it is a job of the agent, which the kernel kills before any app when the host runs out of memory.
    pub(crate) is_job: bool,
}

/// What Podman masks, and the other places where the kernel lists block devices and their file systems. Loop devices
/// are the volumes of other tenants, and show their files, sizes and traffic.
const MASKED: [&str; 24] = [
    "/proc/asound",
    "/proc/acpi",
    "/proc/diskstats",
    "/proc/fs/ext4",
    "/proc/fs/jbd2",
    "/proc/interrupts",
    "/proc/kcore",
    "/proc/keys",
    "/proc/latency_stats",
    "/proc/partitions",
    "/proc/timer_list",
    "/proc/timer_stats",
    "/proc/sched_debug",
    "/proc/scsi",
    "/sys/block",
    "/sys/class/block",
    "/sys/dev/block",
    "/sys/devices/virtual/bdi",
    "/sys/devices/virtual/block",
    "/sys/devices/virtual/powercap",
    "/sys/firmware",
    "/sys/fs/btrfs",
    "/sys/fs/ext4",
    "/sys/fs/selinux",
];

const READ_ONLY: [&str; 5] = ["/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys", "/proc/sysrq-trigger"];

/// The host name of an instance: as declared, else its process and the end of its id.
fn host_name(id: InstanceId, spec: &InstanceSpec) -> String {
    if let Some(declared) = &spec.hostname {
        return declared.clone();
    }
    holdfast_types::network::instance_name(id, &spec.process)
}

/// The files of an instance in `/etc`, by name.
pub(crate) fn etc_files(
    id: InstanceId,
    spec: &InstanceSpec,
    network: Option<NetworkSettings>,
) -> [(&'static str, String); 3] {
    let name = host_name(id, spec);
    let ipv4 = network.map_or(Ipv4Addr::LOCALHOST, |network| network.ipv4);
    let extra: String =
        spec.extra_hosts.iter().map(|(name, address)| format!("{address} {name}\n")).collect();
    let own = format!("{} {name}\n{ipv4} {name}\n", spec.address);
    let hosts = format!("127.0.0.1 localhost\n::1 localhost ip6-localhost\n{extra}{own}");
    // One nameserver: the C library waits 5 s for a first one that does not answer. No search domains: the resolver
    // applies those of the host.
    let resolver = network.map(|network| format!("nameserver {}\n", network.nameserver));
    [("hosts", hosts), ("hostname", format!("{name}\n")), ("resolv.conf", resolver.unwrap_or_default())]
}

/// The command line, with the rules of Kubernetes: `command` replaces the image's entry point and arguments, `args` only
/// the arguments.
pub(crate) fn command(spec: &InstanceSpec, image: &ImageConfig) -> Result<Vec<String>, NoCommand> {
    let (entry, own_args): (_, &[String]) =
        if spec.command.is_empty() { (&image.entrypoint, &image.cmd) } else { (&spec.command, &[]) };
    let args = if spec.args.is_empty() { own_args } else { &spec.args };
    let all: Vec<String> = entry.iter().chain(args).cloned().collect();
    if all.is_empty() { Err(NoCommand) } else { Ok(all) }
}

/// The working directory of an instance.
pub(crate) fn working_dir<'a>(spec: &'a InstanceSpec, image: &'a ImageConfig) -> &'a str {
    let dir = spec.working_dir.as_ref().unwrap_or(&image.working_dir);
    if dir.starts_with('/') { dir } else { "/" }
}

/// The soft and hard limits of open files. Some programs allocate memory for the
/// maximum: HAProxy 2.6 uses 64 bytes per file. So the default limit depends on the memory.
pub(crate) fn open_files(spec: &InstanceSpec, max: u64) -> (u64, u64) {
    if let Some(declared) = spec.open_files {
        let limit = declared.min(max);
        return (limit, limit);
    }
    let (soft, hard) = OPEN_FILES;
    let hard = hard.min(spec.memory.bytes() / 128).min(max);
    (soft.min(hard), hard)
}

/// The environment variables. The runtime sets `HOME` from the image's `/etc/passwd`.
pub(crate) fn environment(
    id: InstanceId,
    spec: &InstanceSpec,
    image: &ImageConfig,
) -> BTreeMap<String, String> {
    let mut all: BTreeMap<String, String> = BTreeMap::new();
    all.insert("PATH".into(), "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin".into());
    if !http_ports(spec).is_empty() {
        // For gunicorn and uvicorn. Single addresses: older versions ignore a network, or refuse to start.
        all.insert("FORWARDED_ALLOW_IPS".into(), format!("127.0.0.1,::1,{EDGE_IPV4},{EDGE_IPV6}"));
    }
    let own = image.env.iter().filter_map(|pair| pair.split_once('='));
    all.extend(own.map(|(name, value)| (name.to_owned(), value.to_owned())));
    all.insert("HOSTNAME".into(), host_name(id, spec));
    all.insert("HOLDFAST_APP".into(), spec.app.to_string());
    all.insert("HOLDFAST_ENV".into(), spec.env.to_string());
    all.insert("HOLDFAST_PROCESS".into(), spec.process.to_string());
    all.insert("HOLDFAST_INSTANCE".into(), id.to_string());
    all.insert("HOLDFAST_ADDRESS".into(), spec.address.to_string());
    all.extend(spec.variables.clone());
    all
}

/// Builds the content of a container's `config.json`.
pub(crate) fn render(input: &SpecInput<'_>) -> Result<Value, NoCommand> {
    let mut namespaces = vec!["pid", "ipc", "uts", "mount", "network"];
    if input.features.unified {
        namespaces.push("cgroup");
    }
    let namespaces: Vec<Value> = namespaces.iter().map(|kind| json!({"type": kind})).collect();

    // Low ports need no protection in a separate network namespace.
    let mut sysctl = json!({"net.ipv4.ip_unprivileged_port_start": "0"});

    // Allow `ping` without raw sockets. The range must end at a group that exists in the container's user namespace.
    let highest_group = match input.namespace {
        Some(namespace) => Some(namespace.map().highest_up_to(PING_GROUP_MAX)),
        None if input.features.groups => Some(PING_GROUP_MAX),
        None => None,
    };
    if let Some(highest) = highest_group {
        sysctl["net.ipv4.ping_group_range"] = json!(format!("0 {highest}"));
    }

    let mut config = json!({
        "ociVersion": "1.0.2",
        "hostname": host_name(input.id, input.spec),
        "root": {"path": input.root, "readonly": input.spec.sandbox.read_only},
        "process": process(input)?,
        "mounts": mounts(input),
        "linux": {
            "cgroupsPath": input.cgroup,
            "namespaces": namespaces,
            "resources": resources(input),
            "seccomp": seccomp::profile(),
            "maskedPaths": masked_paths(),
            "readonlyPaths": READ_ONLY,
            "sysctl": sysctl,
        }
    });

    if let Some(namespace) = input.namespace {
        join_user_namespace(&mut config["linux"], namespace);
        if input.spec.builds_for().is_some() {
            config["linux"]["seccomp"] = seccomp::build_profile();
        }
    }
    Ok(config)
}

/// Makes the runtime join a user namespace. It wants the map as well, to know the host's id of the container's root. It
/// creates the other namespaces inside that one, as `/sys` and the sysctls need it.
fn join_user_namespace(linux: &mut Value, namespace: &UserNamespace) {
    let extents = namespace.map().extents();
    let map: Vec<Value> = extents
        .map(|extent| json!({"containerID": extent.inside, "hostID": extent.outside, "size": extent.count}))
        .collect();
    linux["uidMappings"] = json!(map);
    linux["gidMappings"] = json!(map);
    let namespaces = linux["namespaces"].as_array_mut().expect("it was made as one");
    namespaces.push(json!({"type": "user", "path": namespace.path()}));
}

/// [`MASKED`], and each processor's counters of throttling, which tell how hard other tenants work.
fn masked_paths() -> Vec<PathBuf> {
    let processors = std::fs::read_dir("/sys/devices/system/cpu").into_iter().flatten().flatten();
    let throttling = processors.map(|entry| entry.path().join("thermal_throttle")).filter(|dir| dir.exists());
    MASKED.iter().map(PathBuf::from).chain(throttling).collect()
}

/// Builds the `process` part of the specification: the command, its user, variables and limits.
fn process(input: &SpecInput<'_>) -> Result<Value, NoCommand> {
    let Identity { uid, gid, groups } = input.identity;
    // Only a process that runs as root gets any capabilities.
    let bounding: Vec<String> =
        input.spec.sandbox.kept_capabilities().map(|name| format!("CAP_{name}")).collect();
    let capabilities: &[String] = if *uid == 0 { &bounding } else { &[] };

    let mut args = command(input.spec, input.image)?;
    if input.init.is_some() {
        // Put the init program in front of the command, so that it runs as process 1.
        args.splice(..0, [INIT.to_owned(), "--".to_owned()]);
    }

    let mut variables = environment(input.id, input.spec, input.image);
    let has_terminal = input.spec.attached() == Some(Attached::Terminal);
    if has_terminal {
        variables.entry("TERM".into()).or_insert_with(|| "xterm".into());
    }
    let env: Vec<String> = variables.into_iter().map(|(name, value)| format!("{name}={value}")).collect();

    let mut process = json!({
        "terminal": has_terminal,
        "user": {"uid": uid, "gid": gid, "additionalGids": groups},
        "args": args,
        "env": env,
        "cwd": working_dir(input.spec, input.image),
        "noNewPrivileges": true,
        "capabilities": {"bounding": bounding, "permitted": capabilities, "effective": capabilities},
    });
    if input.is_job {
        // The kernel kills a job before any app when the host runs out of memory.
        process["oomScoreAdj"] = json!(1000);
    }

    let (soft, hard) = open_files(input.spec, input.max_open_files);
    // Core dumps are turned off, because they would fill the scratch space.
    process["rlimits"] = json!([
        {"type": "RLIMIT_NOFILE", "soft": soft, "hard": hard},
        {"type": "RLIMIT_CORE", "soft": 0, "hard": 0},
    ]);
    Ok(process)
}

/// The size of `/dev/shm`. Its content counts towards the memory limit.
fn shm(spec: &InstanceSpec) -> ByteSize {
    let half = ByteSize::from_bytes(spec.memory.bytes() / 2);
    spec.shm.unwrap_or(SHM.max(half))
}

/// Builds the `mounts` part of the specification. The runtime mounts them in this order.
fn mounts(input: &SpecInput<'_>) -> Value {
    // The manifest's mounts come first, so that they cannot hide the mounts that are added after them.
    let mut mounts = declared_mounts(input);
    mounts.extend(kernel_mounts(input.spec));
    mounts.push(etc_file(input, "hosts"));
    mounts.push(etc_file(input, "hostname"));

    // Java, Node.js and others read their memory limit from the control group. They would otherwise assume that they
    // have all of the host's memory.
    mounts.push(json!({"destination": "/sys/fs/cgroup", "type": "cgroup", "source": "cgroup",
                       "options": ["nosuid", "noexec", "nodev", "relatime", "ro"]}));

    if let Some(source) = &input.secrets {
        mounts.push(read_only_data(secrets_file::FILES, source));
    }
    if let Some(source) = &input.config {
        mounts.push(read_only_data(CONFIG_DIR, source));
    }
    if let Some(source) = input.init {
        mounts.push(bind(INIT, source, &["bind", "ro", "nosuid", "nodev"]));
    }
    mounts.push(etc_file(input, "resolv.conf"));

    for file in input.staged {
        let exec = if file.is_executable { "exec" } else { "noexec" };
        mounts.push(bind(&file.path, &file.source, &["bind", "ro", "nosuid", "nodev", exec]));
    }
    mounts.into()
}

/// The file systems of the kernel that every container has.
fn kernel_mounts(spec: &InstanceSpec) -> [Value; 6] {
    let shm = format!("size={}k", shm(spec).bytes().div_ceil(1024));
    [
        json!({"destination": "/proc", "type": "proc", "source": "proc", "options": ["nosuid", "noexec", "nodev"]}),
        json!({"destination": "/dev", "type": "tmpfs", "source": "tmpfs",
               "options": ["nosuid", "strictatime", "mode=755", "size=65536k"]}),
        json!({"destination": "/dev/pts", "type": "devpts", "source": "devpts",
               "options": ["nosuid", "noexec", "newinstance", "ptmxmode=0666", "mode=0620", "gid=5"]}),
        json!({"destination": "/dev/shm", "type": "tmpfs", "source": "shm",
               "options": ["nosuid", "noexec", "nodev", "mode=1777", shm]}),
        json!({"destination": "/dev/mqueue", "type": "mqueue", "source": "mqueue",
               "options": ["nosuid", "noexec", "nodev"]}),
        json!({"destination": "/sys", "type": "sysfs", "source": "sysfs",
               "options": ["nosuid", "noexec", "nodev", "ro"]}),
    ]
}

/// The `tmpfs` mounts, volumes and folders of the manifest.
fn declared_mounts(input: &SpecInput<'_>) -> Vec<Value> {
    let mut mounts = Vec::new();

    // The instance's user owns a tmpfs, because `runc` gives it the mode of the image's directory, if there is one.
    let Identity { uid, gid, .. } = input.identity;
    for (path, size) in &input.spec.tmpfs {
        mounts.push(json!({"destination": path, "type": "tmpfs", "source": "tmpfs", "options":
            ["nosuid", "nodev", format!("size={}", size.bytes()), format!("uid={uid}"), format!("gid={gid}")]}));
    }
    for volume in input.volumes {
        let is_read_only = volume.mount.sharing.as_ref().is_some_and(|sharing| sharing.read_only);
        let access = if is_read_only { "ro" } else { "rw" };
        // Files of the image are mounted into an adopted volume.
        let depth = if volume.mount.adopted.is_some() { "rbind" } else { "bind" };
        mounts.push(bind(&volume.mount.path, &volume.source, &[depth, access, "nosuid", "nodev"]));
    }
    for folder in input.folders {
        mounts.push(bind(&folder.path, &folder.source, &["bind", "ro", "nosuid", "nodev"]));
    }

    // Outer mounts come before inner ones, so that no mount hides another.
    mounts.sort_by_key(|mount| mount["destination"].as_str().map(str::len));
    mounts
}

fn etc_file(input: &SpecInput<'_>, name: &str) -> Value {
    read_only_data(&format!("/etc/{name}"), &input.files.join(name))
}

fn read_only_data(destination: &str, source: &Path) -> Value {
    bind(destination, source, &["bind", "ro", "nosuid", "noexec", "nodev"])
}

fn bind(destination: &str, source: &Path, options: &[&str]) -> Value {
    json!({"destination": destination, "type": "bind", "source": source, "options": options})
}

fn resources(input: &SpecInput<'_>) -> Value {
    let cap = input.spec.memory.bytes();
    // `swap` is the sum of memory and swap, so this allows no swap.
    let memory = if input.features.swap { json!({"limit": cap, "swap": cap}) } else { json!({"limit": cap}) };
    let mut all = json!({"memory": memory});
    if input.features.devices {
        all["devices"] = json!([{"allow": false, "access": "rwm"}]);
    }
    if input.features.cpu {
        // A core is 1024 shares. The kernel's minimum is 2.
        all["cpu"] = json!({"shares": (u64::from(input.spec.cpu.get()) * 1024 / 1000).clamp(2, 262_144)});
    }
    if input.features.pids {
        all["pids"] = json!({"limit": input.spec.pids_limit.unwrap_or(limits::INSTANCE_PIDS)});
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_types::MilliCpu;

    fn sample() -> InstanceSpec {
        InstanceSpec {
            command: vec!["/bin/web".into()],
            variables: [("MODE".to_owned(), "fast".to_owned())].into(),
            memory: ByteSize::from_mib(64),
            cpu: MilliCpu::new(500),
            ..crate::fixtures::spec(5)
        }
    }

    fn rendered(spec: &InstanceSpec, identity: &Identity, features: CgroupFeatures) -> Value {
        let image = ImageConfig { env: vec!["MODE=slow".into(), "OWN=1".into()], ..ImageConfig::default() };
        let init = PathBuf::from("/usr/bin/tini-static");
        let input = SpecInput {
            is_job: false,
            folders: &[],
            volumes: &[],
            id: InstanceId::from_u128(9),
            spec,
            image: &image,
            identity,
            namespace: None,
            root: Path::new("/r"),
            files: Path::new("/f"),
            secrets: None,
            staged: &[],
            cgroup: "/p/i".into(),
            features,
            config: None,
            init: spec.init.then_some(&init),
            max_open_files: 20_000,
        };
        render(&input).expect("there is a command")
    }

    const ALL: CgroupFeatures =
        CgroupFeatures { swap: true, cpu: true, pids: true, devices: true, groups: true, unified: true };

    #[test]
    fn memory_is_limited_without_swap() {
        let made = rendered(&sample(), &Identity::default(), ALL);
        let resources = &made["linux"]["resources"];
        assert_eq!(resources["memory"], json!({"limit": 64 << 20, "swap": 64 << 20}));
        assert_eq!(resources["cpu"]["shares"], 512);
        assert_eq!(resources["pids"]["limit"], limits::INSTANCE_PIDS);
        assert_eq!(made["process"]["noNewPrivileges"], true);
        assert_eq!(made["process"]["rlimits"][1], json!({"type": "RLIMIT_CORE", "soft": 0, "hard": 0}));
        let none = CgroupFeatures {
            swap: false,
            cpu: false,
            pids: false,
            devices: false,
            groups: false,
            unified: false,
        };
        let made = rendered(&sample(), &Identity::default(), none);
        assert_eq!(made["linux"]["resources"], json!({"memory": {"limit": 64 << 20}}));
    }

    #[test]
    fn only_root_holds_capabilities_and_none_may_open_raw_sockets() {
        let made = rendered(&sample(), &Identity { uid: 7, gid: 7, groups: vec![] }, ALL);
        assert_eq!(made["process"]["capabilities"]["effective"], json!([]));
        let root = rendered(&sample(), &Identity::default(), ALL);
        assert!(!root["process"]["capabilities"].to_string().contains("NET_RAW"));
    }

    #[test]
    fn http_routes_make_edges_trusted_unless_the_user_has_a_value() {
        const NAME: &str = "FORWARDED_ALLOW_IPS";
        let value = |spec: &InstanceSpec, env: Vec<String>| {
            environment(InstanceId::from_u128(9), spec, &ImageConfig { env, ..ImageConfig::default() })
                .remove(NAME)
        };
        let mut spec = sample();
        assert_eq!(value(&spec, Vec::new()), None);
        crate::fixtures::route_by_http(&mut spec, "http", 8000);
        assert!(value(&spec, Vec::new()).is_some_and(|all| all.contains(",10.255.255.255,")));
        assert_eq!(value(&spec, vec![format!("{NAME}=*")]).as_deref(), Some("*"));
        spec.variables.insert(NAME.to_owned(), String::new());
        assert_eq!(value(&spec, Vec::new()).as_deref(), Some(""));
    }

    #[test]
    fn plan_overrides_image_and_command_is_required() {
        let made = rendered(&sample(), &Identity::default(), ALL);
        let env = made["process"]["env"].to_string();
        assert!(env.contains("MODE=fast") && env.contains("OWN=1") && !env.contains("MODE=slow"), "{env}");
        let bare = InstanceSpec { command: vec![], ..sample() };
        assert_eq!(command(&bare, &ImageConfig::default()), Err(NoCommand));
    }

    #[test]
    fn command_and_args_follow_kubernetes_semantics() {
        let words = |text: &str| text.split_whitespace().map(str::to_owned).collect::<Vec<_>>();
        let image = ImageConfig { entrypoint: words("/e"), cmd: words("c"), ..ImageConfig::default() };
        for (declared, args, run) in
            [("", "", "/e c"), ("", "-a -b", "/e -a -b"), ("/x y", "", "/x y"), ("/x", "-a", "/x -a")]
        {
            let spec = InstanceSpec { command: words(declared), args: words(args), ..sample() };
            assert_eq!(command(&spec, &image), Ok(words(run)), "{declared:?} {args:?}");
        }
    }

    #[test]
    fn adds_init_and_limits() {
        let before = rendered(&sample(), &Identity::default(), ALL);
        assert_eq!(before["process"]["args"], json!(["/bin/web"]));
        assert!(!before["mounts"].to_string().contains(INIT));
        let spec = InstanceSpec { init: true, ..sample() };
        let made = rendered(&spec, &Identity::default(), ALL);
        assert!(
            made["mounts"].to_string().contains("/sys/fs/cgroup"),
            "programs look there for their memory cap"
        );
        assert_eq!(made["process"]["args"], json!([INIT, "--", "/bin/web"]));
        assert!(made["mounts"].to_string().contains(INIT));
        let shm = |made: &Value| made["mounts"].to_string().contains("size=131072k");
        assert!(!shm(&made));
        let large = InstanceSpec { memory: ByteSize::from_mib(256), ..spec.clone() };
        assert!(shm(&rendered(&large, &Identity::default(), ALL)), "half of what it may have");
        let spec = InstanceSpec {
            shm: Some(ByteSize::from_mib(128)),
            pids_limit: Some(9),
            open_files: Some(4000),
            ..spec
        };
        let made = rendered(&spec, &Identity::default(), ALL);
        assert!(shm(&made));
        assert_eq!(made["linux"]["resources"]["pids"]["limit"], 9);
        assert_eq!(
            made["process"]["rlimits"][0],
            json!({"type": "RLIMIT_NOFILE", "soft": 4000, "hard": 4000})
        );
    }

    #[test]
    fn open_file_limit_is_bounded_by_memory_and_agent_limit() {
        let spec = |memory: u64, open_files: Option<u64>| InstanceSpec {
            memory: ByteSize::from_mib(memory),
            open_files,
            ..sample()
        };
        let plenty = limits::OPEN_FILES_MAX;
        assert_eq!(open_files(&spec(64, None), plenty), (1024, 524_288));
        assert_eq!(open_files(&spec(16, None), plenty), (1024, 131_072));
        assert_eq!(open_files(&spec(64, None), 20_000), (1024, 20_000));
        assert_eq!(open_files(&spec(16, Some(700_000)), plenty), (700_000, 700_000));
        assert_eq!(open_files(&spec(16, Some(700_000)), 20_000), (20_000, 20_000));
    }

    #[test]
    fn images_that_bring_an_init_keep_it() {
        for own in ["/init", "/sbin/init", "/usr/bin/tini", "dumb-init", "/lib/systemd/systemd"] {
            assert!(holdfast_guest::shared::programs::is_init(own), "{own}");
        }
        for other in ["/app/init", "nginx", "/bin/sh", "init.sh"] {
            assert!(!holdfast_guest::shared::programs::is_init(other), "{other}");
        }
    }
}
