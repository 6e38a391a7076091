//! Running programs: short calls of tools, processes that outlive the agent, and the helper processes.

pub(crate) mod command;
pub(crate) mod detached;
pub(crate) mod helper;
mod pidfd;

pub(crate) use pidfd::Process;
