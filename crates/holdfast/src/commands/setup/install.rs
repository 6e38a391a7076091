//! What the first machine and a joining one have in common: the question, the packages, and the rules in other firewalls.

use super::{
    args::SetupArgs,
    checks::PROXIED_PORTS,
    machine::{Machine, StepOutput},
};
use crate::{
    failure::Failure,
    files,
    output::{self, Form, Progress},
    prompt, release,
};
use holdfast_types::upgrade::ProgramVersion;
use std::{io::Read as _, net::IpAddr, path::Path};

const KEY_BYTES_MAX: u64 = 64 << 10;
/// How every Debian package begins.
const PACKAGE_MAGIC: &[u8; 21] = b"!<arch>\ndebian-binary";

/// A machine that has passed its checks.
pub struct Setup<'a> {
    pub args: &'a SetupArgs,
    pub form: Form,
    pub machine: Machine,
    pub facts: StepOutput,
    pub source: Source,
}

/// Where packages come from, besides `--package`.
pub struct Source {
    pub release_url: Option<String>,
    /// The version that the machine needs; by default the newest, or that of the packages.
    pub version: Option<ProgramVersion>,
    /// The content of `--release-key`.
    key: Option<String>,
}

impl Source {
    /// Checks the files that the options name.
    pub fn from_args(args: &SetupArgs) -> Result<Self, Failure> {
        args.packages.iter().try_for_each(|file| check_package(file))?;
        let release_url =
            args.release_url.as_deref().map(holdfast_api::upgrades::parse_release_url).transpose();
        Ok(Self {
            release_url: release_url.map_err(|why| Failure::usage(why, "--release-url https://HOST/PATH"))?,
            version: args.release,
            key: args.release_key.as_deref().map(read_key).transpose()?,
        })
    }

    fn url(&self) -> Option<&str> {
        self.release_url.as_deref().or(release::URL)
    }

    fn keys(&self) -> String {
        format!("{}\n{}", release::KEYS, self.key.as_deref().unwrap_or_default())
    }
}

fn check_package(file: &Path) -> Result<(), Failure> {
    let mut opened = std::fs::File::open(file).map_err(|error| bad_package(file, &error.to_string()))?;
    let mut start = [0; PACKAGE_MAGIC.len()];
    match opened.read_exact(&mut start) {
        Ok(()) if start == *PACKAGE_MAGIC => Ok(()),
        _ => Err(bad_package(file, "it is not a Debian package")),
    }
}

fn bad_package(file: &Path, why: &str) -> Failure {
    Failure::usage(format!("{}: {why}", file.display()), "name a .deb file, as `make package` builds them")
}

fn read_key(file: &Path) -> Result<String, Failure> {
    let text = files::read_text(file, KEY_BYTES_MAX).map_err(|error| bad_key(file, &error.to_string()))?;
    if !release::has_public_key(&text) || text.contains("PRIVATE KEY") {
        return Err(bad_key(file, "it is not a public SSH key"));
    }
    Ok(text.trim().to_owned())
}

fn bad_key(file: &Path, why: &str) -> Failure {
    Failure::usage(
        format!("{}: {why}", file.display()),
        "name the .pub file of the key that signs your releases",
    )
}

