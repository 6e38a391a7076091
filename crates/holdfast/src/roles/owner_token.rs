//! Hands the first owner's token to the user who has started the server: printed once, and saved in the user's context,
//! so that the next command works.

use super::sd_notify;
use crate::{
    context::{
        DEFAULT_SERVER, is_same_address,
        saved::{SavedContexts, saved_path},
        sudo_user::SudoUser,
    },
    output,
};
use std::{
    io::ErrorKind,
    path::{Path, PathBuf},
};

/// Saves the token, prints it to standard output, and deletes the server's copy.
///
/// It is saved before it is printed, so that the context works as soon as the line is there. If it could be neither saved
/// nor printed, the server keeps its copy. A service does not print it, because other users read its journal.
pub fn hand_over(server: &str, token: &str, data_dir: &Path) {
    let saved = save(server, token);
    let printed = match sd_notify::socket() {
        Some(_) => Err(ErrorKind::Unsupported.into()),
        None => output::try_line(&format!("owner token (shown this once): {token}")),
    };
    match &saved {
        Ok(text) => output::note(text),
        Err(why) => output::note(&format!("it is not saved: {why}; export HOLDFAST_TOKEN=… to use it")),
    }
    if printed.is_err() && saved.is_err() {
        tracing::warn!("the owner token was neither printed nor saved; it is shown again at the next start");
        return;
    }
    if let Err(error) = holdfast_server::Server::owner_taken(data_dir) {
        tracing::warn!(%error, "the server's copy of the owner token cannot be deleted; it is shown again");
    }
}

/// `cluster init` saves a context for the default address. Once the server listens elsewhere, that context, if it has a
/// token of this server, gets the new address.
pub fn update_context(server: &str, is_own_token: impl Fn(&str) -> bool) {
    match moved(saved_path(), server, is_own_token) {
        Ok(Some(path)) => output::note(&format!("{} now points to {server}", path.display())),
        Ok(None) => {}
        Err(why) => tracing::warn!(why, "the saved context still names another address"),
    }
}

fn moved(
    path: Option<PathBuf>,
    server: &str,
    is_own_token: impl Fn(&str) -> bool,
) -> Result<Option<PathBuf>, String> {
    let Some(path) = path.filter(|path| path.exists()) else { return Ok(None) };
    let before = SavedContexts::load(Some(&path)).map_err(|failure| failure.problem.detail.clone())?;

    let has_old_address = match before.server.as_deref() {
        None | Some(DEFAULT_SERVER) => true,
        Some(saved) => saved != server && is_same_address(saved, server),
    };
    if !has_old_address || !before.token.as_deref().is_some_and(is_own_token) {
        return Ok(None);
    }

    let after = SavedContexts { server: Some(server.to_owned()), ..before };
    after.save(&path).map_err(|error| format!("{}: {error}", path.display()))?;
    Ok(Some(path))
}

/// Saves the token for the user who has started this; with sudo, the user who called it.
fn save(server: &str, token: &str) -> Result<String, String> {
    if let Some(user) = SudoUser::current() {
        match user.save(server, token) {
            Ok(text) => return Ok(text),
            Err(why) => output::note(&format!("not saved for {}, but for root: {why}", user.name)),
        }
    }

    let path = saved_path().ok_or("there is no home directory to save it in")?;
    let mut saved = SavedContexts::load(Some(&path)).map_err(|failure| failure.problem.detail.clone())?;
    let before = saved.name();
    saved.keep(server, token);
    saved.save(&path).map_err(|error| format!("{}: {error}", path.display()))?;

    let name = saved.name();
    let back = if name == before {
        String::new()
    } else {
        format!("; to switch back: holdfast contexts use {before}")
    };
    Ok(format!("saved in {} as context `{name}`, which is in use now{back}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn updates_context_url_only_for_own_token() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("context.toml");
        let there = "https://10.0.0.1:7070#sha256=ab";
        let is_ours = |token: &str| token == "hf_ours";
        let after = |server: &str, token: &str| {
            let saved = SavedContexts {
                server: Some(server.into()),
                token: Some(token.into()),
                ..SavedContexts::default()
            };
            saved.save(&path).expect("saved");
            moved(Some(path.clone()), there, is_ours).expect("read");
            SavedContexts::load(Some(&path)).expect("there").server.expect("a server")
        };
        assert_eq!(after(DEFAULT_SERVER, "hf_ours"), there);
        assert_eq!(after(DEFAULT_SERVER, "hf_other"), DEFAULT_SERVER);
        assert_eq!(after("https://10.0.0.9:7070", "hf_ours"), "https://10.0.0.9:7070");
        assert_eq!(moved(Some(dir.path().join("none")), there, is_ours), Ok(None));
    }
}
