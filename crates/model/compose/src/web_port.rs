//! The port of `web` in a project without Compose files.
//!
//! The first of these decides: the user's choice, the port that the app has already, `EXPOSE` in the Dockerfile, and the
//! built image. Only a server sees that image, so the manifest then has a reference in place of the number.

use crate::{
    Translator,
    toml_tree::{Key, Toml},
    translated_service::Service,
    yaml::At,
};
use holdfast_types::{manifest::port_reference, web_port::DEFAULT_PORT};

/// The label of an image with the port that a file such as `fly.toml` named for `web`. It tells a changed file from a
/// port that the user chose in spite of that file.
pub(crate) const NAMED_PORT_LABEL: &str = "holdfast.named-port";

/// What the files of a project say about its port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StatedPort {
    /// The user's own Dockerfile has both this port and the command, so the app needs no variable `PORT`.
    WithCommand(u16),
    /// The app learns this port from `PORT`.
    InVariable(u16),
    Unknown,
}

impl StatedPort {
    const fn number(self) -> Option<u16> {
        match self {
            Self::WithCommand(port) | Self::InVariable(port) => Some(port),
            Self::Unknown => None,
        }
    }
}

impl Translator<'_> {
    /// Gives the public process its port and the variable `PORT`, and says which port becomes public.
    pub(crate) fn set_web_port(&mut self, web: &mut Service, stated: StatedPort, at: &At) {
        let kept = self.kept_port(stated);
        let Some(port) = self.input.port.or(kept).or(stated.number()) else {
            let reference = Toml::text(port_reference(web.name.as_str()));
            let comment = "the port that the built image exposes; `ports` names another";
            web.env.push(Key::new("PORT", reference, at).with_comment(comment));

            let text = format!(
                "the port that the built image exposes becomes public, or else {DEFAULT_PORT}; web gets it in PORT"
            );
            return self.note(at, text);
        };

        web.set("ports", Toml::List(vec![Toml::raw(port)]), at);
        if stated != StatedPort::WithCommand(port) {
            web.env.push(Key::new("PORT", Toml::text(port), at));
        }

        let is_kept = self.input.port.is_none() && stated.number() != Some(port);
        if is_kept {
            self.note(at, format!("web keeps its public port {port}; --port names another"));
        } else {
            self.note(at, format!("port {port} of web becomes public"));
        }
    }

    /// The port that the app has already, unless the project has come to state another since it was deployed.
    fn kept_port(&self, stated: StatedPort) -> Option<u16> {
        let deployed = self.input.deployed.web_port.as_ref()?;
        let Some(port) = stated.number() else { return Some(deployed.number) };

        let was_stated = match self.deployed_label(NAMED_PORT_LABEL) {
            Some(named) => named == port.to_string(),
            None => deployed.exposed.contains(&port),
        };
        if was_stated { Some(deployed.number) } else { None }
    }
}

#[cfg(test)]
mod tests;
