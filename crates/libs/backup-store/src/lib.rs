//! Object stores for backups: a directory or S3.
//!
//! Backups of the log and of volumes open their stores here, so both take the same URLs and have the same retries and
//! timeouts. An object that was written is durable, and is there whole or not at all.

mod http;
mod probe;

pub use probe::{Deletion, ProbeError};

use holdfast_types::{DurationMs, Timestamp, limits};
use object_store::{
    BackoffConfig, ClientConfigKey, ClientOptions, ObjectStore, ObjectStoreExt as _, RetryConfig,
    aws::{AmazonS3Builder, AmazonS3ConfigKey, S3ConditionalPut},
    local::LocalFileSystem,
    path::Path as Name,
};
use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::UNIX_EPOCH,
};

/// One call to a store of backups with its bodies: four packs at once at 300 kbit/s. A repository's lock outlasts it.
const BACKUP_TRANSFER_TIMEOUT: DurationMs = DurationMs::from_secs(15 * 60);
/// How long calls to a backup store are retried.
const BACKUP_REQUEST_RETRY_TIMEOUT: DurationMs = DurationMs::from_secs(60);
/// The maximum number of such retries.
const BACKUP_RETRIES: usize = 5;

/// Why a store cannot be used at all.
#[derive(Debug, thiserror::Error)]
pub enum OpenStoreError {
    /// The directory cannot be used.
    #[error("cannot use the directory {}", dir.display())]
    Directory {
        dir: PathBuf,
        /// The system error.
        #[source]
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// The bucket cannot be used.
    #[error("cannot use {url}; its endpoint, region and credentials are taken from the AWS_… variables")]
    Bucket {
        url: String,
        /// What is wrong.
        #[source]
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// The location is neither a directory nor a bucket.
    #[error("invalid backup destination {url}: use a directory, s3://BUCKET or s3://BUCKET/PREFIX")]
    Unknown {
        /// What was given.
        url: String,
    },
}

/// An opened directory or bucket.
#[derive(Clone, Debug)]
pub struct Location {
    pub objects: Arc<dyn ObjectStore>,
    /// What the names of the objects begin with.
    pub prefix: Name,
    /// How it is called in messages.
    pub shown: String,
    /// Set if it is a directory.
    pub dir: Option<PathBuf>,
}

impl OpenStoreError {
    fn directory(dir: &Path, source: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Self {
        Self::Directory { dir: dir.into(), source: source.into() }
    }

    fn bucket(url: &str, source: impl Into<object_store::Error>) -> Self {
        Self::Bucket { url: url.into(), source: Box::new(source.into()) }
    }
}

impl Location {
    /// Opens a directory, which is created if necessary, or `s3://BUCKET/PREFIX` with these settings.
    ///
    /// # Errors
    /// It is neither, or cannot be used. A bucket is not asked yet.
    pub fn open(url: &str, settings: impl FnOnce() -> AmazonS3Builder) -> Result<Self, OpenStoreError> {
        match directory_of(url) {
            Some(dir) => Self::directory(dir),
            None => Self::bucket(settings(), url),
        }
    }

    /// Opens a store as [`Self::open`] does, but creates no directory. So a mistyped or unmounted path is an error.
    ///
    /// # Errors
    /// As for [`Self::open`], and if there is no such directory.
    pub fn existing(url: &str, settings: impl FnOnce() -> AmazonS3Builder) -> Result<Self, OpenStoreError> {
        if let Some(dir) = directory_of(url) {
            let metadata = fs::metadata(dir).map_err(|error| OpenStoreError::directory(dir, error))?;
            if !metadata.is_dir() {
                return Err(OpenStoreError::directory(dir, io::Error::from(io::ErrorKind::NotADirectory)));
            }
        }
        Self::open(url, settings)
    }

    /// Opens a directory, and creates it if necessary.
    ///
    /// # Errors
    /// It cannot be made.
    pub fn directory(dir: &Path) -> Result<Self, OpenStoreError> {
        fs::create_dir_all(dir).map_err(|error| OpenStoreError::directory(dir, error))?;
        let objects =
            LocalFileSystem::new_with_prefix(dir).map_err(|error| OpenStoreError::directory(dir, error))?;
        let objects = Arc::new(objects.with_fsync(true));
        let shown = dir.display().to_string();
        Ok(Self { objects, prefix: Name::default(), shown, dir: Some(dir.into()) })
    }

    /// Opens the S3 bucket at `url` as a store. `settings` supply the endpoint and the credentials.
    ///
    /// # Errors
    /// The URL is not `s3://BUCKET/PREFIX`, or a setting is missing or invalid.
    pub fn bucket(settings: AmazonS3Builder, url: &str) -> Result<Self, OpenStoreError> {
        // Rustls needs a default crypto provider. Installing one fails only if that was done before.
        holdfast_tls::install_provider();

        let path = url.strip_prefix("s3://").unwrap_or_default();
        let (bucket, prefix) = path.split_once('/').unwrap_or((path, ""));
        if bucket.is_empty() {
            return Err(OpenStoreError::Unknown { url: url.into() });
        }

        let retry = RetryConfig {
            backoff: BackoffConfig::default(),
            max_retries: BACKUP_RETRIES,
            retry_timeout: BACKUP_REQUEST_RETRY_TIMEOUT.into(),
        };
        let allow_http = settings.get_config_value(&AmazonS3ConfigKey::Client(ClientConfigKey::AllowHttp));
        let options = ClientOptions::new()
            .with_timeout(BACKUP_TRANSFER_TIMEOUT.into())
            .with_connect_timeout(limits::CLIENT_CONNECT_TIMEOUT.into())
            .with_allow_http(allow_http.as_deref() == Some("true"));

        let objects = settings
            .with_bucket_name(bucket)
            .with_retry(retry)
            .with_client_options(options)
            .with_conditional_put(S3ConditionalPut::ETagMatch)
            // Some S3-compatible servers lack the `DeleteObjects` call, so objects are deleted one by one.
            .with_disable_bulk_delete(true)
            .with_http_connector(http::Connector)
            .build()
            .map_err(|error| OpenStoreError::bucket(url, error))?;

        let prefix = Name::parse(prefix).map_err(|error| OpenStoreError::bucket(url, error))?;
        Ok(Self { objects: Arc::new(objects), prefix, shown: url.into(), dir: None })
    }

    /// The names of the folders in a folder; `""` is the top.
    ///
    /// # Errors
    /// The store fails.
    pub async fn folders(&self, folder: &str) -> object_store::Result<Vec<String>> {
        let listed = self.objects.list_with_delimiter(Some(&self.at(folder))).await?;
        Ok(listed.common_prefixes.iter().filter_map(Name::filename).map(str::to_owned).collect())
    }

    /// Removes a folder with everything in it. In a directory no symbolic link inside the folder is followed.
    ///
    /// # Errors
    /// The store fails. Some of the objects may be gone then, and the next call removes the others.
    pub async fn remove_folder(&self, folder: &str) -> io::Result<()> {
        if let Some(dir) = &self.dir {
            let dir = dir.join(folder);
            let removed = tokio::task::spawn_blocking(move || fs::remove_dir_all(dir)).await;
            return match removed.map_err(io::Error::other)? {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
                removed => removed,
            };
        }
        let mut folders = vec![self.at(folder)];
        while let Some(next) = folders.pop() {
            let listed = self.objects.list_with_delimiter(Some(&next)).await.map_err(io::Error::other)?;
            folders.extend(listed.common_prefixes);
            for object in listed.objects {
                self.objects.delete(&object.location).await.map_err(io::Error::other)?;
            }
        }
        Ok(())
    }

    fn at(&self, name: &str) -> Name {
        self.prefix.parts().chain(Name::from(name).parts()).collect()
    }
}

/// The directory that a URL names, if it names one.
pub fn directory_of(url: &str) -> Option<&Path> {
    match url.split_once("://") {
        None => Some(url.as_ref()),
        Some(("file", path)) => Some(path.as_ref()),
        Some(_) => None,
    }
}

/// Builds the settings of a bucket from variables that a user gave. The environment of the process is not read.
///
/// Unknown variables are ignored, since they could make the client send a file of the host as a token. Without an
/// access key, requests are not signed: the client would otherwise use the role of the host.
pub fn settings_from(variables: &BTreeMap<String, String>) -> AmazonS3Builder {
    use AmazonS3ConfigKey as Key;
    let mut settings = AmazonS3Builder::new();
    for (name, value) in variables {
        let key = match name.as_str() {
            "AWS_ACCESS_KEY_ID" => Key::AccessKeyId,
            "AWS_SECRET_ACCESS_KEY" => Key::SecretAccessKey,
            "AWS_SESSION_TOKEN" => Key::Token,
            "AWS_REGION" => Key::Region,
            "AWS_DEFAULT_REGION" => Key::DefaultRegion,
            "AWS_ENDPOINT" | "AWS_ENDPOINT_URL" => Key::Endpoint,
            "AWS_VIRTUAL_HOSTED_STYLE_REQUEST" => Key::VirtualHostedStyleRequest,
            "AWS_ALLOW_HTTP" => Key::Client(ClientConfigKey::AllowHttp),
            _ => continue,
        };
        settings = settings.with_config(key, value);
    }
    settings.with_skip_signature(!variables.contains_key("AWS_ACCESS_KEY_ID"))
}

/// Removes unfinished files of an interrupted writer from a directory, if they were last written by `until`, and returns
/// their sizes.
///
/// # Errors
/// The directory exists, and cannot be read or changed.
pub fn remove_unfinished(dir: &Path, until: Timestamp) -> io::Result<Vec<u64>> {
    match remove_unfinished_in(dir, until) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        result => result,
    }
}

fn remove_unfinished_in(dir: &Path, until: Timestamp) -> io::Result<Vec<u64>> {
    let mut sizes = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let metadata = entry.metadata()?;
        let written_ms = metadata.modified()?.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
        let is_unfinished = entry.file_name().to_str().is_some_and(is_unfinished_name);
        if is_unfinished && written_ms <= u128::from(until.as_ms()) {
            fs::remove_file(entry.path())?;
            sizes.push(metadata.len());
        }
    }
    Ok(sizes)
}

/// `object_store` ends the names of unfinished files with `#` and a number.
fn is_unfinished_name(name: &str) -> bool {
    name.rsplit_once('#').is_some_and(|(_, suffix)| suffix.parse::<u32>().is_ok())
}
