//! An image, a store, and the `restic` program.

use holdfast_os::SimRandom;
use holdfast_restic::{Error, Repository, Source};
use holdfast_types::{
    Timestamp, VolumeId,
    volume::{Backup, BackupStore},
};
use std::{
    cell::Cell,
    fs::{self, File},
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    process::{Command, Output},
};
use tempfile::TempDir;
use tokio::runtime::Runtime;
use tokio_util::sync::CancellationToken;

pub const MIB: u64 = 1 << 20;
pub const CLUSTER: &str = "the-cluster";
const VOLUME: VolumeId = VolumeId::from_u128(7);

pub struct RepositoryFixture {
    pub dir: TempDir,
    pub runtime: Runtime,
    pub store: BackupStore,
    pub image: PathBuf,
    backups: Cell<u64>,
}

impl RepositoryFixture {
    /// An empty image of this size, and a directory as the store.
    pub fn new(size: u64) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let store = dir.path().join("store");
        let image = dir.path().join("image");
        fs::create_dir(&store).unwrap();
        File::create(&image).unwrap().set_len(size).unwrap();
        let url = store.to_str().unwrap().into();
        let store = BackupStore { url, password: "the password".into(), variables: Default::default() };
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        Self { dir, runtime, store, image, backups: Cell::new(0) }
    }

    /// An image of this size that is full of data.
    pub fn filled(size: u64) -> Self {
        let fixture = Self::new(size);
        fixture.write(0, size, 1);
        fixture
    }

    /// Writes bytes that do not compress into the image.
    pub fn write(&self, at: u64, length: u64, seed: u64) {
        let random = SimRandom::new(seed);
        let noise: Vec<u8> = (0..4099).flat_map(|_| random.u64().to_le_bytes()).collect();
        let noise = [noise.clone(), noise.iter().map(|byte| byte.wrapping_mul(29) ^ 0x5a).collect()].concat();
        let bytes = noise.repeat(length as usize / noise.len() + 1);
        open_for_writing(&self.image).write_all_at(&bytes[..length as usize], at).unwrap();
    }

    pub fn url(&self) -> String {
        BackupStore::repository(&self.store.url, VOLUME)
    }

    pub fn open(&self) -> Result<Repository, Error> {
        Repository::open(&self.url(), &self.store, self.runtime.handle().clone(), CancellationToken::new())
    }

    pub fn init(&self) -> Result<Repository, Error> {
        self.init_with(CancellationToken::new())
    }

    pub fn init_with(&self, cancel: CancellationToken) -> Result<Repository, Error> {
        Repository::open_or_init(&self.url(), &self.store, self.runtime.handle().clone(), cancel)
    }

    /// The image, frozen a second later each time.
    pub fn source(&self) -> Source<'_> {
        let at = Timestamp::from_ms(1_700_000_000_123 + 1000 * self.backups.replace(self.backups.get() + 1));
        Source {
            wal: None,
            image: &self.image,
            cluster: CLUSTER,
            volume: VOLUME,
            label: "org/app/env/data",
            at,
            rate: None,
            is_guest_written: false,
        }
    }

    pub fn back_up(&self, repository: &Repository) -> Backup {
        repository.back_up(&self.source(), &|_, _| ()).unwrap()
    }

    pub fn restore(&self, repository: &Repository, backup: &Backup) -> Result<PathBuf, Error> {
        let path = self.dir.path().join("restored");
        repository.restore(backup, &path, &|_, _| ()).map(|()| path)
    }

    #[track_caller]
    pub fn assert_is_image(&self, path: &Path) {
        assert!(fs::read(path).unwrap() == fs::read(&self.image).unwrap(), "{path:?} differs from the image");
    }

    /// The files in a folder of the repository, largest first.
    pub fn files(&self, folder: &str) -> Vec<PathBuf> {
        let mut files = files_in(&Path::new(&self.url()).join(folder));
        files.sort_by_key(|file| std::cmp::Reverse(file.metadata().map_or(0, |meta| meta.len())));
        files
    }

    pub fn restic_command(&self, arguments: &[&str]) -> Command {
        let url = match (self.url().strip_prefix("s3:/"), self.store.variables.get("AWS_ENDPOINT")) {
            (Some(path), Some(endpoint)) => format!("s3:{endpoint}{path}"),
            _ => self.url(),
        };
        let mut command = Command::new("restic");
        command.args(["--no-cache", "--repo", &url]).args(arguments);
        command.env("RESTIC_PASSWORD", &self.store.password).envs(&self.store.variables);
        command
    }

    /// Runs `restic`, which must succeed, and returns its output.
    #[track_caller]
    pub fn restic(&self, arguments: &[&str]) -> String {
        let Output { status, stdout, stderr } =
            self.restic_command(arguments).output().expect("restic is installed");
        let output = String::from_utf8_lossy(&[stdout, stderr].concat()).into_owned();
        assert!(status.success(), "restic {arguments:?}: {output}");
        output
    }

    /// `restic` finds nothing wrong, and restores the image from the latest backup.
    #[track_caller]
    pub fn assert_restic_restores(&self) {
        let output = self.restic(&["check", "--read-data"]);
        assert!(output.contains("no errors were found") && !output.contains("not referenced"), "{output}");
        let target = tempfile::tempdir_in(self.dir.path()).unwrap();
        self.restic(&["restore", "latest", "--target", target.path().to_str().unwrap()]);
        self.assert_is_image(&target.path().join("volume.img"));
    }
}

pub fn open_for_writing(path: &Path) -> File {
    File::options().write(true).open(path).unwrap()
}

pub fn files_in(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir).into_iter().flatten().map(|entry| entry.unwrap().path());
    paths.flat_map(|path| if path.is_dir() { files_in(&path) } else { vec![path] }).collect()
}

pub fn size_of(files: &[PathBuf]) -> u64 {
    files.iter().map(|file| file.metadata().unwrap().len()).sum()
}
