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
    let inherits = match &row.inherits {
        Some(parent) => parent.to_string(),
        None => "nothing".to_owned(),
    };
    let schema = match &row.schema_of {
        Some(owner) => format!("that of {owner}"),
        None => "none".to_owned(),
    };
    output::line(&format!("inherits from {inherits}; schema: {schema}; release {}", row.release));

    let own_settings = setting_texts(row, &row.settings);
    let effective_settings = setting_texts(row, &row.effective);
    let mut rows = Vec::new();
    for ((name, own), (_, effective)) in own_settings.into_iter().zip(effective_settings) {
        let source = if own.is_some() { "its own" } else { "" };
        rows.push(vec![name.to_owned(), output::or_dash(effective), source.to_owned()]);
    }
    output::table(&["SETTING", "VALUE", ""], &rows, "");
}

/// The name of each setting, and its value if it is set.
fn setting_texts(row: &NamespaceRow, settings: &NamespaceSettings) -> [(&'static str, Option<String>); 7] {
    [
        ("direct", settings.direct.map(yes_or_no)),
        ("approvals", settings.approvals.map(|count| count.to_string())),
        ("four-eyes", settings.four_eyes.map(yes_or_no)),
        ("reviewers", settings.reviewers.as_ref().map(names)),
        ("writers", settings.writers.as_ref().map(names)),
        ("entries", settings.entries.map(|max| format!("{max} ({} used)", row.values))),
        ("bytes", settings.bytes.map(|max| format!("{max} ({} B used)", row.bytes))),
    ]
}

fn yes_or_no(value: bool) -> String {
    String::from(if value { "yes" } else { "no" })
}

fn names(reviewers: &ReviewersBody) -> String {
    let roles = reviewers.roles.iter().map(ToString::to_string);
    roles.chain(reviewers.people.iter().map(ToString::to_string)).collect::<Vec<_>>().join(", ")
}

fn settings(args: &SettingsArgs) -> NamespaceSettings {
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

fn reviewers(roles: &[TokenRole], people: &[Name]) -> Option<ReviewersBody> {
    if roles.is_empty() && people.is_empty() {
        return None;
    }
    Some(ReviewersBody { roles: roles.to_vec(), people: people.to_vec() })
}

async fn create(context: &Context, path: NamespacePath, args: SettingsArgs) -> Result<(), Failure> {
    let settings = settings(&args);
    let description = args.description.unwrap_or_default();
    let request = NamespaceRequest { path, inherits: args.inherits, description, settings };

    let result = context.write(routes::NAMESPACE_CREATE, &[&context.org], &request).await;
    let done = result.map_err(|failure| {
        let parent = request.inherits.clone().or_else(|| request.path.front());
        match parent {
            Some(parent) if failure.problem.code == Code::NotFound => {
                failure.or_hint(format!("holdfast config namespaces create {parent}"))
            }
            _ => failure,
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
    let result = context.write(routes::NAMESPACE_SET, &[&context.org, namespace], &change).await;
    let done = result.map_err(|failure| {
        // After a reset, a child of this namespace would still inherit from it.
        if failure.problem.code == Code::InheritanceCycle
            && let Some(parent) = &change.inherits
            && !parent.as_str().starts_with(&format!("{namespace}/"))
        {
            return failure.with_hint(format!("holdfast config namespaces set {parent} --reset inherits"));
        }
        failure
    })?;
    write_progress::print_receipt(context, done).await
}
