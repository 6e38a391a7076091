//! Python: Django, the frameworks of a table, a static site of MkDocs, or any command.

mod code;
mod dependencies;
mod history;
mod packages;

mod build;
mod installer;
mod version;

mod app;
mod django;
mod django_project;
mod django_settings;
mod frameworks;
mod other_apps;
mod sqlite;
mod start;
mod variables;

mod image;

pub(super) use image::generate;

#[cfg(test)]
mod tests;
