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
        if let Some(why) = self.replay_error() {
            return Err(StepError::new(&format!("not every restored event can be replayed: {why}")));
        }

        let differing = loop {
            let target = *core.viewed().borrow();
            self.fold_until(core, target)?;
            if let Some(names) = core.with_views(|live| self.compare_with_live(core, live))? {
                break names;
            }
        };
        if differing.is_empty() {
            return Ok(());
        }

        let names = differing.join(", ");
        Err(StepError::new(&format!(
            "views rebuilt from the restored log differ from the live ones: {names}; holdfast views rebuild shows which is wrong"
        )))
    }

    fn replay_error(&self) -> Option<String> {
        if self.decode_error.is_some() {
            return self.decode_error.clone();
        }
        let quarantine = view::NAMES.iter().find_map(|name| self.views.quarantined(name))?;
        Some(quarantine.fault.to_string())
    }

    /// The names of the views that differ; none if the live ones are too far ahead to catch up under their lock.
    fn compare_with_live(
        &mut self,
        core: &Core,
        live: &Views,
    ) -> Result<Option<Vec<&'static str>>, StartError> {
        // `viewed` is set under the lock that is held here.
        let live_head = *core.viewed().borrow();
        if live_head.get() > self.at.get() + limits::PAGE_ROWS as u64 {
            return Ok(None);
        }
        self.fold_until(core, live_head)?;

        let mut differing = Vec::new();
        for name in view::NAMES.iter() {
            let restored = self.views.fingerprint(name);
            if live.quarantined(name).is_none() && (restored.is_none() || restored != live.fingerprint(name))
            {
                differing.push(*name);
            }
        }
        Ok(Some(differing))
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
