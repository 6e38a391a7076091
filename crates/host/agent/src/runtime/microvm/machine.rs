//! Turns the specification of a container into a machine: its app for the guest, and a container for the shim and QEMU.
//!
//! That container has no capabilities and runs as `nobody`. Of the host it sees `/usr`, read-only, and its own disks.

use super::support::{Hypervisor, KVM, QEMU};
use crate::runtime::{
    CONFIG_DIR, NetworkSettings, StartError,
    bind_mounts::{self, Bind},
    files,
    layer::{self, Sources},
    user::Identity,
};
use holdfast_agent_host::{
    cleanup::remove_tree,
    paths::{InstancePaths, Lifetime},
};
use holdfast_agent_images::UnpackedImage;
use holdfast_guest::{
    protocol::{self, App, Mount, Network, Volume},
    shared::{archive, layer::Keep, programs::INIT},
    shim,
};
use holdfast_types::{limits, microvm, plan::InstanceSpec};
use holdfast_volume_pool::GUEST_OWNER;
use serde_json::{Value, json};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File, Permissions},
    io,
    os::unix::fs::{MetadataExt, PermissionsExt, chown},
    path::{Path, PathBuf},
    sync::{Arc, LazyLock},
    time::{Duration, Instant},
};

/// QEMU's `microvm` has 24 devices, but with KVM the 15th would take the interrupt of one of the board's own. Two disks,
/// the layer of an earlier instance, two interfaces and the balloon are not volumes.
const _: () = assert!(limits::PROCESS_VOLUMES + 6 <= 14);

/// More processors would need another interrupt controller.
const CPUS_MAX: usize = 255;
/// The most processors that the guest of a build has.
const BUILD_CPUS: usize = 4;

/// In the tmpfs of an instance: the directory of its shim, the rules of its network, and a mark if it is emulated.
pub(super) const SHIM_DIR: &str = "vm";
pub(super) const RULES: &str = "rules.nft";
pub(super) const EMULATED: &str = "emulated";

/// - `reboot=t panic=-1 oops=panic`: a fault of the kernel ends QEMU.
/// - Huge pages and cleared pages would make the guest touch memory that it does not use.
const KERNEL: &str = "console=ttyS0 quiet reboot=t panic=-1 oops=panic pci=off cryptomgr.notests \
    transparent_hugepage=never init_on_alloc=0 swiotlb=noforce";

/// What a machine is made of, besides the specification of its container.
pub(super) struct Machine {
    pub(super) hypervisor: Arc<Hypervisor>,
    pub(super) paths: InstancePaths,
    pub(super) spec: Arc<InstanceSpec>,
    pub(super) image: Arc<UnpackedImage>,
    pub(super) keep: Option<Keep>,
    pub(super) sources: Sources,
    pub(super) volumes: Vec<Bind>,
    pub(super) config: Option<PathBuf>,
    pub(super) network: Option<NetworkSettings>,
    /// The guest runs our tools, which mount and check their volume themselves.
    pub(super) is_tool: bool,
}

/// A block device of a guest.
struct Disk {
    name: String,
    /// The path of its image in QEMU's container.
    file: String,
    /// Options for QEMU's `-drive`.
    options: &'static str,
}

/// The commands of `ip` for the two interfaces of a guest.
pub(super) fn taps() -> String {
    format!("{}{}address add {}/30 dev control\n", add_tap("app"), add_tap("control"), protocol::HOST.ip())
}

fn add_tap(name: &str) -> String {
    format!(
        "tuntap add {name} mode tap user {GUEST_OWNER} vnet_hdr\nlink set {name} addrgenmode none\nlink set {name} up\n"
    )
}

/// Joins the guest's interface to the one that a container would have. A guest can send any frame, which an app in a
/// container cannot, so only those from its own addresses pass. It is no router, so it has no say in the MTU of a path.
fn rules(Network { ipv6, ipv4, .. }: Network) -> String {
    let host = protocol::HOST.ip();
    let guest = protocol::GUEST.ip();
    format!(
        "table netdev guest {{
  chain to_guest {{
    type filter hook ingress device eth0 priority filter; policy drop;
    fwd to app
  }}
  chain from_guest {{
    type filter hook ingress device app priority filter; policy drop;
    icmp type destination-unreachable icmp code frag-needed drop
    icmpv6 type packet-too-big drop
    ip saddr {ipv4} fwd to eth0
    ip6 saddr {ipv6} fwd to eth0
    arp saddr ip {ipv4} fwd to eth0
  }}
  chain to_shim {{
    type filter hook ingress device control priority filter; policy drop;
    ip saddr {guest} ip daddr {host} ip protocol tcp accept
    arp saddr ip {guest} accept
  }}
}}\n"
    )
}

