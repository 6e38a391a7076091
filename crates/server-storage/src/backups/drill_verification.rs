//! Verifies a restore drill: replays the restored log, continues with the live log, and compares the resulting views
//! with the live ones.

use super::worker::StepError;
use holdfast_domain::{
    codec,
    view::{self, Views},
};
use holdfast_log::Record;
use holdfast_server_core::{Core, StartError};
use holdfast_types::{EventId, limits};

/// Views built from a restored log.
#[derive(Default)]
pub(super) struct Verification {
    views: Views,
    at: EventId,
    decode_error: Option<String>,
}

impl Verification {
    /// Applies the next event.
    pub(super) fn add(&mut self, record: &Record) {
        self.at = record.id;
        match codec::decode(record.id, record.epoch, &record.bytes) {
            Ok(envelope) => self.views.apply(&envelope),
            Err(error) => {
                self.decode_error.get_or_insert_with(|| error.to_string());
            }
        }
    }

    /// Continues with the live log until both are at the same event, and compares. Quarantined views are skipped:
    /// they are known to be wrong.
    pub(super) fn compare(mut self, core: &Core) -> Result<(), StepError> {
        let stopped = |name: &&str| self.views.quarantined(name).map(|why| why.fault.to_string());
        if let Some(why) = self.decode_error.clone().or_else(|| view::NAMES.iter().find_map(stopped)) {
            return Err(StepError::new(&format!("not every restored event can be replayed: {why}")));
        }
        loop {
            let target = *core.viewed().borrow();
            self.fold_until(core, target)?;
            // `viewed` is set under the lock that is held here.
            let different = core.with_views(|live| {
                let at = *core.viewed().borrow();
                if at.get() > self.at.get() + limits::PAGE_ROWS as u64 {
                    return Ok(None);
                }
                self.fold_until(core, at)?;
                let differs = |name: &&&str| {
                    let restored = self.views.fingerprint(name);
                    live.quarantined(name).is_none()
                        && (restored.is_none() || restored != live.fingerprint(name))
                };
                Ok::<_, StartError>(Some(view::NAMES.iter().filter(differs).copied().collect::<Vec<_>>()))
            })?;
            match different {
                None => {}
                Some(none) if none.is_empty() => return Ok(()),
                Some(names) => {
                    let names = names.join(", ");
                    return Err(StepError::new(&format!(
                        "views rebuilt from the restored log differ from the live ones: {names}; holdfast views rebuild shows which is wrong"
                    )));
                }
            }
        }
    }

    fn fold_until(&mut self, core: &Core, until: EventId) -> Result<(), StartError> {
        while self.at < until {
            let page = core.events(self.at, limits::PAGE_ROWS)?;
            for envelope in page.iter().take_while(|envelope| envelope.id <= until) {
                self.views.apply(envelope);
                self.at = envelope.id;
            }
        }
        Ok(())
    }
}
