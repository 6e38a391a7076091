//! Reads of configuration below the API: its history, the feed of its changes, and its rows.
//! The handlers are in `resources::config`.

pub(crate) mod change_feed;
pub(crate) mod history;
pub(crate) mod to_api;
