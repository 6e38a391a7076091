//! What a recognised app adds to its image and to its manifest.

use super::{history::DatabaseKind, start::StartCommand};
use crate::{
    generated::{Needs, OwnImage},
    settings::SettingKey,
    source::Source,
};

pub(super) struct App {
    pub framework: &'static str,
    /// The files that it was recognised from.
    pub evidence: Vec<String>,
    pub start: StartCommand,
    /// The packages that it needs beside its server, whether or not the project lists them.
    pub packages: Vec<&'static str>,
    /// The directories in which root makes room for the app's user.
    pub directories: Vec<&'static str>,
    /// The instructions before the copy of the source.
    pub instructions: String,
    pub notes: Vec<String>,
    pub needs: Needs,
    pub own_image: OwnImage,
    /// The database that later builds must give it again.
    pub database: Option<DatabaseKind>,
}

impl App {
    pub fn new(framework: &'static str, script: &str) -> Self {
        Self {
            framework,
            evidence: Vec::new(),
            start: StartCommand::parse(script),
            packages: Vec::new(),
            directories: Vec::new(),
            instructions: String::new(),
            notes: Vec::new(),
            needs: Needs::default(),
            own_image: OwnImage::default(),
            database: None,
        }
    }

    /// Keeps the script that a deployed app runs, exactly as it is. A new app would get `better`.
    pub fn keep_command(&mut self, script: &str, better: &str) {
        self.start = StartCommand::parse(script);
        self.start.is_verbatim = true;
        if script != better {
            let line = SettingKey::StartCommand.line(better);
            self.notes.push(format!(
                "the app keeps the command that it was deployed with; for a better one, add this line to holdfast.toml: {line}"
            ));
        }
    }
}

/// The start command that the settings or the Procfile name.
pub(super) fn given_command<'a>(source: &'a Source<'_>) -> Option<&'a str> {
    source.settings.start_command.as_deref().or(source.procfile_command.as_deref())
}
