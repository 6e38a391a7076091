//! A `docker-registry` and pushes into it with `skopeo`.

use crate::{Failure, Outcome, Process, free_ports, image::run};
use std::{
    fs,
    net::{Ipv4Addr, SocketAddr, TcpStream},
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

/// A registry with its own storage.
pub struct Registry {
    dir: PathBuf,
    address: SocketAddr,
    process: Option<Process>,
}

impl Registry {
    /// Starts one on a free loopback port; its storage is below `dir`.
    ///
    /// # Errors
    /// `docker-registry` is missing or does not come up.
    pub fn start(dir: &Path) -> Outcome<Self> {
        Self::start_at(dir, Ipv4Addr::LOCALHOST)
    }

    /// As [`Registry::start`], at another address of this machine.
    ///
    /// # Errors
    /// The same.
    pub fn start_at(dir: &Path, ip: Ipv4Addr) -> Outcome<Self> {
        let [port] = free_ports()?;
        let address = SocketAddr::from((ip, port));
        let storage = dir.join("registry");
        let config = format!(
            "version: 0.1\nlog: {{level: warn, accesslog: {{disabled: true}}}}\n\
             storage:\n  filesystem:\n    rootdirectory: {}\nhttp:\n  addr: {address}\n",
            storage.display()
        );
        fs::create_dir_all(&storage)
            .and_then(|()| fs::write(dir.join("registry.yml"), config))
            .map_err(|error| Failure::new("write the registry's configuration", error))?;
        let mut registry = Self { dir: dir.to_owned(), address, process: None };
        registry.resume()?;
        Ok(registry)
    }

    /// Starts it again on its port.
    ///
    /// # Errors
    /// It does not come up.
    pub fn resume(&mut self) -> Outcome {
        let config = self.dir.join("registry.yml");
        let mut command = Command::new("docker-registry");
        command.arg("serve").arg(config);
        let mut process = Process::start(&self.dir, "registry", &mut command)?;
        process.wait_until("its port", Duration::from_secs(15), || TcpStream::connect(self.address).ok())?;
        self.process = Some(process);
        Ok(())
    }

    pub fn kill_hard(&mut self) {
        if let Some(process) = self.process.take() {
            process.kill_hard();
        }
    }

    /// The registry's address, the first part of image references.
    pub fn address(&self) -> String {
        self.address.to_string()
    }

    /// Copies a tag of an OCI layout to `NAME:TAG` and returns the reference.
    ///
    /// # Errors
    /// `skopeo` is missing or fails.
    pub fn push(&self, layout: &Path, tag: &str, name: &str) -> Outcome<String> {
        let reference = format!("{}/{name}:{tag}", self.address());
        run(Command::new("skopeo").args([
            "copy",
            "--quiet",
            "--insecure-policy",
            "--dest-tls-verify=false",
            &format!("oci:{}:{tag}", layout.display()),
            &format!("docker://{reference}"),
        ]))?;
        Ok(reference)
    }

    /// The digest of a reference.
    ///
    /// # Errors
    /// `skopeo` is missing or fails.
    pub fn digest(&self, reference: &str) -> Outcome<String> {
        let output = run(Command::new("skopeo").args([
            "inspect",
            "--tls-verify=false",
            "--format",
            "{{.Digest}}",
            &format!("docker://{reference}"),
        ]))?;
        Ok(output.trim().to_owned())
    }
}