impl Machine {
    /// Writes the files of the machine, and returns the specification of the container that runs it. Blocks.
    pub(super) fn wrap(self, mut config: Value, user: &Identity) -> Result<Value, StartError> {
        let mut volumes = Vec::new();
        if !self.is_tool {
            for bind in &self.volumes {
                volumes.push(self.guest_volume(bind, user)?);
            }
        }

        let app = self.app(&config, volumes).map_err(machine_failed)?;
        self.write(app).map_err(machine_failed)?;
        self.confine(&mut config).map_err(machine_failed)?;
        Ok(config)
    }

    /// Describes a volume for the guest, which mounts and prepares it.
    fn guest_volume(&self, bind: &Bind, user: &Identity) -> Result<Volume, StartError> {
        let owners = bind_mounts::volume_root(bind, &self.paths.root, &self.spec, user)?.owners;
        let path = bind.mount.path.clone();
        let has_folder = self.spec.folders.iter().any(|folder| folder.path == path);
        let seed = has_folder.then(|| Path::new(protocol::FILES).join(path.trim_start_matches('/')));

        let adopted = layer::adopted(&bind.mount, &self.spec, &self.image);
        let own_sources = self.sources.get(&bind.mount.volume).map(Vec::as_slice).unwrap_or_default();
        let layers = self
            .layer_disks()
            .filter(|(_, image)| own_sources.contains(image))
            .map(|(name, _)| name)
            .collect();
        Ok(Volume { id: bind.mount.volume.to_string(), path, owners, seed, adopted, layers })
    }

    /// The names and the images of the disks with the layers of earlier instances.
    fn layer_disks(&self) -> impl Iterator<Item = (String, &PathBuf)> {
        let images: BTreeSet<&PathBuf> = self.sources.values().flatten().collect();
        images.into_iter().enumerate().map(|(index, image)| (format!("layer{index}"), image))
    }

    /// Converts a container's `config.json` into the description from which the guest starts the app.
    fn app(&self, config: &Value, volumes: Vec<Volume>) -> io::Result<App> {
        let mut app = App {
            hostname: parse_part(&config["hostname"])?,
            process: parse_part(&config["process"])?,
            mounts: parse_part(&config["mounts"])?,
            read_only: parse_part(&config["linux"]["readonlyPaths"])?,
            is_root_read_only: self.spec.sandbox.read_only,
            sysctl: parse_part(&config["linux"]["sysctl"])?,
            memory: self.spec.memory.bytes(),
            pids: self.spec.pids_limit.unwrap_or(limits::INSTANCE_PIDS),
            volumes,
            keep: self.keep,
            network: self.network.map(|settings| Network {
                ipv6: self.spec.address,
                ipv4: settings.ipv4,
                gateway: settings.nameserver,
            }),
        };

        if self.spec.builds_for().is_some() {
            // A guest allows no user namespaces by default, and Buildah runs in one.
            app.sysctl.insert("user.max_user_namespaces".to_owned(), "1024".to_owned());
        }

        // One of Holdfast's own tools, such as the file system check, mounts its disk itself. So it needs more
        // capabilities and the guest's devices.
        if self.is_tool {
            app.process.capabilities.bounding.extend(["CAP_SYS_ADMIN", "CAP_SYS_RESOURCE"].map(String::from));
            let kept_mounts = ["/proc", "/sys"].map(Path::new);
            app.mounts.retain(|mount| kept_mounts.contains(&mount.destination.as_path()));
            app.mounts.push(Mount {
                destination: "/dev".into(),
                r#type: "devtmpfs".into(),
                source: PathBuf::new(),
                options: Vec::new(),
            });

            // A tool runs without the init program that a container's command is wrapped in.
            app.process.args.retain(|word| word != INIT && word != "--");
        }

        for mount in app.mounts.iter_mut().filter(|mount| mount.r#type == "bind") {
            mount.source = self.in_guest(mount)?;
        }
        Ok(app)
    }

