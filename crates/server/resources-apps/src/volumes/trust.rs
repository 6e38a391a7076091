//! Lets a container have a volume that a microVM has written. It is guarded, since the host's kernel then reads it.

use super::{VolumeRef, to_api::node_name};
use holdfast_api::{ActRequest, Override};
use holdfast_domain::{Command, Content, volumes::VolumeCommand};
use holdfast_server_http::{
    ActionPreview, GuardedAction, Result, Write, bound, submission::would_be_refused,
};
use serde_json::json;

const HOSTS_MOUNT_NO_GUEST_DATA: &str = "hosts_mount_no_guest_data";

/// `POST …/volumes/{volume}/trust`: lets containers use a volume that a microVM has had, once the user has confirmed.
pub(crate) async fn trust(write: Write<ActRequest>, volume: VolumeRef) -> Result<GuardedAction> {
    let state = &write.state;
    let VolumeRef { id, record, .. } = volume;
    let shown = Content::of_trust(state, id).map_err(|rejection| would_be_refused(&rejection))?;

    let name = record.short_name();
    let node = node_name(state, record.node);
    let guest = state.guest_of(id);
    let mut preview = ActionPreview {
        will: vec![
            format!(
                "This lets deploys give the volume {name} to a container, until another microVM gets it."
            ),
            format!("When a container gets the volume, the kernel of {node} mounts it."),
        ],
        touches: vec![format!("Only the volume {} ({id}) is affected.", record.label)],
        irreversible: vec![format!(
            "A file system that a microVM has crafted can attack the kernel of {node}, and so all that runs there."
        )],
        overrides: vec![Override {
            invariant: HOSTS_MOUNT_NO_GUEST_DATA.to_owned(),
            type_this: format!("trust {name}"),
        }],
        facts: json!({ "volume": name, "node": node, "microvm": guest }),
        state: bound(&shown),
        ..ActionPreview::default()
    };
    if let Some(guest) = guest {
        preview.will.push(format!(
            "The microVM {guest} still has the volume. What it writes until it stops is trusted too."
        ));
    }

    Ok(GuardedAction::new(format!("volumes trust {}", record.label), Ok(preview), move |confirmed| {
        Command::Volume(VolumeCommand::Trust { volume: id, shown, confirmed })
    }))
}
