//! Tries the image, the settings and the extensions of a database's next instance, while the present one still serves.
//!
//! Only PostgreSQL can check those, so it is started on an empty database in an instance without the volume. The next instance
//! reports that it is prepared only afterwards, and the present one stops only after that report.

use super::{findings, script_run::run_script};
use crate::runtime::{
    StartError,
    admission::{Job, Priority},
    one_off::{OneOff, OneOffs},
    secrets_file::SecretsFile,
};
use holdfast_agent_images::UnpackedImage;
use holdfast_types::{
    DurationMs, InstanceId,
    plan::{InstanceSpec, Reason},
};
use std::{path::PathBuf, sync::Arc, time::Duration};
use tokio_util::sync::CancellationToken;

/// Creating a large extension in an emulated microVM can take minutes.
const PREFLIGHT_TIMEOUT: DurationMs = DurationMs::from_secs(240);

/// How long a deploy waits for the memory of its trial.
const MEMORY_WAIT: Duration = Duration::from_secs(60);

/// The instance that is to be tried.
pub(crate) struct Preflight<'a> {
    pub(crate) id: InstanceId,
    pub(crate) spec: &'a InstanceSpec,
    pub(crate) image: Arc<UnpackedImage>,
    pub(crate) secrets: Option<SecretsFile>,
}

impl Preflight<'_> {
    /// Whether the instance is a database that PostgreSQL could refuse, although it has accepted the previous one.
    pub(crate) fn differs_from(&self, previous: &InstanceSpec) -> bool {
        let (Some(old), Some(new)) = (&previous.database, &self.spec.database) else { return false };
        previous.image.digest != self.spec.image.digest
            || old.settings != new.settings
            || old.extensions != new.extensions
    }

    /// Tries the database's settings in a temporary instance. If the trial itself cannot run, this logs a warning and
    /// succeeds, so the database still starts. Dropping the future ends the trial.
    ///
    /// # Errors
    /// PostgreSQL has refused the settings. Retrying would not help.
    pub(crate) async fn run(self, one_offs: &OneOffs) -> Result<(), StartError> {
        let Self { id, spec, image, secrets } = self;
        let spec = InstanceSpec {
            command: vec!["sleep".into(), "infinity".into()],
            args: Vec::new(),
            volumes: Vec::new(),
            config: Vec::new(),
            ..spec.clone()
        };

        let job = Job::of(&spec, Priority::Foreground);
        let reservation = match one_offs.reserve.reserve(job, MEMORY_WAIT, |_, _| ()).await {
            Ok(reservation) => reservation,
            Err(cause) => {
                tracing::warn!(instance = %id, %cause, "cannot try the settings of the database; it starts without that");
                return Ok(());
            }
        };
        let one_off = OneOff {
            // Invert the bits to get a separate id, because the real instance's control group is named after `id`.
            id: InstanceId::from_u128(!id.as_u128()),
            name: "the trial of the settings",
            spec,
            image,
            secrets,
            config: None,
            data: PathBuf::new(),
            limit: PREFLIGHT_TIMEOUT,
            piped: None,
        };

        // The trial runs in a separate task, so that its instance is removed even if this future is dropped.
        let cancel = CancellationToken::new();
        let _cancel_on_drop = cancel.clone().drop_guard();
        let one_offs = one_offs.clone();
        let trial = tokio::spawn(async move {
            let stdin = None;
            run_script(&one_offs, one_off, reservation, &["preflight"], stdin, &cancel).await
        });
        let Ok(run) = trial.await else { return Ok(()) };

        if let Some(refusal) = findings::refusal(&run.findings) {
            return Err(StartError::new(Reason::CommandInvalid, &refusal));
        }
        if let Err(error) = run.ended {
            tracing::warn!(instance = %id, ?error, "cannot try the settings of the database; it starts without that");
        }
        Ok(())
    }
}
