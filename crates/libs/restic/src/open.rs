//! Opens and creates repositories.
//!
//! Keys are written first and `config` last. So a repository with nothing but keys was never finished, and one with data
//! and no `config` has lost it.

use crate::{
    Repository,
    chunker::CHUNK,
    error::{Error, Result},
    format::Key,
    index::VOLUME_BACKUP_PACK,
    objects::{Kind, Objects},
    rustic,
};
use holdfast_os::{OsRandom, Random};
use holdfast_types::{
    hex,
    volume::{BackupStore, RepositoryName},
};
use rustic_core::{
    ConfigOptions, Credentials, Id, KeyOptions,
    repofile::{Chunker, KeyFile, MasterKey},
};
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

/// The largest `N * r` of a key that is tried: 256 MiB.
const SCRYPT_MEMORY: u64 = 1 << 21;
/// The largest `p` of a key that is tried.
const SCRYPT_PASSES: u32 = 64;
/// The number of keys that are tried, as in restic.
const KEYS: usize = 20;

impl Repository {
    /// Opens the repository at `url` with the password and the variables of `store`. Writes nothing.
    ///
    /// Calls to the store run on `runtime`. After `cancel`, every call fails soon.
    ///
    /// # Errors
    /// There is none, the password is wrong, it is damaged, or the store fails.
    pub fn open(url: &str, store: &BackupStore, runtime: Handle, cancel: CancellationToken) -> Result<Self> {
        let objects = Objects::open(url, &store.variables, runtime, cancel)?;
        if exists(&objects)? {
            Self::unlock(objects, &store.password)
        } else {
            Err(Error::NoRepository { url: url.into() })
        }
    }

    /// Opens the repository as [`Self::open`] does, or creates it if there is none. Of a directory, the one above it must
    /// exist.
    ///
    /// With a password that is derived as [`RepositoryName`] says, the org's password opens the new repository too.
    ///
    /// # Errors
    /// As above. What is left of a repository is never overwritten.
    pub fn open_or_init(
        url: &str,
        store: &BackupStore,
        runtime: Handle,
        cancel: CancellationToken,
    ) -> Result<Self> {
        let objects = Objects::open(url, &store.variables, runtime, cancel)?;
        if exists(&objects)? {
            return Self::unlock(objects, &store.password);
        }

        // With two keys of one password, restic could take the wrong one.
        let master = match find_key(&objects, &store.password) {
            Ok(master) => master,
            Err(Error::WrongPassword { .. } | Error::Damaged { .. }) => add_key(&objects, &store.password)?,
            Err(error) => return Err(error),
        };
        if let Some(name) = RepositoryName::of(url)
            && let Some(derived) = hex::decode::<64>(&store.password)
        {
            write_key(&objects, key_file(name.salt().to_vec()), &Key::from_bytes(derived), &master)?;
        }

        let mut config = ConfigOptions::default();
        config.set_chunker = Some(Chunker::FixedSize);
        config.set_chunk_size = CHUNK.to_string().parse().ok();
        config.set_datapack_size = VOLUME_BACKUP_PACK.to_string().parse().ok();
        config.set_datapack_growfactor = Some(0);
        let credentials = Credentials::Masterkey(master.clone());
        rustic::with(&objects, None, |new| new.init(&credentials, &KeyOptions::default(), &config))?;
        Ok(Self::with_key(objects, master))
    }

    fn unlock(objects: Objects, password: &str) -> Result<Self> {
        // Trying keys takes a while. A store that is unmounted meanwhile seems to have lost them.
        match Self::try_unlock(objects.clone(), password) {
            Err(error) if error.is_damage() && !has_config(&objects)? => Err(objects.gone()),
            unlocked => unlocked,
        }
    }

    fn try_unlock(objects: Objects, password: &str) -> Result<Self> {
        let master = find_key(&objects, password)?;
        let credentials = Credentials::Masterkey(master.clone());
        match rustic::with(&objects, None, |closed| Ok(closed.open(&credentials)?.config().version))? {
            2 => Ok(Self::with_key(objects, master)),
            version => {
                let why = format!("the repository has version {version} of restic's format, not 2");
                Err(Error::Store { url: objects.url, why })
            }
        }
    }

