//! Connects to the sockets of the agent on this machine.
//!
//! They are abstract, so any user can take their names while the agent is down. They have no file whose owner could be
//! checked, as for a server (docs/internals/access.md). The kernel tells who listens instead.

use std::io;
use tokio::net::UnixStream;

/// Connects to a socket at which root listens, or the edge's own user, who could take over the edge anyway.
///
/// # Errors
/// No process listens, or one of another user does. Nothing was sent then.
pub(crate) async fn connect(socket: &str) -> io::Result<UnixStream> {
    let agent = UnixStream::connect(socket).await?;

    let owner = agent.peer_cred()?.uid();
    // SAFETY: the call has no arguments and cannot fail.
    let own_user = unsafe { libc::geteuid() };
    if owner != 0 && owner != own_user {
        let message = format!("the agent's socket belongs to user {owner}, who is not root");
        return Err(io::Error::new(io::ErrorKind::PermissionDenied, message));
    }

    Ok(agent)
}
