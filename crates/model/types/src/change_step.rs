//! The steps in the history of a configuration change.

use crate::named_enum;

named_enum! {
    /// What has happened to a configuration change.
    #[derive(schemars::JsonSchema)]
    pub enum ChangeStepKind {
        Drafted = "drafted",
        Edited = "edited",
        Submitted = "submitted",
        Commented = "commented",
        Approved = "approved",
        Rejected = "rejected",
        Reopened = "reopened",
        Withdrawn = "withdrawn",
        Scheduled = "scheduled",
        Suspended = "suspended",
        Published = "published",
        BreakGlass = "break_glass",
        NamespaceDeleted = "namespace_deleted",
    }
}
