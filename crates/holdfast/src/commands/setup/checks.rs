//! Judges the facts about a machine, before anything on it is changed.

use super::{args::SetupArgs, machine::StepOutput};
use crate::{node_names::MachineRole, output};
use holdfast_types::{DurationMs, NodeId, Timestamp, limits, plan::NodeRole, upgrade::ProgramVersion};
use std::ops::Range;

/// The oldest release of each supported system.
const SYSTEMS: [(&str, [u32; 2]); 2] = [("debian", [12, 0]), ("ubuntu", [24, 4])];
const ARCHITECTURES: [&str; 2] = ["amd64", "arm64"];
/// The kernel of Debian 12, which is the oldest that is tested.
const KERNEL_MIN: [u32; 2] = [6, 1];
/// Room for the packages, for the copy that an upgrade can go back to, and for a first image.
const FREE_MIB_MIN: u64 = 3 * 1024;
/// What the kernel leaves of a machine that is sold with 1 GB.
const MEMORY_MIB_ADVISED: u64 = 850;
/// The ports for HTTP and TLS on loopback, behind another web server. They are below 1024, so that no local user can take
/// them while the edge restarts, and get the requests for all apps.
pub const PROXIED_PORTS: [u16; 2] = [780, 743];
/// The API, other servers, and the metrics of the edge and of the agent.
const OWN_PORTS: [u16; 4] = [7070, 7071, 7072, 7073];

/// All that keeps Holdfast from running on a machine, each with its remedy. The facts were read within `window`.
pub fn problems(facts: &StepOutput, args: &SetupArgs, window: &Range<Timestamp>) -> Vec<String> {
    let mut problems = system(facts);
    problems.extend(packages(facts, args));
    if let Some(free) = number(facts, "free_mib")
        && free < FREE_MIB_MIN
        && !facts.has("installed")
    {
        problems.push(format!(
            "Its disk has {free} MiB free, and Holdfast needs {FREE_MIB_MIN} MiB. Free some space."
        ));
    }
    problems.extend(clock(facts, window));
    problems.extend(ports(facts, args));
    if facts.has("joined") && !args.join {
        problems.push("It has joined a cluster already. To finish or repeat that, pass --join.".to_owned());
    }
    problems
}

/// Why the data that a machine has keeps it from joining a cluster with these `nodes` and this `version`, with the remedy.
pub fn join_problem(facts: &StepOutput, nodes: &[NodeId], version: Option<ProgramVersion>) -> Option<String> {
    const PURGE: &str = "If you need nothing that it runs, run `apt purge holdfast` on it. Move /var/lib/holdfast away if that stays.";
    if let Some(node) = facts.get("joined_node") {
        if is_member(node, nodes) {
            return None;
        }
        return Some(format!("It was removed from this cluster, or is in another one. {PURGE}"));
    }

    let has_own_cluster = facts.has("data") && !facts.has("joined");
    if !has_own_cluster {
        return None;
    }
    if facts.get("first_node").is_some_and(|node| is_member(node, nodes)) {
        return Some(
            "It is the first machine of the cluster that you are logged in to. Leave out --join, or choose another \
             cluster with `holdfast contexts use NAME`."
                .to_owned(),
        );
    }

    let installed: ProgramVersion = facts.get("installed")?.parse().ok()?;
    let version = version.filter(|version| *version != installed)?;
    Some(format!("It has a cluster of its own with Holdfast {installed}, and yours runs {version}. {PURGE}"))
}

fn is_member(node: &str, nodes: &[NodeId]) -> bool {
    node.parse().is_ok_and(|node| nodes.contains(&node))
}

/// What will not work, although Holdfast runs.
pub fn warnings(facts: &StepOutput) -> Vec<String> {
    let mut warnings = Vec::new();
    if let Some(memory) = number(facts, "memory_mib")
        && memory < MEMORY_MIB_ADVISED
    {
        warnings
            .push(format!("With {memory} MiB of memory there is little room for apps, and none for builds."));
    }
    if !facts.has("loop_devices") {
        let warning = "The machine has no loop devices, so it cannot build images, and cannot hold volumes or databases.";
        warnings.push(warning.to_owned());
    }
    warnings
}