    /// Where the guest has the source of a bind mount.
    fn in_guest(&self, Mount { source, destination, .. }: &Mount) -> io::Result<PathBuf> {
        let files = files::source(&self.paths, "");
        Ok(if let Some(index) = self.volumes.iter().position(|bind| bind.source == *source) {
            Volume::mount_point(index).join("data")
        } else if let Ok(path) = source.strip_prefix(&files) {
            Path::new(protocol::FILES).join(path)
        } else if let Ok(name) = source.strip_prefix(&self.paths.bundle) {
            // No file of a manifest is below this.
            fs::create_dir_all(files.join("proc"))?;
            fs::copy(source, files.join("proc").join(name))?;
            Path::new(protocol::FILES).join("proc").join(name)
        } else if destination == Path::new(CONFIG_DIR) {
            protocol::CONFIG.into()
        } else {
            protocol::TINI.into()
        })
    }

    /// Writes the files from which the shim starts the microVM. They may hold secrets, so they go into a tmpfs.
    fn write(&self, app: App) -> io::Result<()> {
        let tmpfs_dir = &self.paths.secrets;
        let files = files::source(&self.paths, "");
        let dir = tmpfs_dir.join(SHIM_DIR);
        for path in [&dir, &files] {
            fs::create_dir_all(path)?;
        }
        if let Some(network) = app.network {
            fs::write(tmpfs_dir.join(RULES), rules(network))?;
        }
        if self.hypervisor.config.emulate {
            fs::write(tmpfs_dir.join(EMULATED), "")?;
        }

        // The app's files reach the guest as one archive.
        archive::pack(&File::open(&files)?, Path::new(""), &mut File::create(dir.join(shim::FILES))?)?;
        fs::remove_dir_all(files)?;

        // The shim tells the guest when one of these disks grows. A tool's disk is not watched.
        let mut growing_volumes = BTreeMap::new();
        if !self.is_tool {
            for index in 0..self.volumes.len() {
                growing_volumes.insert(format!("volume{index}"), disk(index).into());
            }
        }
        let machine = shim::Machine {
            qemu: self.qemu(),
            volumes: growing_volumes,
            app: Box::new(app),
            is_attached: self.spec.attached().is_some(),
        };
        fs::write(dir.join(shim::MACHINE), serde_json::to_vec(&machine)?)?;

        for path in [dir.join(shim::MACHINE), dir.join(shim::FILES), dir] {
            chown(path, Some(GUEST_OWNER), None)?;
        }
        self.create_scratch_disk()
    }

    /// Creates the guest's scratch disk, unless an earlier run has. QEMU has owned its directory since, so nothing in it is
    /// touched then.
    fn create_scratch_disk(&self) -> io::Result<()> {
        let mark = self.paths.disk.join(layer::GUEST_MARK);
        if mark.exists() {
            return Ok(());
        }

        let image = self.paths.disk.join(layer::GUEST_IMAGE);
        let dir = image.parent().expect("it is in a directory");
        remove_tree(dir)?;
        fs::create_dir(dir)?;
        let lifetime = if self.keep.is_some() { Lifetime::Instance } else { Lifetime::OneRun };
        holdfast_volume_pool::Scratch::create_inner(&image, lifetime).map_err(|error| match error {
            holdfast_volume_pool::Error::Io { error, .. } => error,
            other => io::Error::other(other),
        })?;
        chown(&image, Some(GUEST_OWNER), None)?;
        chown(dir, Some(GUEST_OWNER), None)?;

        // The journal commits the mark together with the image or later, and before any file that the app has synced.
        fs::write(mark, "")
    }

