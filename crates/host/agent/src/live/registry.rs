//! Instances with images from the real image store: a registry on loopback, `umoci`, `skopeo`.

use super::*;
use holdfast_testkit::Registry;

fn umoci(args: &[&str]) {
    holdfast_testkit::image::run(std::process::Command::new("umoci").args(args)).expect("umoci succeeds");
}

/// Builds an image that serves its name as user 1000, pushes it, and pins it.
fn push(registry: &Registry, dir: &Path, name: &str) -> PinnedImage {
    let root = dir.join(name);
    let layout = dir.join(format!("{name}-layout"));
    std::fs::create_dir_all(root.join("bin")).expect("the root");
    std::fs::create_dir_all(root.join("www")).expect("the root");
    std::fs::copy("/bin/busybox", root.join("bin/busybox")).expect("busybox-static is installed");
    std::fs::write(root.join("www/index.html"), name).expect("written");
    let image = format!("{}:1", layout.display());
    umoci(&["init", "--layout", &layout.to_string_lossy()]);
    umoci(&["new", "--image", &image]);
    umoci(&["insert", "--image", &image, &root.to_string_lossy(), "/"]);
    let cmd = ["/bin/busybox", "httpd", "-f", "-p", "8080", "-h", "/www"]
        .map(|word| format!("--config.cmd={word}"));
    let mut args = vec!["config", "--image", &image, "--config.user=1000:1000"];
    args.extend(cmd.iter().map(String::as_str));
    umoci(&args);
    let reference = registry.push(&layout, "1", &format!("test/{name}")).expect("pushed");
    let digest = registry.digest(&reference).expect("inspected").parse().expect("a digest");
    PinnedImage { reference, digest }
}

#[tokio::test]
async fn fm_k_running_and_cached_images_survive_registry_outage() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut registry = Registry::start(dir.path()).expect("a registry");
    let [cached, missing] = ["cached", "missing"].map(|name| push(&registry, dir.path(), name));
    let mut host = Host::new();
    let [first, second, third] = [&cached, &cached, &missing].map(|image| {
        let mut app = web();
        app.spec.image = image.clone();
        app.spec.command = Vec::new();
        app
    });
    host.start_instances(&[&first]).await;
    assert!(fetch(&first, "/").await.expect("it answers").contains("cached"));
    let status = std::fs::read_to_string(format!("/proc/{}/status", host.pid(first.id))).expect("it runs");
    let pid = host.pid(first.id);
    let map = std::fs::read_to_string(format!("/proc/{pid}/uid_map")).expect("a map of users");
    let root: u32 =
        map.split_whitespace().nth(1).and_then(|id| id.parse().ok()).expect("root's id on the host");
    assert!(status.contains(&format!("Uid:\t{0}\t{0}", root + 1000)), "{status}");
    assert!(status.contains("CapEff:\t0000000000000000"), "{status}");

    registry.kill_hard();
    host.control.declare(&[&first, &second, &third]);
    host.control.wait_ready(second.id).await;
    host.control.wait_blocked(third.id, Reason::ImageUnavailable).await;
    assert_eq!(host.pid(first.id), pid, "running instances are unaffected");

    registry.resume().expect("restarted");
    host.control.wait_ready(third.id).await;
    assert!(fetch(&third, "/").await.expect("it answers").contains("missing"));
}