fn number(facts: &StepOutput, name: &'static str) -> Option<u64> {
    facts.get(name)?.parse().ok()
}

/// The first two numbers of a version, as of `6.1.0-37-amd64`.
fn major_and_minor(version: &str) -> [u32; 2] {
    let mut numbers =
        version.split(|char: char| !char.is_ascii_digit()).map_while(|number| number.parse().ok());
    let major = numbers.next().unwrap_or(0);
    let minor = numbers.next().unwrap_or(0);
    [major, minor]
}

/// Lists the reasons why Holdfast cannot run on the machine's operating system or kernel.
fn system(facts: &StepOutput) -> Vec<String> {
    let mut problems = Vec::new();
    if !is_supported_system(facts) {
        let title = facts.get("title").unwrap_or("an unknown system");
        problems.push(format!("It runs {title}. Install Debian 12 or later, or Ubuntu 24.04 or later."));
    } else if let Some(architecture) = facts.get("architecture")
        && !ARCHITECTURES.contains(&architecture)
    {
        problems.push(format!("Its architecture is {architecture}. Holdfast runs on amd64 and arm64."));
    }

    if let Some(kernel) = facts.get("kernel")
        && major_and_minor(kernel) < KERNEL_MIN
    {
        let [major, minor] = KERNEL_MIN;
        problems.push(format!("Its kernel is {kernel}. Boot Linux {major}.{minor} or later."));
    }
    if !facts.has("systemd") {
        problems.push("It does not run systemd, which starts and upgrades Holdfast.".to_owned());
    }
    if !facts.has("memory_controller") {
        problems
            .push("Its control groups cannot limit memory. Boot it with cgroup_enable=memory.".to_owned());
    }

    let can_run_containers = facts.has("containers");
    if !can_run_containers {
        // The usual cause is that the machine is itself a container.
        problems.push(match facts.get("container") {
            Some(kind) => {
                format!(
                    "It is a container ({kind}) that cannot run containers. Use a virtual or a real machine."
                )
            }
            None => {
                "Its kernel refuses namespaces or overlay mounts. Check: sysctl user.max_user_namespaces; \
                     modprobe overlay"
                    .to_owned()
            }
        });
    }
    problems
}

fn is_supported_system(facts: &StepOutput) -> bool {
    let Some((_, oldest)) = SYSTEMS.iter().find(|(name, _)| facts.get("system") == Some(name)) else {
        return false;
    };

    // Debian's next release has no number yet.
    facts.get("release").is_none_or(|release| major_and_minor(release) >= *oldest)
}

/// Lists the packages whose file names are those of another architecture. The machine checks their content later.
fn packages(facts: &StepOutput, args: &SetupArgs) -> Vec<String> {
    let Some(own) = facts.get("architecture").filter(|own| ARCHITECTURES.contains(own)) else {
        return Vec::new();
    };

    let mut problems = Vec::new();
    for file in &args.packages {
        let name = file.to_string_lossy();
        for other in ARCHITECTURES {
            if other != own && name.ends_with(&format!("_{other}.deb")) {
                problems.push(format!(
                    "{name} is for {other}, and the machine is {own}. Use a package for {own}."
                ));
            }
        }
    }
    problems
}

fn clock(facts: &StepOutput, window: &Range<Timestamp>) -> Option<String> {
    let time = Timestamp::from_ms(number(facts, "time")?.saturating_mul(1000));
    let skew: DurationMs = time.since(window.end).max(window.start.since(time));
    if skew <= limits::CLOCK_SKEW_MAX {
        return None;
    }
    Some(format!(
        "Its clock and this computer's differ by {}. On the one that is wrong, run: timedatectl set-ntp true",
        output::span(skew.roughly())
    ))
}