    /// Builds the command line of QEMU.
    fn qemu(&self) -> Vec<String> {
        let (accelerator, clock) = if self.hypervisor.config.emulate {
            // The CPU feature `erms` halves the speed of memory copies under emulation. The guest is also told its clock
            // rate, because it cannot measure the rate on a busy host and would treat the clock as unstable.
            ("-accel tcg,tb-size=64 -cpu max,erms=off", format!(" tsc_early_khz={} tsc=reliable", *TSC_KHZ))
        } else {
            // Nested guests and performance counters would give a guest much more of the host's kernel to attack.
            ("-accel kvm -cpu host,vmx=off,svm=off,pmu=off", String::new())
        };

        // A build gets several CPUs despite its tiny share, because it runs on whatever time other instances leave.
        let wanted_cpus = if self.spec.builds_for().is_some() {
            BUILD_CPUS
        } else {
            let millicores = self.spec.cpu.get();
            millicores.div_ceil(1000) as usize
        };
        let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
        let cpus = wanted_cpus.clamp(1, cores.min(CPUS_MAX));
        let mib = microvm::guest_memory(self.spec.memory).bytes() >> 20;

        let mut line = format!(
            "{QEMU} -M microvm,acpi=on,rtc=on {accelerator} -smp {cpus} -m {mib} -nodefaults -no-user-config -no-reboot \
             -display none -serial stdio -qmp unix:{}/{},server=on,wait=off -global virtio-mmio.force-legacy=false \
             -sandbox on,obsolete=deny,elevateprivileges=deny,spawn=deny,resourcecontrol=deny \
             -device virtio-balloon-device,free-page-reporting=on -kernel /boot/vmlinux -initrd /boot/initrd",
            shim::DIR,
            shim::QMP,
        );
        for (tap, mac) in [("control", protocol::CONTROL_MAC), ("app", protocol::APP_MAC)] {
            line += &format!(
                " -netdev tap,id={tap},ifname={tap},script=no,downscript=no -device virtio-net-device,netdev={tap},mac={mac}"
            );
        }
        for Disk { name, file, options } in self.disks() {
            // Only the scratch disk may punch holes. A hole in a volume needs space that is not reserved, because the
            // pool frees only whole extents.
            let holes = if name == "scratch" { "on" } else { "off" };

            // `werror=report` passes a full disk on to the guest as an error. By default QEMU would pause the guest.
            line += &format!(
                " -drive id={name},file={file},format=raw,if=none,werror=report,rerror=report,{options} \
                 -device virtio-blk-device,drive={name},serial={name},discard={holes},write-zeroes={holes},\
                 logical_block_size=4096,physical_block_size=4096"
            );
        }

        // The kernel's command line has spaces, and must stay one word.
        let mut words: Vec<String> = line.split(' ').map(String::from).collect();
        words.extend(["-append".to_owned(), format!("{KERNEL}{clock}")]);
        words
    }

    fn disks(&self) -> Vec<Disk> {
        // Guests of one image share the host's cache of its root disk. What a guest writes is cached only in the guest.
        let mut disks = vec![
            Disk { name: "root".to_owned(), file: "/disks/root".to_owned(), options: "readonly=on" },
            Disk {
                name: "scratch".to_owned(),
                file: shim::SCRATCH.to_owned(),
                options: match self.keep {
                    Some(_) => "cache=none,discard=unmap",
                    None => "cache.direct=on,cache.no-flush=on,discard=unmap",
                },
            },
        ];
        for (index, bind) in self.volumes.iter().enumerate() {
            // The journal of a read-only image is replayed into a file beside the scratch disk.
            let options = if is_read_only(bind) { "snapshot=on" } else { "cache=none" };
            disks.push(Disk { name: format!("volume{index}"), file: disk(index), options });
        }
        for (name, _) in self.layer_disks() {
            disks.push(Disk { file: format!("/disks/{name}"), name, options: "snapshot=on" });
        }
        disks
    }

    /// Rewrites a container's `config.json` so that it runs the shim and QEMU instead of the app.
    fn confine(&self, config: &mut Value) -> io::Result<()> {
        let root = self.paths.bundle.join("root");
        fs::create_dir(&root)?;
        fs::set_permissions(&root, Permissions::from_mode(0o755))?;
        config["root"] = json!({"path": root, "readonly": true});
        config["process"] = json!({
            "terminal": config["process"]["terminal"],
            "user": {"uid": GUEST_OWNER, "gid": GUEST_OWNER},
            "args": ["/boot/tools/holdfast-guest", "shim"],
            "cwd": "/",
            "noNewPrivileges": true,
            "capabilities": {"bounding": []},
            // A core dump of QEMU would hold the secrets.
            "rlimits": [{"type": "RLIMIT_CORE", "soft": 0, "hard": 0}],
        });
        config["mounts"] = self.qemu_mounts(config).into();

        // Raise the memory limits to cover both the guest and QEMU's overhead.
        let linux = &mut config["linux"];
        let limit = microvm::host_memory(self.spec.memory).bytes();
        if let Some(memory_limits) = linux["resources"]["memory"].as_object_mut() {
            for value in memory_limits.values_mut() {
                *value = limit.into();
            }
        }

        // Give QEMU access to the devices that it needs.
        let mut device_paths = vec!["/dev/net/tun"];
        if !self.hypervisor.config.emulate {
            device_paths.push(KVM);
        }
        let mut devices = Vec::new();
        for path in device_paths {
            let device_number = fs::metadata(path)?.rdev();
            let major = rustix::fs::major(device_number);
            let minor = rustix::fs::minor(device_number);
            devices.push(json!({"path": path, "type": "c", "major": major, "minor": minor, "fileMode": 0o600, "uid": GUEST_OWNER}));
            if let Some(rules) = linux["resources"].get_mut("devices").and_then(Value::as_array_mut) {
                rules.push(
                    json!({"allow": true, "type": "c", "major": major, "minor": minor, "access": "rw"}),
                );
            }
        }
        linux["devices"] = devices.into();
        Ok(())
    }

