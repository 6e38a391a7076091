//! Every decision in the import of a PostgreSQL dump, as pure functions. The agent runs the programs that they ask for.
//!
//! ```text
//!            the throw-away server, without a network      │  the serving database
//!   dump ──▶ SQL ──▶ psql, as a superuser ──▶ pg_dump ─────┼─▶ pg_restore, as app_import ──▶ exchange of names
//!   Format   Outline   tolerated errors       Plan         │   table of contents             Report
//! ```
//!
//! Two rules hold. No SQL of a dump is edited: it is read to learn what the throw-away server needs, and loaded as it is. And
//! nothing that the throw-away server says is trusted, because the dump is its superuser. The reasons are in
//! `docs/internals/databases.md`.

mod messages;

mod format;
mod lexer;
mod load_errors;
mod outline;
mod statement;
pub mod throwaway;

mod plan;
pub mod staging;
mod table_of_contents;

mod platforms;
mod quoting;
mod refusal;
mod report;

pub use format::Format;
pub use load_errors::check_load;
pub use messages::{ClientReply, Message};
pub use outline::{Completeness, Outline, OutlineReader, Source};
pub use plan::{Inventory, Plan, Target};
pub use refusal::Refusal;
pub use report::{LeftOut, Report, Table, table_lines};
pub use table_of_contents::Selection;
