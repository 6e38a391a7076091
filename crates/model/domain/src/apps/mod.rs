//! Apps and their environments. `holdfast apply` creates them (see `deploys`); here they are deleted.

pub(crate) mod decide;
mod delete_preview;
pub(crate) mod state;

use crate::confirmation::{Confirmed, Content};
use holdfast_types::{AppId, EnvId};

/// Commands about apps. `shown` is what was confirmed; only previews and what is empty are deleted without a
/// confirmation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AppCommand {
    /// Deletes an app with its environments.
    Delete {
        app: AppId,
        shown: Content,
        confirmed: Option<Confirmed>,
    },
    DeleteEnvironment {
        env: EnvId,
        shown: Content,
        confirmed: Option<Confirmed>,
    },
}
