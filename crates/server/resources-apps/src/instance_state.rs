//! Converts the state of an instance from the domain to the API.

use holdfast_api::InstanceState as ApiState;
use holdfast_domain::state::InstanceState;

pub(crate) const fn state_to_api(state: InstanceState) -> ApiState {
    match state {
        InstanceState::Allocated => ApiState::Allocated,
        InstanceState::Preparing => ApiState::Preparing,
        InstanceState::Booting => ApiState::Booting,
        InstanceState::Ready => ApiState::Ready,
        InstanceState::Draining => ApiState::Draining,
        InstanceState::Stopped => ApiState::Stopped,
        InstanceState::Failed => ApiState::Failed,
    }
}
