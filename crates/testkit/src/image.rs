//! Builds OCI images of the demo app with `umoci`.

use crate::{Authority, Failure, Outcome};
use std::{fs, os::unix::fs::PermissionsExt, path::Path, process::Command};

/// Runs a program and returns its output.
///
/// # Errors
/// It cannot be started or fails. The message has its error output.
pub fn run(command: &mut Command) -> Outcome<String> {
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
    /// It works.
    Healthy,
    /// It exits at the start with code 1.
    Exits,
    /// It works, but its readiness check fails.
    Unready,
}

/// An image to build.
pub struct Recipe<'a> {
    /// Its version and tag.
    pub version: &'a str,
    /// Its behaviour.
    pub behaviour: Behaviour,
}

/// Builds an OCI layout with these images. The certificate is for `hosts`.
///
/// # Errors
/// `umoci` is missing or fails.
pub fn build(folder: &Path, authority: &Authority, hosts: &[&str], recipes: &[Recipe<'_>]) -> Outcome {
    let app = crate::demo_app();
    let layout = folder.display().to_string();
    let staging = folder.with_extension("staging");
    let settings = staging.join("etc-demo");
    fs::create_dir_all(&settings).map_err(|error| Failure::new("make the image's folder", error))?;
    // The user in the image must be able to read the files.
    readable(&settings, 0o755)?;
    authority.write_leaf(hosts, &settings)?;
    umoci(&["init", "--layout", &layout])?;
    let base = format!("{layout}:base");
    umoci(&["new", "--image", &base])?;
    umoci(&["insert", "--image", &base, &app.display().to_string(), "/demo-app"])?;
    umoci(&["config", "--image", &base, "--config.cmd", "/demo-app", "--config.user", "1000:1000"])?;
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
        let (tag, source) = (recipe.version, settings.display().to_string());
        umoci(&["tag", "--image", &base, tag])?;
        umoci(&["insert", "--image", &format!("{layout}:{tag}"), &source, "/etc/demo"])?;
    }
    fs::remove_dir_all(&staging).map_err(|error| Failure::new("remove the image's folder", error))
}

fn readable(path: &Path, mode: u32) -> Outcome {
    fs::set_permissions(path, fs::Permissions::from_mode(mode))
        .map_err(|error| Failure::new(format!("make {} readable", path.display()), error))
}

fn umoci(arguments: &[&str]) -> Outcome {
    run(Command::new("umoci").args(arguments)).map(drop)
}
