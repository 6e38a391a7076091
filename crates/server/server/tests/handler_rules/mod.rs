//! Rules of handlers that are tested without a server. They are here because unit tests would compile each crate of
//! resources a second time.

mod activity;
mod adoption;
mod audit;
mod config_documents;
mod config_pages;
mod config_search;
mod config_values;
mod manifest_diff;
mod manifest_leaves;
mod member_removal;
mod problems;
mod search;
mod views;
mod volumes;