    fn with_key(objects: Objects, master: MasterKey) -> Self {
        let key = Key::from_parts((master.encrypt.clone(), master.mac.k.clone(), master.mac.r.clone()));
        Self { objects, key, credentials: Credentials::Masterkey(master) }
    }
}

fn has_config(objects: &Objects) -> Result<bool> {
    Ok(objects.size(Kind::Config, &Id::default())?.is_some())
}

fn exists(objects: &Objects) -> Result<bool> {
    if has_config(objects)? {
        return Ok(true);
    }
    for kind in [Kind::Snapshot, Kind::Index, Kind::Pack] {
        if !objects.list(kind)?.is_empty() {
            return Err(
                objects.damaged("it has data but no `config` file; restore the file, or move the data away")
            );
        }
    }
    Ok(false)
}

/// Tries `password` on the repository's key files, and returns the first master key that it decrypts.
fn find_key(objects: &Objects, password: &str) -> Result<MasterKey> {
    let ids = objects.list(Kind::Key)?;
    // `failure` is the error to return if no key file yields a master key.
    let mut failure = if ids.is_empty() {
        objects.damaged("it has no key")
    } else {
        Error::WrongPassword { url: objects.url.clone() }
    };

    for id in ids.keys().take(KEYS) {
        let file = match objects.get(Kind::Key, id) {
            Ok(bytes) => serde_json::from_slice::<KeyFile>(&bytes).ok(),
            Err(error) if error.is_damage() => None,
            Err(error) => return Err(error),
        };
        let Some(file) = file.filter(is_usable) else {
            failure = objects.damaged(format!("{} cannot be used", Kind::Key.name(id)));
            continue;
        };

        // The password yields a key that decrypts the master key.
        let Ok(password_key) = file.kdf_key(&password) else { continue };
        let plaintext = Key::from_parts(password_key.to_keys()).open(&file.data);
        let master = plaintext.and_then(|json| serde_json::from_slice::<MasterKey>(&json).ok());
        if let Some(master) = master.filter(is_whole) {
            return Ok(master);
        }
    }
    Err(failure)
}

/// Whether trying a key takes an acceptable amount of memory and time.
fn is_usable(file: &KeyFile) -> bool {
    let memory = u64::from(file.n) * u64::from(file.r);
    (1..=SCRYPT_MEMORY).contains(&memory) && file.p <= SCRYPT_PASSES
}

fn is_whole(key: &MasterKey) -> bool {
    key.encrypt.len() == 32 && key.mac.k.len() == 16 && key.mac.r.len() == 16
}

fn add_key(objects: &Objects, password: &str) -> Result<MasterKey> {
    let master = MasterKey::new();
    let salt = (0..4).flat_map(|_| OsRandom.u128().to_le_bytes()).collect();
    let file = key_file(salt);
    let outer = Key::from_parts(file.kdf_key(&password).expect("the parameters are valid").to_keys());
    write_key(objects, file, &outer, &master)?;
    Ok(master)
}

/// A key file without its data. With the default of `rustic_core`, each opening would take 128 MiB.
fn key_file(salt: Vec<u8>) -> KeyFile {
    let (log_n, r, p) = RepositoryName::SCRYPT;
    KeyFile {
        hostname: None,
        username: Some("holdfast".into()),
        created: None,
        kdf: "scrypt".into(),
        n: 1 << log_n,
        r,
        p,
        data: Vec::new(),
        salt,
    }
}

/// Stores the master key, encrypted with `outer`: what scrypt makes of a password and the salt of `file`.
fn write_key(objects: &Objects, mut file: KeyFile, outer: &Key, master: &MasterKey) -> Result<()> {
    file.data = outer.seal(&serde_json::to_vec(master).expect("a key is JSON"));
    objects.add(Kind::Key, serde_json::to_vec(&file).expect("a key file is JSON")).map(drop)
}
