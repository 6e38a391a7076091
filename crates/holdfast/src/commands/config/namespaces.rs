//! `holdfast config namespaces`: namespaces and their settings.

use crate::{
    args::declarations::Uses,
    commands::{confirm::OptionalReasonArgs, delete, write_progress},
    context::Context,
    failure::Failure,
    output,
};
use clap::{Args, Subcommand};
use holdfast_api::{
    Code, NamespaceChange, NamespaceRequest, NamespaceRow, NamespaceSettings, ReviewersBody, SettingName,
    TokenRole, routes,
};
use holdfast_types::{ByteSize, Name, NamespacePath};

#[derive(Debug, Subcommand)]
pub enum NamespacesVerb {
    /// List the namespaces of the org
    #[command(add = Uses::READ | Uses::ORG)]
    List,
    /// Show the settings of a namespace
    #[command(add = Uses::READ | Uses::ORG)]
    Show {
        /// The namespace
        namespace: NamespacePath,
    },
    /// Create a namespace
    #[command(add = Uses::WRITE | Uses::ORG)]
    Create {
        /// The namespace, as in shop/prod; its parent must exist
        namespace: NamespacePath,
        #[command(flatten)]
        settings: SettingsArgs,
    },
    /// Change the settings of a namespace
    #[command(add = Uses::WRITE | Uses::ORG)]
    Set {
        /// The namespace
        namespace: NamespacePath,
        #[command(flatten)]
        settings: SettingsArgs,
        /// Reset a setting to the inherited one: direct, approvals, four_eyes, reviewers, writers, entries or bytes; or
        /// reset inherits to the parent namespace
        #[arg(long, value_name = "SETTING", value_parser = setting)]
        reset: Vec<SettingName>,
    },
    /// Delete a namespace with its values
    #[command(add = Uses::WRITE | Uses::ORG)]
    Delete {
        /// The namespace
        namespace: NamespacePath,
        #[command(flatten)]
        why: OptionalReasonArgs,
    },
}

/// The settings of a namespace. A setting that is not given is inherited, or stays unchanged.
#[derive(Clone, Debug, Default, PartialEq, Eq, Args)]
pub struct SettingsArgs {
    /// The namespace to inherit from [default: the parent]
    #[arg(long, value_name = "NAMESPACE")]
    pub inherits: Option<NamespacePath>,
    /// The description
    #[arg(long, value_name = "TEXT")]
    pub description: Option<String>,
    /// Whether values can be written without a reviewed change
    #[arg(long, value_name = "YES", value_parser = clap::builder::BoolishValueParser::new())]
    pub direct: Option<bool>,
    /// The number of approvals that a change needs
    #[arg(long, value_name = "N")]
    pub approvals: Option<u8>,
    /// Whether authors are forbidden to approve their own changes
    #[arg(long, value_name = "YES", value_parser = clap::builder::BoolishValueParser::new())]
    pub four_eyes: Option<bool>,
    /// A user who can approve and publish. Can be repeated. Others cannot, except those with a --reviewer-role
    #[arg(long, value_name = "NAME")]
    pub reviewer: Vec<Name>,
    /// A role that can approve and publish. Can be repeated
    #[arg(long, value_name = "ROLE")]
    pub reviewer_role: Vec<TokenRole>,
    /// A user who can write values and draft changes. Can be repeated. Others cannot, except those with a --writer-role
    #[arg(long, value_name = "NAME")]
    pub writer: Vec<Name>,
    /// A role that can write values and draft changes. Can be repeated
    #[arg(long, value_name = "ROLE")]
    pub writer_role: Vec<TokenRole>,
    /// The maximum number of values
    #[arg(long, value_name = "N")]
    pub entries: Option<u32>,
    /// The maximum size of all values, as in 1Mi
    #[arg(long, value_name = "SIZE")]
    pub bytes: Option<ByteSize>,
}

fn setting(text: &str) -> Result<SettingName, String> {
    serde_json::from_value(text.replace('-', "_").into()).map_err(|_| {
        "must be direct, approvals, four_eyes, reviewers, writers, entries, bytes or inherits".to_owned()
    })
}

/// `holdfast config namespaces`
pub async fn run(context: &Context, verb: Option<NamespacesVerb>) -> Result<(), Failure> {
    match verb.unwrap_or(NamespacesVerb::List) {
        NamespacesVerb::List => list(context).await,
        NamespacesVerb::Show { namespace } => {
            let row = context.read(routes::NAMESPACE, &[&context.org, &namespace]).await?;
            context.form.print(&row, || print(&row));
            Ok(())
        }
        NamespacesVerb::Create { namespace, settings } => create(context, namespace, settings).await,
        NamespacesVerb::Set { namespace, settings, reset } => set(context, &namespace, settings, reset).await,
        NamespacesVerb::Delete { namespace, why } => {
            let command = format!("config namespaces delete {namespace} --org {}", context.org);
            delete::run(context, &command, routes::NAMESPACE_DELETE, &[&context.org, &namespace], why).await
        }
    }
}