/// Lists the other programs that listen on ports which Holdfast needs.
fn ports(facts: &StepOutput, args: &SetupArgs) -> Vec<String> {
    let has_edge = args.roles.is_empty() || args.roles.contains(&MachineRole::Node(NodeRole::Edge));
    let needs_web_ports = has_edge && !args.behind_proxy && !facts.has("own_ports");

    let mut problems = Vec::new();
    for listener in facts.all("listener") {
        let Some((port, program)) = listener.split_once(' ') else { continue };
        if program == "holdfast" {
            continue;
        }
        let remedy = match port.parse::<u16>() {
            Ok(80 | 443) if needs_web_ports => "Stop it, or keep it in front of Holdfast with --behind-proxy",
            Ok(port) if OWN_PORTS.contains(&port) || (args.behind_proxy && PROXIED_PORTS.contains(&port)) => {
                "Move it to another port"
            }
            _ => continue,
        };
        problems.push(format!("{program} uses port {port}. {remedy}."));
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::{Args as _, FromArgMatches as _};

    const GOOD: &str = "Welcome!\ntime=1000\nsystem=debian\nrelease=12\nkernel=6.1.0-37-amd64\narchitecture=amd64\n\
        free_mib=9000\ncontainer=\nsystemd=yes\nmemory_controller=yes\ncontainers=yes\nlistener=22 sshd\n";

    fn problems_of(facts: &str, flags: &str) -> Vec<String> {
        let line = format!("setup root@host {flags}");
        let matches =
            SetupArgs::augment_args(clap::Command::new("setup")).get_matches_from(line.split_whitespace());
        let window = Timestamp::from_ms(1_000_500)..Timestamp::from_ms(1_002_000);
        problems(&StepOutput(facts.to_owned()), &SetupArgs::from_arg_matches(&matches).unwrap(), &window)
    }

    #[test]
    fn reports_all_problems_at_once() {
        let facts = "time=4600\nsystem=ubuntu\nrelease=22.04\ntitle=Ubuntu 22.04\nkernel=5.15.0\narchitecture=arm64\n\
            free_mib=700\ncontainer=lxc\nlistener=443 nginx\nlistener=7070 java\njoined=yes\n";
        let found = problems_of(facts, "--package holdfast_1.0.0_amd64.deb");
        let expected = [
            "Ubuntu 22.04",
            "5.15.0",
            "systemd",
            "control groups",
            "(lxc)",
            "is for amd64",
            "700 MiB",
            "clock",
            "--behind-proxy",
            "java uses port 7070",
            "--join",
        ];
        assert_eq!(found.len(), expected.len(), "{found:#?}");
        for (problem, words) in found.iter().zip(expected) {
            assert!(problem.contains(words), "{problem}");
        }
    }

    #[test]
    fn join_is_refused_for_data_that_does_not_fit() {
        let [member, other] = [1, 2].map(NodeId::from_u128);
        let problem = |facts: String| {
            let facts = StepOutput(format!("{facts}\ndata=yes\ninstalled=1.1.0"));
            join_problem(&facts, &[member], "1.1.0".parse().ok()).unwrap_or_default()
        };
        assert!(problem(format!("joined=yes\njoined_node={other}")).contains("was removed"));
        assert!(problem(format!("first_node={member}")).contains("Leave out --join"));
        assert!(problem(format!("first_node={other}\ninstalled=1.0.0")).contains("of its own"));
        assert_eq!(problem(format!("joined=yes\njoined_node={member}\nfirst_node={other}")), "");
        assert_eq!(problem(format!("first_node={other}")), "", "join turns off an unused cluster");
    }

    #[test]
    fn accepts_newer_systems_and_ports_that_are_not_needed() {
        for (facts, flags) in [
            ("", ""),
            ("system=ubuntu\nrelease=24.10\nkernel=6.12.3", ""),
            ("listener=80 holdfast\nfree_mib=900\ninstalled=1.0.0", ""),
            ("listener=80 nginx", "--behind-proxy"),
            ("listener=80 nginx\nown_ports=yes", ""),
            ("listener=80 nginx", "--join --roles agent"),
        ] {
            assert_eq!(problems_of(&format!("{facts}\n{GOOD}"), flags), [""; 0], "{facts}");
        }
    }
}
