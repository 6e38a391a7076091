//! Fetches the certificates of the plan, and keeps them on disk for a start without the control plane.
//!
//! Each host has one file, sealed with a key of this edge and replaced atomically.

use super::{Certificates, Loaded};
use crate::control_link::ControlLink;
use holdfast_os::{Disk, DiskError, OsRandom, SealingKey, if_exists, jittered, replace_file};
use holdfast_types::{
    Backoff, Digest, HostPattern, hex, limits,
    plan::{CertificateError, CertifiedKey},
};
use std::{
    collections::{BTreeMap, HashMap},
    path::{Path, PathBuf},
    sync::Arc,
};
use tokio::time::timeout;

const DIRECTORY: &str = "certificates";
const KEY: &str = "key";
/// What files are bound to. Their content is the JSON of host and certificate; another form gets another number.
const CONTEXT: &[u8] = b"holdfast edge certificate 1";

/// The files of one edge.
#[derive(Clone)]
struct Files {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
}

impl Files {
    fn key(&self) -> Result<SealingKey, DiskError> {
        self.disk.create_dir(&self.dir)?;
        SealingKey::load_or_create(self.disk.as_ref(), &self.dir.join(KEY), &OsRandom)
    }

    /// A host may be too long for the name of a file.
    fn name(host: &HostPattern) -> String {
        hex::encode(ring::digest::digest(&ring::digest::SHA256, host.as_str().as_bytes()).as_ref())
    }

    /// All certificates that can be read. The others are fetched again.
    fn read(&self) -> Result<HashMap<HostPattern, Loaded>, DiskError> {
        let Some(names) = if_exists(self.disk.list(&self.dir))? else { return Ok(HashMap::new()) };
        let key = self.key()?;

        let mut certificates = HashMap::new();
        for name in names.iter().filter(|name| *name != KEY && !name.ends_with(".new")) {
            let Some((host, certificate)) = self.read_file(name, &key) else {
                tracing::error!(file = name, "a stored certificate cannot be read and is fetched again");
                continue;
            };
            certificates.insert(host, certificate);
        }
        Ok(certificates)
    }

    fn read_file(&self, name: &str, key: &SealingKey) -> Option<(HostPattern, Loaded)> {
        let sealed = self.disk.read(&self.dir.join(name)).ok()?;
        let plain = key.unseal(CONTEXT, &sealed)?;
        let (host, certified): (HostPattern, CertifiedKey) = serde_json::from_slice(&plain).ok()?;
        let certificate = Loaded::new(&certified).ok()?;
        Some((host, certificate))
    }

    fn write(&self, host: &HostPattern, certified: &CertifiedKey) -> Result<(), DiskError> {
        let plain = serde_json::to_vec(&(host, certified)).expect("it has only texts");
        let sealed = self.key()?.seal(CONTEXT, &plain, &OsRandom);
        replace_file(self.disk.as_ref(), &self.dir.join(Self::name(host)), &sealed)
    }

    /// Removes the files of all other hosts.
    fn retain(&self, wanted: &BTreeMap<HostPattern, Digest>) -> Result<(), DiskError> {
        let mut wanted_names: Vec<String> = wanted.keys().map(Self::name).collect();
        wanted_names.push(KEY.to_owned());
        wanted_names.sort_unstable();

        for name in if_exists(self.disk.list(&self.dir))?.unwrap_or_default() {
            if wanted_names.binary_search(&name).is_err() {
                self.disk.remove(&self.dir.join(name))?;
            }
        }
        Ok(())
    }

    /// Runs an operation on a thread that may wait for the disk.
    async fn run(
        &self,
        act: impl FnOnce(&Self) -> Result<(), DiskError> + Send + 'static,
    ) -> Result<(), CertificateError> {
        let files = self.clone();
        let Ok(result) = tokio::task::spawn_blocking(move || act(&files)).await else {
            return Err(CertificateError::NotStored { detail: "the edge is stopping".to_owned() });
        };
        result.map_err(|error| CertificateError::NotStored { detail: error.to_string() })
    }
}

/// Keeps the certificates in effect and on disk equal to those of the plan.
pub struct CertificateStore {
    files: Files,
    certificates: Arc<Certificates>,
    /// The certificates on disk.
    stored: HashMap<HostPattern, Digest>,
}

