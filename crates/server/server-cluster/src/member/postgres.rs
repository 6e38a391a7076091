//! The log on PostgreSQL: choosing a database for a data directory, moving to it and back, and its status.

use super::{
    Cluster,
    open_log::{OpenError, create_cluster},
};
use crate::settings::Settings;
use holdfast_api::{DatabaseRow, Durability};
use holdfast_log::{
    Head,
    cluster::postgres::{self, CopyError, Standby, Target},
    wal,
};
use holdfast_os::{Disk, RealDisk, SystemClock};
use std::{io, path::Path, sync::Arc};

/// Configures `data_dir` to keep its log in the database that `settings` name. Does nothing if they name none.
///
/// This either founds a new cluster in the database, or updates the URL or password of the database that is already in
/// use. The server must be stopped.
///
/// # Errors
/// The database cannot be used or holds another cluster's log, or the directory has an embedded log with events.
/// Nothing is changed in these cases.
pub async fn use_database(data_dir: &Path, settings: &Settings) -> Result<(), OpenError> {
    let Some(target) = &settings.postgres else { return Ok(()) };
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let dir = data_dir.join("log");
    let cluster = wal::owner(&*disk, &dir).map_err(CopyError::from)?.map(|(cluster, _)| cluster);

    // The directory uses a database already: only its URL or password can change.
    if let Some(stored) = Settings::load(data_dir)?.and_then(|stored| stored.postgres) {
        let cluster = cluster.ok_or(OpenError::NoCopy)?;
        // An unchanged database is not checked, so that a server can start while it is down.
        if url_and_password(&stored) != url_and_password(target) {
            let check_write_access = false;
            postgres::check(target, Some(&cluster), check_write_access).await.map_err(CopyError::from)?;
        }

        // Locking the log fails if a server is running.
        let _lock = wal::lock(&*disk, &dir).map_err(CopyError::from)?;
        return Ok(settings.save(data_dir)?);
    }

    // An embedded log can be replaced only while it is empty.
    let has_embedded_log = cluster.is_some();
    if has_embedded_log {
        let has_history =
            settings.joined || wal::position(&disk, &dir).map_err(CopyError::from)?.tail.event.get() > 0;
        if has_history {
            let why = "this server has an embedded log. Leave out --log, or stop all servers and move it: holdfast log \
                       copy --to URL";
            return Err(CopyError::Refused(why.into()).into());
        }
    }

    // The database must not hold the log of another cluster.
    let expected_cluster = None;
    let check_write_access = true;
    let stored_log =
        postgres::check(target, expected_cluster, check_write_access).await.map_err(CopyError::from)?;
    if let Some(other) = stored_log
        && Some(&other.cluster) != cluster.as_ref()
    {
        let why = format!(
            "the database holds the log of cluster {}. Use another database, add this server with `holdfast \
             cluster join HOST:PORT --secret SECRET`, or, if all servers of that cluster are gone, `holdfast cluster recover --data-dir DIR --log URL --reason TEXT`",
            other.cluster
        );
        return Err(CopyError::Refused(why).into());
    }

    // A new cluster is founded with a local log, which is then copied to the database.
    if !has_embedded_log {
        create_cluster(&disk, &dir, &SystemClock)?;
    }
    let save_settings = || settings.save(data_dir).map_err(io::Error::other);
    let previous_database = None;
    postgres::copy_to(&dir, settings.member(), previous_database, target, save_settings).await?;
    Ok(())
}

fn url_and_password(target: &Target) -> (&str, Option<String>) {
    (target.url(), target.read_password().ok().flatten())
}

/// Moves the log of a stopped member to a database or, with none, back to the embedded log. Returns the end of its log,
/// and the members that must still be moved before any can write to the database.
///
/// # Errors
/// See [`CopyError`]; the same call can be repeated.
pub async fn copy_log(data_dir: &Path, to: Option<Target>) -> Result<(Head, Vec<String>), OpenError> {
    let before = Settings::load(data_dir)?.unwrap_or_default();
    let dir = data_dir.join("log");
    let after = Settings { postgres: to, ..before.clone() };
    let save_settings = || after.save(data_dir).map_err(io::Error::other);

    Ok(match (&before.postgres, &after.postgres) {
        (from, Some(to)) => postgres::copy_to(&dir, after.member(), from.as_ref(), to, save_settings).await?,
        (Some(from), None) => (postgres::copy_from(&dir, from, save_settings).await?, Vec::new()),
        (None, None) => {
            let disk: Arc<dyn Disk> = Arc::new(RealDisk);
            (wal::position(&disk, &dir).map_err(CopyError::from)?.committed, Vec::new())
        }
    })
}

impl Cluster {
    /// The database as this member sees it; none for the embedded log.
    pub fn database(&self) -> Option<DatabaseRow> {
        let status = self.log().database()?;
        let durability = match status.target.standby {
            _ if status.has_synchronous_standby() => Durability::Synchronous,
            Standby::Provider => Durability::Provider,
            Standby::None => Durability::NoStandby,
            Standby::Synchronous if status.standbys.is_none() => Durability::Unknown,
            Standby::Synchronous => Durability::Unprotected,
        };
        let error = status.error.map(|error| error.to_string());
        let is_unverified = status.target.is_unverified();
        Some(DatabaseRow { url: status.target.to_string(), durability, is_unverified, error })
    }

    /// Why this member cannot use its database.
    pub fn database_error(&self) -> Option<String> {
        self.database()?.error
    }
}