impl Setup<'_> {
    /// Whether questions may be asked.
    pub fn is_interactive(&self) -> bool {
        !self.args.yes.yes && self.form.is_text() && prompt::has_terminal()
    }

    fn own_addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.facts.all("address").filter_map(|address| address.parse().ok())
    }

    /// The address at which the user reaches the machine.
    pub fn address(&self) -> Result<IpAddr, Failure> {
        let address = self.args.public_address.or_else(|| self.machine.address());
        address.or_else(|| self.own_addresses().next()).ok_or_else(|| {
            Failure::usage(
                format!("the address of {} is unknown", self.machine.name),
                "the same command with --public-address IP",
            )
        })
    }

    /// Returns the settings that both `holdfast up` and `holdfast join` take, as pairs of a flag's name and its value.
    pub fn settings(&self) -> Result<Vec<(&'static str, String)>, Failure> {
        let mut settings = Vec::new();
        let address = self.address()?;

        // Behind NAT or a proxy, the machine cannot detect its public address, so it needs a setting for it.
        let is_undetectable = self.args.behind_proxy || !self.own_addresses().any(|own| own == address);
        let is_already_configured = self.facts.has("public_address");
        let is_given_by_user = self.args.public_address.is_some();
        if is_given_by_user || (is_undetectable && !is_already_configured) {
            settings.push(("public-address", address.to_string()));
        }
        if self.args.behind_proxy {
            let [http, tls] = PROXIED_PORTS.map(|port| format!("127.0.0.1:{port}"));
            settings.extend([
                ("http-listen", http),
                ("tls-listen", tls),
                ("trusted-proxies", "127.0.0.1".to_owned()),
            ]);
        }
        if let Some(name) = &self.args.name {
            settings.push(("name", name.to_string()));
        }

        // Save only a custom release URL. The built-in URL may change with a later release.
        if let Some(url) = &self.source.release_url
            && Some(url.as_str()) != release::URL
        {
            settings.push(("release-url", url.clone()));
        }
        Ok(settings)
    }

    /// The version that the machine has, if no package needs to be installed.
    fn kept_version(&self) -> Option<&str> {
        let is_complete = self.facts.has("data") || self.facts.has("builder") || self.source.url().is_none();
        if !is_complete || !self.args.packages.is_empty() {
            return None;
        }

        let installed = self.facts.get("installed")?;
        let is_wanted = self.source.version.is_none_or(|wanted| installed.parse() == Ok(wanted));
        is_wanted.then_some(installed)
    }

    /// Describes which packages will be installed, as a phrase that completes the sentence "This will …".
    ///
    /// # Errors
    /// There is no suitable package to install, or no key to verify the release with.
    pub fn describe_packages(&self) -> Result<String, Failure> {
        if let Some(version) = self.kept_version() {
            return Ok(format!("keep Holdfast {version}, which is installed"));
        }

        let file_names = self.args.packages.iter().filter_map(|file| file.file_name());
        let names: Vec<_> = file_names.map(|name| name.to_string_lossy()).collect();
        if !names.is_empty() {
            for name in &names {
                self.check_version(name)?;
            }
            return Ok(format!("install {}", names.join(" and ")));
        }

        let Some(url) = self.source.url() else {
            let what = "this build of Holdfast knows no release to install; nothing was changed";
            let next = "the same command with --package FILE, which `make package` builds, or with --release-url URL";
            return Err(Failure::usage(what, next));
        };
        if !release::has_public_key(&self.source.keys()) {
            let what = format!("there is no key to check the release at {url} with; nothing was changed");
            return Err(Failure::usage(what, "the same command with --release-key FILE.pub"));
        }

        match self.source.version {
            Some(version) => Ok(format!("install Holdfast {version} from {url}")),
            None => Ok(format!("install the newest release from {url}")),
        }
    }

    /// Refuses a package whose name has the wrong version, before it is copied.
    fn check_version(&self, file_name: &str) -> Result<(), Failure> {
        let Some(needed) = self.running_version().or(self.source.version) else { return Ok(()) };
        let named = file_name.split('_').nth(1).and_then(|text| text.parse::<ProgramVersion>().ok());
        if named.is_none_or(|named| named == needed) {
            return Ok(());
        }

        let what = format!(
            "the cluster runs Holdfast {needed}, and {file_name} has another version; nothing was changed"
        );
        let next = format!(
            "leave out --package, or name packages of {needed}. To change the version: holdfast upgrade"
        );
        Err(Failure::usage(what, next))
    }

    /// The installed version, if the machine has a cluster's data.
    fn running_version(&self) -> Option<ProgramVersion> {
        if !self.facts.has("data") {
            return None;
        }
        self.facts.get("installed")?.parse().ok()
    }

    /// The other firewalls of the machine that get rules for Holdfast.
    fn firewalls(&self) -> Vec<&str> {
        if self.args.no_firewall_rules {
            return Vec::new();
        }
        self.facts.all("firewall").collect()
    }

    /// Shows all that will change, and asks. `later_changes` are those after the installation.
    pub fn confirm(&self, later_changes: Vec<String>) -> Result<(), Failure> {
        self.form.note("This will:");
        let mut changes = vec![self.describe_packages()?];
        if let Some(file) = &self.args.release_key {
            changes.push(format!("trust releases that the key {} has signed", file.display()));
        }
        for firewall in self.firewalls() {
            changes.push(match firewall {
                "Docker" => "let the traffic of apps through Docker's firewall".to_owned(),
                _ => format!(
                    "let the traffic of apps through {firewall}, and open TCP ports 80, 443, 7070 and 7071 and UDP port \
                     51820 there"
                ),
            });
        }
        changes.extend(later_changes);

        for change in changes {
            self.form.note(&format!("  - {change}"));
        }
        if !self.firewalls().is_empty() {
            self.form.note("The firewall rules go away with the package. To write them yourself, pass --no-firewall-rules.");
        }
        prompt::confirm(self.args.yes, &format!("Set up {}?", self.machine.name))
    }

    /// Runs a step on the machine, and shows that meanwhile.
    pub fn step(&self, purpose: &str, call: &[&str]) -> Result<StepOutput, Failure> {
        let mut progress = Progress::new(self.form);
        progress.show(&format!("Waiting for {} to {purpose}", self.machine.name));
        let answer = self.machine.step(purpose, call);
        progress.clear();
        answer
    }

    pub fn install(&self) -> Result<(), Failure> {
        if self.kept_version().is_none() {
            let installed = self.install_packages()?;
            self.form.note(&format!("Installed Holdfast {}.", installed.get("version").unwrap_or_default()));
            if !installed.has("builder") {
                self.form.note("Without the package holdfast-builder, this server cannot build images or deploy from Git.");
            }
        }
        if let Some(key) = &self.source.key {
            self.step("store the key of releases", &["trust_key", key])?;
        }
        if !self.firewalls().is_empty() {
            self.step("add the firewall rules", &["open_firewalls"])?;
            self.form.note(&format!("Added the rules to {}.", self.firewalls().join(" and ")));
        }
        Ok(())
    }

    fn install_packages(&self) -> Result<StepOutput, Failure> {
        let version = self.source.version.map(|version| version.to_string()).unwrap_or_default();
        if self.args.packages.is_empty()
            && let Some(url) = self.source.url()
        {
            return self.step(
                "download and install Holdfast",
                &["install_release", url, &self.source.keys(), &version],
            );
        }

        self.step("prepare the installation", &["begin"])?;
        for package in &self.args.packages {
            self.form.note(&format!("Copying {}", package.display()));
            self.machine.upload(package)?;
        }
        self.step("install Holdfast", &["install_uploaded", &version])
    }

    /// Prints what the web server in front of Holdfast has to do.
    pub fn explain_proxy(&self, names: &str) {
        if self.args.behind_proxy && self.form.is_text() {
            let [port, _] = PROXIED_PORTS;
            output::notes(&format!(
                "Your web server keeps ports 80 and 443, and the certificates. For nginx, put this into a server block for {names}:
    location / {{
        proxy_pass http://127.0.0.1:{port};
        proxy_http_version 1.1;
        proxy_set_header Host $host;
        proxy_set_header X-Forwarded-For $remote_addr;
        proxy_set_header X-Forwarded-Proto $scheme;
        proxy_set_header Upgrade $http_upgrade;
        proxy_set_header Connection $http_connection;
        proxy_buffering off;
        client_max_body_size 0;
    }}"
            ));
        }
    }
}
