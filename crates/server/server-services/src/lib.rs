//! Services of a server below its API: it orders certificates, delivers webhooks, and reads the history and the
//! changes of configuration. The conversions to rows of the API are here if a service needs them.

pub mod acme;
pub mod actor_names;
pub mod change_feed;
pub mod config_history;
pub mod config_to_api;
pub mod roles_to_api;
pub mod webhooks;
