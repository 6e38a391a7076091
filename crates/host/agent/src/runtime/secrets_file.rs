//! The secrets of one instance, and what they make of the references in its specification.

use holdfast_types::{
    plan::InstanceSpec,
    secret_file,
    secret_reference::{self, ExpandError, Values},
};
use std::fmt;

/// The directory of the secrets in an instance.
pub(crate) const FILES: &str = "/run/secrets";
/// Bytes of all values that replace references, in an instance or in a command.
const EXPANDED_BYTES: usize = 2 << 20;

/// The content of the secrets file, hidden in debug output.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct SecretsFile(pub(crate) Values);

impl fmt::Debug for SecretsFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SecretsFile(…)")
    }
}

impl SecretsFile {
    pub(crate) fn text(&self) -> String {
        secret_file::render(self.0.iter().map(|(name, value)| (name, value.as_str())))
    }

    /// Puts values in the place of references. The result must not be stored on a disk, or logged.
    pub(crate) fn expand(&self, spec: &mut InstanceSpec) -> Result<(), ExpandError> {
        if spec.secret_names.is_empty() {
            return Ok(());
        }
        let mut contents: Vec<String> = spec.files.iter().map(|file| file.content.to_string()).collect();
        let words = spec.command.iter_mut().chain(&mut spec.args);
        self.expand_texts(words.chain(spec.variables.values_mut()).chain(&mut contents))?;
        for (file, content) in spec.files.iter_mut().zip(contents) {
            file.content = content.into();
        }
        Ok(())
    }

    pub(crate) fn expand_texts<'a>(
        &self,
        texts: impl Iterator<Item = &'a mut String>,
    ) -> Result<(), ExpandError> {
        let mut room = EXPANDED_BYTES;
        for text in texts {
            *text = secret_reference::expand(text, &self.0, &mut room)?;
        }
        Ok(())
    }
}
