//! Builds OCI images of the demo app with `umoci`.

use crate::{Authority, Failure, Outcome, Waiting};
use std::{collections::BTreeSet, fs, os::unix::fs::PermissionsExt, path::Path, process::Command};

/// Runs a program and returns its output.
///
/// # Errors
/// It cannot be started or fails. The message has its error output.
pub fn run(command: &mut Command) -> Outcome<String> {
    let _waiting = Waiting::for_command(command);
    let what = format!("{command:?}");
    let output = command.output().map_err(|error| Failure::new(&what, error))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    Err(Failure::new(what, String::from_utf8_lossy(&output.stderr).trim()))
}

/// The behaviour of the app in an image.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Behaviour {
    /// The app works.
    Healthy,
    /// The app exits at the start with code 1.
    Exits,
    /// The app works, but its readiness check fails.
    Unready,
}

/// An image to build.
pub struct Recipe<'a> {
    /// The image's version and tag.
    pub version: &'a str,
    pub behaviour: Behaviour,
}

/// Builds an OCI layout with these images. The certificate is for `hosts`.
///
/// # Errors
/// `umoci` is missing or fails.
pub fn build(folder: &Path, authority: &Authority, hosts: &[&str], recipes: &[Recipe<'_>]) -> Outcome {
    let layout = folder.display().to_string();
    let staging = folder.with_extension("staging");
    let settings = staging.join("etc-demo");
    fs::create_dir_all(&settings).map_err(|error| Failure::new("make the image's folder", error))?;
    // The user in the image must be able to read the files.
    readable(&settings, 0o755)?;
    authority.write_leaf(hosts, &settings)?;
    cached(folder, "base", "demo-app", build_base)?;
    let base = format!("{layout}:base");
    for recipe in recipes {
        let broken = match recipe.behaviour {
            Behaviour::Healthy => None,
            Behaviour::Exits => Some("exit"),
            Behaviour::Unready => Some("unready"),
        };
        let files = [("version", Some(recipe.version)), ("broken", broken)];
        for (name, text) in files {
            let path = settings.join(name);
            let written = match text {
                Some(text) => fs::write(&path, text),
                None => fs::remove_file(&path).or(Ok(())),
            };
            written.map_err(|error| Failure::new(format!("write {}", path.display()), error))?;
            if text.is_some() {
                readable(&path, 0o644)?;
            }
        }
        let tag = recipe.version;
        let source = settings.display().to_string();
        umoci(&["tag", "--image", &base, tag])?;
        umoci(&["insert", "--image", &format!("{layout}:{tag}"), &source, "/etc/demo"])?;
    }
    fs::remove_dir_all(&staging).map_err(|error| Failure::new("remove the image's folder", error))
}

/// Builds an OCI layout with healthy images `v1` and `v2`. Returns the authority of their certificate for
/// `host`.
///
/// # Errors
/// As [`build`].
pub fn build_healthy(folder: &Path, host: &str) -> Outcome<Authority> {
    let authority = Authority::new()?;
    let recipes = ["v1", "v2"].map(|version| Recipe { version, behaviour: Behaviour::Healthy });
    build(folder, &authority, &[host], &recipes)?;
    Ok(authority)
}

/// The image that all versions share: the app and its libraries.
fn build_base(folder: &Path, tag: &str) -> Outcome {
    let app = crate::demo_app().display().to_string();
    let root = folder.with_extension("root");
    let script = "root=$1 app=$2; shift 2; mkdir \"$root\"; cp \"$app\" \"$root/demo-app\"
        cp -L --parents \"$@\" \"$root\"; chmod -R a+rX \"$root\"";
    run(Command::new("sh").args(["-ec", script, "copy"]).arg(&root).arg(&app).args(libraries(&[&app])?))?;
    let layout = folder.display().to_string();
    let image = format!("{layout}:{tag}");
    umoci(&["init", "--layout", &layout])?;
    umoci(&["new", "--image", &image])?;
    umoci(&["insert", "--image", &image, &root.display().to_string(), "/"])?;
    umoci(&["config", "--image", &image, "--config.cmd", "/demo-app", "--config.user", "1000:1000"])?;
    fs::remove_dir_all(&root).map_err(|error| Failure::new("remove the image's files", error))
}

/// The paths of the shared libraries that these programs load.
pub(crate) fn libraries(programs: &[&str]) -> Outcome<BTreeSet<String>> {
    let linked = run(Command::new("ldd").args(programs))?;
    let is_library = |word: &&str| word.starts_with('/') && !word.ends_with(':');
    Ok(linked.split_whitespace().filter(is_library).map(str::to_owned).collect())
}

/// Adds the image that `build` creates to the layout in `folder`. If `HOLDFAST_TEST_IMAGES` names a shared
/// cache directory, each `description` is built only once.
pub(crate) fn cached(
    folder: &Path,
    tag: &str,
    description: &str,
    build: impl FnOnce(&Path, &str) -> Outcome,
) -> Outcome {
    let Some(cache) = std::env::var_os("HOLDFAST_TEST_IMAGES") else { return build(folder, tag) };
    let failed = |error| Failure::new("use the cache of images", error);
    let dir = Path::new(&cache).join(crate::oci::digest(description.as_bytes()).hex());
    fs::create_dir_all(&dir).map_err(failed)?;
    let lock = fs::File::open(&dir).map_err(failed)?;
    lock.lock().map_err(failed)?;
    let layout = dir.join("layout");
    if !layout.exists() {
        // A test can be killed while it builds.
        let unfinished = tempfile::tempdir_in(&dir).map_err(failed)?;
        build(&unfinished.path().join("layout"), "image")?;
        fs::rename(unfinished.path().join("layout"), &layout).map_err(failed)?;
    }
    drop(lock);
    folder.parent().map_or(Ok(()), fs::create_dir_all).map_err(failed)?;
    let from = format!("oci:{}:image", layout.display());
    let to = format!("oci:{}:{tag}", folder.display());
    run(Command::new("skopeo").args(["copy", "--quiet", "--insecure-policy", &from, &to])).map(drop)
}

fn readable(path: &Path, mode: u32) -> Outcome {
    fs::set_permissions(path, fs::Permissions::from_mode(mode))
        .map_err(|error| Failure::new(format!("make {} readable", path.display()), error))
}

fn umoci(arguments: &[&str]) -> Outcome {
    run(Command::new("umoci").args(arguments)).map(drop)
}
