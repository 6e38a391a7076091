//! The state on disk with which the agent works without a server: its plan, and reports that are not confirmed yet.

#[cfg(test)]
mod adoption_tests;
pub(crate) mod journal;
pub(crate) mod plan_store;
#[cfg(test)]
mod power_loss_tests;
