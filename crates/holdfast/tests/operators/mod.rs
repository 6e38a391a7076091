//! Operators' control: the rows of `docs/failure-model.md` about who asks, who is asked, and what is
//! between them.
//!
//! The real command line against real servers, one and three of them, on loopback. The process that a row names is
//! killed with SIGKILL at a failpoint (see `holdfast_rt::Failpoint`), or the connection is cut by a proxy of these tests, which
//! counts what was sent. Afterwards the log must show that each request ran completely and once, or not at all.

mod clients;
mod copies;
mod cut;
mod layouts;
mod logs;
mod prompt;
mod proxy;
mod rows;
mod scene;
mod scheduler;
mod terminal;
mod twice;