impl CertificateStore {
    /// Puts the certificates of a data directory in effect. If they cannot be read, that is logged and they are fetched
    /// again: other routes do not depend on them.
    pub fn open(disk: Arc<dyn Disk>, data_dir: &Path, certificates: Arc<Certificates>) -> Self {
        let files = Files { disk, dir: data_dir.join(DIRECTORY) };
        let served = files.read().unwrap_or_else(|error| {
            tracing::error!(%error, "starting without certificates");
            HashMap::new()
        });
        let stored = served.iter().map(|(host, loaded)| (host.clone(), loaded.fingerprint.clone())).collect();
        *certificates.served.write() = served;
        Self { files, certificates, stored }
    }

    /// Follows the plan until dropped.
    pub async fn run(mut self, link: Arc<dyn ControlLink>) {
        let mut plans = self.certificates.wanted.subscribe();
        let mut backoff = Backoff::link();
        loop {
            let wanted = plans.borrow_and_update().clone();
            let error = match wanted {
                Some(wanted) => self.update(&*link, wanted).await.err(),
                None => None,
            };
            self.certificates.error.lock().clone_from(&error);

            let Some(error) = error else {
                backoff.reset();
                plans.changed().await.expect("this store holds the sender");
                continue;
            };
            if backoff.is_new() {
                tracing::warn!(%error, "certificates are not up to date; retrying");
            }
            let _changed_or_due = timeout(jittered(backoff.next_wait()), plans.changed()).await;
        }
    }

    /// Fetches and stores the `wanted` certificates that are missing, and removes all that are no longer wanted.
    async fn update(
        &mut self,
        link: &dyn ControlLink,
        wanted: BTreeMap<HostPattern, Digest>,
    ) -> Result<(), CertificateError> {
        let mut missing: BTreeMap<Digest, Vec<HostPattern>> = BTreeMap::new();
        for (host, fingerprint) in &wanted {
            if self.stored.get(host) != Some(fingerprint) {
                missing.entry(fingerprint.clone()).or_default().push(host.clone());
            }
        }

        // One bad certificate must not hold up the others, so continue after an error and return the first one.
        let mut result = Ok(());
        let fingerprints: Vec<Digest> = missing.keys().cloned().collect();
        for batch in fingerprints.chunks(limits::CERTIFICATE_FETCH_BATCH_MAX) {
            for certified in fetch(link, batch).await? {
                for host in missing.remove(&certified.fingerprint).unwrap_or_default() {
                    let put_result = self.put(host, certified.clone()).await;
                    result = result.and(put_result);
                }
            }
        }

        // Any host that is still in `missing` has a certificate that the server did not send.
        if let Some(host) = missing.values().flatten().next() {
            result = result.and(Err(CertificateError::NotSent { host: host.clone() }));
        }

        self.certificates.served.write().retain(|host, _| wanted.contains_key(host));
        self.stored.retain(|host, _| wanted.contains_key(host));
        let removal_result = self.files.run(move |files| files.retain(&wanted)).await;
        result.and(removal_result)
    }

    /// Stores a certificate and serves it, also if the disk is full: the old one may be about to expire.
    async fn put(&mut self, host: HostPattern, certified: CertifiedKey) -> Result<(), CertificateError> {
        let loaded = Loaded::new(&certified)
            .map_err(|error| CertificateError::Unusable { host: host.clone(), detail: error.to_string() })?;
        let fingerprint = certified.fingerprint.clone();
        let name = host.clone();
        self.stored.remove(&host);
        let written = self.files.run(move |files| files.write(&name, &certified)).await;
        self.certificates.served.write().insert(host.clone(), loaded);
        written?;
        tracing::info!(%host, %fingerprint, "certificate in effect");
        self.stored.insert(host, fingerprint);
        Ok(())
    }
}

async fn fetch(
    link: &dyn ControlLink,
    fingerprints: &[Digest],
) -> Result<Vec<CertifiedKey>, CertificateError> {
    match timeout(limits::LEASE_SUSPECT.into(), link.certificates(fingerprints.to_vec())).await {
        Ok(Ok(certificates)) => Ok(certificates),
        Ok(Err(error)) => Err(CertificateError::Fetch { detail: error.to_string() }),
        Err(_) => Err(CertificateError::Fetch { detail: "no answer in time".to_owned() }),
    }
}