    /// The mounts of QEMU's container. Of those in the app's `config`, it keeps only `/proc`, `/dev` and `/dev/pts`.
    fn qemu_mounts(&self, config: &Value) -> Vec<Value> {
        let mut mounts = Vec::new();
        for mount in config["mounts"].as_array().into_iter().flatten() {
            if matches!(mount["destination"].as_str(), Some("/proc" | "/dev" | "/dev/pts")) {
                mounts.push(mount.clone());
            }
        }

        mounts.extend(["/usr", "/lib", "/lib64"].map(|dir| bind_mount(dir.as_ref(), dir, "ro")));
        mounts.extend([
            bind_mount(&self.hypervisor.config.dir, "/boot", "ro"),
            bind_mount(&self.paths.secrets.join(SHIM_DIR), shim::DIR, "rw"),
            bind_mount(&self.paths.disk.join("guest"), "/var/tmp", "rw"),
            bind_mount(&self.image.disk, "/disks/root", "ro"),
        ]);
        if let Some(dir) = &self.config {
            mounts.push(bind_mount(dir, shim::CONFIG, "ro"));
        }
        for (index, volume) in self.volumes.iter().enumerate() {
            let access = if is_read_only(volume) { "ro" } else { "rw" };
            mounts.push(bind_mount(&volume.source, &disk(index), access));
        }
        mounts.extend(
            self.layer_disks().map(|(name, image)| bind_mount(image, &format!("/disks/{name}"), "ro")),
        );
        mounts
    }
}

fn machine_failed(error: io::Error) -> StartError {
    StartError::io("its microVM", &error)
}

/// Reads a part of a `config.json`.
fn parse_part<T: serde::de::DeserializeOwned>(value: &Value) -> io::Result<T> {
    Ok(T::deserialize(value)?)
}

fn bind_mount(source: &Path, destination: &str, access: &str) -> Value {
    json!({"destination": destination, "type": "bind", "source": source, "options": ["bind", access, "nosuid", "nodev"]})
}

/// Where QEMU has the image of a volume.
fn disk(index: usize) -> String {
    format!("/disks/volume{index}")
}

fn is_read_only(bind: &Bind) -> bool {
    bind.mount.sharing.as_ref().is_some_and(|sharing| sharing.read_only)
}

/// The rate of the processor's time stamp counter, which an emulated guest reads as its own.
static TSC_KHZ: LazyLock<u128> = LazyLock::new(|| {
    let (first, began) = read_counter_and_clock();
    std::thread::sleep(Duration::from_millis(50));
    let (last, ended) = read_counter_and_clock();
    u128::from(last.wrapping_sub(first)) * 1_000_000 / (ended - began).as_nanos()
});

/// Reads the time stamp counter and the clock at the same moment. Of several tries, the fastest was not interrupted.
fn read_counter_and_clock() -> (u64, Instant) {
    let readings = (0..16).map(|_| (time_stamp_counter(), Instant::now(), time_stamp_counter()));
    let (counter, clock, _) =
        readings.min_by_key(|(before, _, after)| after.wrapping_sub(*before)).expect("there are some");
    (counter, clock)
}

#[cfg(target_arch = "x86_64")]
fn time_stamp_counter() -> u64 {
    // SAFETY: every such processor has the instruction.
    unsafe { std::arch::x86_64::_rdtsc() }
}

#[cfg(not(target_arch = "x86_64"))]
fn time_stamp_counter() -> u64 {
    0
}