async fn list(context: &Context) -> Result<(), Failure> {
    let rows = context.rows(routes::NAMESPACES, &[&context.org]).await?;
    let none = "no namespaces; create one with: holdfast config namespaces create shop";
    let headings = ["NAMESPACE", "VALUES", "RELEASE", "WRITTEN", "OPEN", "DESCRIPTION"];
    output::list(context.form, &rows, &headings, none, |row| {
        let paused = if row.paused.is_some() { " (paused)" } else { "" };
        vec![
            row.path.to_string(),
            row.values.to_string(),
            format!("{}{paused}", row.release),
            row.effective.written(),
            row.open_changes.to_string(),
            row.description.clone(),
        ]
    });
    Ok(())
}

fn print(row: &NamespaceRow) {
    output::line(format!("{}  {}", row.path, row.description).trim_end());
    let inherits = row.inherits.as_ref().map_or_else(|| "nothing".to_owned(), ToString::to_string);
    let schema = row.schema_of.as_ref().map_or_else(|| "none".to_owned(), |of| format!("that of {of}"));
    output::line(&format!("inherits from {inherits}; schema: {schema}; release {}", row.release));
    let cells = |settings: &NamespaceSettings| {
        let yes = |value: Option<bool>| value.map(|yes| if yes { "yes" } else { "no" }.to_owned());
        [
            ("direct", yes(settings.direct)),
            ("approvals", settings.approvals.map(|count| count.to_string())),
            ("four-eyes", yes(settings.four_eyes)),
            ("reviewers", settings.reviewers.as_ref().map(names)),
            ("writers", settings.writers.as_ref().map(names)),
            ("entries", settings.entries.map(|max| format!("{max} ({} used)", row.values))),
            ("bytes", settings.bytes.map(|max| format!("{max} ({} B used)", row.bytes))),
        ]
    };
    let rows = cells(&row.settings).into_iter().zip(cells(&row.effective));
    let rows = rows.map(|((name, own), (_, effective))| {
        let source = if own.is_some() { "its own" } else { "" };
        vec![name.to_owned(), output::or_dash(effective), source.to_owned()]
    });
    output::table(&["SETTING", "VALUE", ""], &rows.collect::<Vec<_>>(), "");
}

fn names(reviewers: &ReviewersBody) -> String {
    let roles = reviewers.roles.iter().map(ToString::to_string);
    roles.chain(reviewers.people.iter().map(ToString::to_string)).collect::<Vec<_>>().join(", ")
}

fn settings(args: &SettingsArgs) -> NamespaceSettings {
    let reviewers = |roles: &[TokenRole], people: &[Name]| {
        let is_given = !roles.is_empty() || !people.is_empty();
        is_given.then(|| ReviewersBody { roles: roles.to_vec(), people: people.to_vec() })
    };
    NamespaceSettings {
        direct: args.direct,
        approvals: args.approvals,
        four_eyes: args.four_eyes,
        reviewers: reviewers(&args.reviewer_role, &args.reviewer),
        writers: reviewers(&args.writer_role, &args.writer),
        entries: args.entries,
        bytes: args.bytes,
    }
}

async fn create(context: &Context, path: NamespacePath, args: SettingsArgs) -> Result<(), Failure> {
    let settings = settings(&args);
    let description = args.description.unwrap_or_default();
    let request = NamespaceRequest { path, inherits: args.inherits, description, settings };
    let done = context.write(routes::NAMESPACE_CREATE, &[&context.org], &request).await;
    let done = done.map_err(|failure| {
        let parent = request.inherits.clone().or_else(|| request.path.front());
        match parent.filter(|_| failure.problem.code == Code::NotFound) {
            Some(parent) => failure.or_hint(format!("holdfast config namespaces create {parent}")),
            None => failure,
        }
    })?;
    write_progress::print_receipt(context, done).await
}

async fn set(
    context: &Context,
    namespace: &NamespacePath,
    args: SettingsArgs,
    inherit: Vec<SettingName>,
) -> Result<(), Failure> {
    if args == SettingsArgs::default() && inherit.is_empty() {
        let what = "there is nothing to change: name a setting";
        return Err(Failure::usage(what, format!("holdfast config namespaces set {namespace} --direct yes")));
    }
    let settings = settings(&args);
    let change =
        NamespaceChange { inherits: args.inherits, description: args.description, settings, inherit };
    let done = context.write(routes::NAMESPACE_SET, &[&context.org, namespace], &change).await;
    let done = done.map_err(|failure| {
        // After a reset, a child of this namespace would still inherit from it.
        let below = format!("{namespace}/");
        let parent = change.inherits.as_ref().filter(|parent| !parent.as_str().starts_with(&below));
        match parent.filter(|_| failure.problem.code == Code::InheritanceCycle) {
            Some(parent) => {
                failure.with_hint(format!("holdfast config namespaces set {parent} --reset inherits"))
            }
            None => failure,
        }
    })?;
    write_progress::print_receipt(context, done).await
}
