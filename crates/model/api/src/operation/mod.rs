//! The declaration of an API operation: one method of one path. [`crate::routes`] declares them all.
//!
//! From a declaration come the server's route, its access rule and `docs/reference/access.md`, forwarding in a cluster, and its
//! entry in `docs/openapi.json`.

pub mod declarations;

use crate::{ActDone, ActRequest, Explained, Page, Receipt, routes::fill};
use schemars::{JsonSchema, Schema, SchemaGenerator};
use std::{borrow::Cow, fmt::Display, marker::PhantomData};

/// The parameters of a path, in order.
pub type PathParams<'a> = &'a [&'a (dyn Display + Sync)];

/// An operation with the request body `I` and the answer `O`.
#[derive(Debug)]
pub struct Operation<I = (), O = ()> {
    declared: Declared,
    types: PhantomData<fn(I) -> O>,
}

/// The declaration of an operation, without the Rust types of its request and response.
#[derive(Clone, Copy, Debug)]
pub struct Declared {
    /// `GET`, `POST`, `PUT`, `PATCH` or `DELETE`.
    pub method: &'static str,
    /// The path of the operation, with parameters as in `{org}`.
    pub path: &'static str,
    /// The one-line summary of the operation in the OpenAPI document.
    pub summary: &'static str,
    /// The callers that may use the operation.
    pub access: Access,
    /// Where the caller needs the permission.
    pub reach: Reach,
    /// Whether it runs code or reads data in an environment.
    pub exposure: Exposure,
    /// Whether a session must have logged in again shortly before, because it creates a token, a user or a role.
    pub needs_reauthentication: bool,
    /// Which server of a cluster answers.
    pub served_by: ServedBy,
    /// The names of the operation's query parameters.
    pub query: &'static [&'static str],
    /// The request body of the operation, if it takes one.
    pub body: Option<Body>,
    /// Whether it takes an `Idempotency-Key`, and its outcome is recorded in the log.
    pub has_verdict: bool,
    /// The response of the operation when it succeeds.
    pub answer: ResponseForm,
}

/// The callers that may use an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Access {
    /// Anyone may call the operation, without authentication.
    Open,
    /// Users and programs with a role that has the permission, where [`Declared::reach`] says.
    May(Permission),
    /// Nodes, each for itself.
    Node,
}

/// The scope on which a caller needs the permission of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    /// The environment, app, namespace or org that the path names; the cluster if it names none. This is the default.
    Path,
    /// The cluster, although the path names an org.
    Cluster,
    /// Any part of what the path names. The handler shows and changes only what is within the caller's scopes.
    Filtered,
}

/// How an operation lets its caller get at what the instances of an environment see: their secrets, configuration, images
/// and files. The server checks the caller for all of that, at the point that this names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exposure {
    /// It neither runs code that the caller chooses, nor reads data. The server refuses it if its command would.
    Nothing,
    /// Its command may give the environment code, images or variables. That is checked before the command is decided.
    Command,
    /// It reads or writes the volume that its path names. That is checked before its handler runs.
    Volume,
    /// It opens a session in an instance, or reads its layer. That is checked when the instance is chosen.
    Session,
    /// Its answer has the content of mounted files, which is hidden from callers who fail the check.
    Files,
}

/// The permission that an operation needs. The server maps roles to permissions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Permission {
    /// Read apps and their state, events of the org, requests, views and the cluster.
    Read,
    /// Read the output of instances.
    ReadLogs,
    /// Read nodes, webhooks and events of the server.
    ReadServer,
    /// Read tokens, users and the audit log.
    ReadAccess,
    /// Change apps: apply, deploy, scale, restart, roll back, void a request.
    Deploy,
    /// Operate nodes, snapshots, backups and views.
    Operate,
    /// The permission to run guarded actions.
    Guarded,
    /// Manage tokens and users.
    Govern,
    /// Manage one's own password, tokens and session.
    Own,
    /// Add servers to the cluster, which get the whole log and a vote; set its backup store, which gets its keys.
    Enlarge,
    /// Write configuration values, drafts and comments. The settings of a namespace further restrict who writes,
    /// approves and publishes.
    Configure,
    /// Manage namespaces, their settings and schemas.
    Arrange,
    /// Review changes of configuration. The namespace names its reviewers, whatever their role is.
    Review,
    /// Run commands in instances and connect to their ports. It reveals their secrets, files and data.
    Exec,
    /// Log in at the routes that have `login`.
    Visit,
}

impl Permission {
    /// Every permission that a role can have.
    pub const ALL: [Self; 15] = [
        Self::Read,
        Self::ReadLogs,
        Self::ReadServer,
        Self::ReadAccess,
        Self::Deploy,
        Self::Operate,
        Self::Guarded,
        Self::Govern,
        Self::Own,
        Self::Enlarge,
        Self::Configure,
        Self::Arrange,
        Self::Review,
        Self::Exec,
        Self::Visit,
    ];
}

/// Which server of a cluster answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServedBy {
    /// The one that was contacted: the answer is about this server.
    Local,
    /// Any server whose data is fresh enough.
    Any,
    /// The leader, because only it has the leases of nodes. If it does not answer, as [`Self::Any`].
    LeaderFirst,
    /// Only the leader serves the operation.
    Leader,
}

/// The form of an operation's request body.
#[derive(Clone, Copy, Debug)]
pub enum Body {
    /// JSON of this type.
    Json(Shape),
    /// The body is arbitrary bytes.
    Bytes,
}

/// The form of an operation's response when it succeeds.
#[derive(Clone, Copy, Debug)]
pub enum ResponseForm {
    /// JSON of this type.
    Json(Shape),
    /// JSON of one of these types: the second for a dry run.
    Either(Shape, Shape),
    /// One page of JSON rows of this type.
    Page(Shape),
    /// JSON of the first type, or server-sent events of the others.
    Stream(Shape, Shape, Option<Shape>),
    /// Text of this media type.
    Text(&'static str),
    /// Text or, if it is followed, server-sent events with base64 data.
    Log,
    /// A WebSocket with the frames of [`crate::exec`].
    Session,
    /// What the OCI distribution specification says.
    Distribution,
    /// The response has no body.
    Nothing,
}

/// A type in the OpenAPI document.
#[derive(Clone, Copy, Debug)]
pub struct Shape {
    name: fn() -> Cow<'static, str>,
    schema: fn(&mut SchemaGenerator) -> Schema,
}

impl Shape {
    /// The shape of the type `T`.
    pub const fn of<T: JsonSchema>() -> Self {
        Self { name: T::schema_name, schema: SchemaGenerator::subschema_for::<T> }
    }

    /// The name under which the document defines the type.
    pub fn name(&self) -> Cow<'static, str> {
        (self.name)()
    }

    /// A reference to the type's schema. The generator collects the schemas of the type and of its fields.
    pub fn schema(&self, generator: &mut SchemaGenerator) -> serde_json::Value {
        (self.schema)(generator).to_value()
    }
}

/// Shapes of the data plane, which the crate `types` defines.
pub mod data_plane {
    use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
    use std::borrow::Cow;

    macro_rules! shapes {
        ($(#[doc = $what:literal] $name:ident)*) => {
            $(
                #[doc = $what]
                #[derive(Debug)]
                pub enum $name {}

                impl JsonSchema for $name {
                    fn schema_name() -> Cow<'static, str> {
                        stringify!($name).into()
                    }

                    fn json_schema(_: &mut SchemaGenerator) -> Schema {
                        json_schema!({ "description": $what.trim(), "type": "object" })
                    }
                }
            )*
        };
    }

    shapes! {
        /// A node's lease renewal.
        Lease
        /// The desired state of one agent.
        NodePlan
        /// The routing table of an edge.
        EdgePlan
        /// The peers of a node in the overlay network.
        OverlayPlan
    }
}

/// A read of one object.
pub type One<T> = Operation<(), T>;
/// A read of a list in pages.
pub type List<T> = Operation<(), Page<T>>;
/// A read of a page or a stream.
pub type Stream<T> = Operation<(), T>;
/// A read of text.
pub type Text = Operation<(), String>;
/// A write: one command in the log per request id.
pub type Write<T> = Operation<T, Receipt>;
/// A write without a body.
pub type Order = Operation<(), Receipt>;
/// A guarded action, which is explained and confirmed before it runs.
pub type Act<T = ActRequest> = Operation<T, ActDone>;

pub(crate) const fn get<T: JsonSchema>(path: &'static str, access: Access) -> One<T> {
    Operation::new("GET", path, access, ResponseForm::Json(Shape::of::<T>()))
}

/// A read of one object, which can wait for an event.
pub(crate) const fn one<T: JsonSchema>(path: &'static str) -> One<T> {
    get(path, Access::May(Permission::Read)).query(&["at_least"])
}

/// A read of a list, which can wait for an event.
pub(crate) const fn list<T: JsonSchema>(path: &'static str, may: Permission) -> List<T> {
    Operation::new("GET", path, Access::May(may), ResponseForm::Page(Shape::of::<T>()))
        .query(&["cursor", "limit", "at_least"])
}

/// A page of type `T`, or a stream of messages of type `M`.
pub(crate) const fn stream<T: JsonSchema, M: JsonSchema>(path: &'static str, access: Access) -> Stream<T> {
    let answer = ResponseForm::Stream(Shape::of::<T>(), Shape::of::<M>(), None);
    Operation::new("GET", path, access, answer).by_local()
}

pub(crate) const fn text(path: &'static str, access: Access, media: &'static str) -> Text {
    Operation::new("GET", path, access, ResponseForm::Text(media))
}

pub(crate) const fn log(path: &'static str, may: Permission) -> Text {
    Operation::new("GET", path, Access::May(may), ResponseForm::Log).by_local()
}

/// An operation of the registry. Images belong to the whole app, so a role on any part of it counts.
pub(crate) const fn registry(method: &'static str, path: &'static str) -> Operation {
    Operation::new(method, path, Access::May(Permission::Deploy), ResponseForm::Distribution)
        .by_local()
        .filtered()
}

pub(crate) const fn session(path: &'static str, access: Access) -> Operation {
    Operation::new("GET", path, access, ResponseForm::Session).by_local()
}

pub(crate) const fn write<T: JsonSchema>(path: &'static str, may: Permission) -> Write<T> {
    Operation::new("POST", path, Access::May(may), ResponseForm::Json(Shape::of::<Receipt>()))
        .body::<T>()
        .with_verdict()
}

pub(crate) const fn order(path: &'static str, may: Permission) -> Order {
    Operation::new("POST", path, Access::May(may), ResponseForm::Json(Shape::of::<Receipt>())).with_verdict()
}

pub(crate) const fn guarded<T: JsonSchema>(path: &'static str) -> Act<T> {
    let answer = ResponseForm::Either(Shape::of::<ActDone>(), Shape::of::<Explained>());
    Operation::new("POST", path, Access::May(Permission::Guarded), answer)
        .body::<T>()
        .query(&["explain"])
        .with_verdict()
}

/// A POST whose outcome is not recorded in the log.
pub(crate) const fn post<I: JsonSchema, O: JsonSchema>(
    path: &'static str,
    access: Access,
) -> Operation<I, O> {
    Operation::new("POST", path, access, ResponseForm::Json(Shape::of::<O>())).body::<I>()
}

/// The same without a body.
pub(crate) const fn start<O: JsonSchema>(path: &'static str, access: Access) -> Operation<(), O> {
    Operation::new("POST", path, access, ResponseForm::Json(Shape::of::<O>()))
}

/// A POST without an answer body.
pub(crate) const fn nothing<I>(path: &'static str, access: Access) -> Operation<I> {
    Operation::new("POST", path, access, ResponseForm::Nothing)
}

impl<I, O> Operation<I, O> {
    const fn new(method: &'static str, path: &'static str, access: Access, answer: ResponseForm) -> Self {
        let is_read = matches!(method.as_bytes(), b"GET");
        // Open operations and those of nodes are about the contacted server.
        let served_by = match access {
            _ if !is_read => ServedBy::Leader,
            Access::May(_) => ServedBy::Any,
            Access::Open | Access::Node => ServedBy::Local,
        };

        let declared = Declared {
            method,
            path,
            summary: "",
            access,
            reach: Reach::Path,
            exposure: Exposure::Nothing,
            needs_reauthentication: false,
            served_by,
            query: &[],
            body: None,
            has_verdict: false,
            answer,
        };
        Self { declared, types: PhantomData }
    }

    /// The declaration of the operation, without its types.
    pub const fn declared(&self) -> Declared {
        self.declared
    }

    /// The path of the operation, with parameters as in `{org}`.
    pub const fn path(&self) -> &'static str {
        self.declared.path
    }

    /// The operation's path with these parameters.
    ///
    /// # Panics
    /// As [`fill`].
    pub fn filled(&self, values: &[impl Display]) -> String {
        fill(self.declared.path, values)
    }

    /// Sets the summary from its documentation, which begins with a space.
    pub(crate) const fn called(mut self, summary: &'static str) -> Self {
        self.declared.summary = summary.split_at(1).1;
        self
    }

    pub(crate) const fn exposing(mut self, exposure: Exposure) -> Self {
        self.declared.exposure = exposure;
        self
    }

    pub(crate) const fn method(mut self, method: &'static str) -> Self {
        self.declared.method = method;
        self
    }

    pub(crate) const fn to(mut self, access: Access) -> Self {
        self.declared.access = access;
        self
    }

    pub(crate) const fn on_cluster(mut self) -> Self {
        self.declared.reach = Reach::Cluster;
        self
    }

    pub(crate) const fn filtered(mut self) -> Self {
        self.declared.reach = Reach::Filtered;
        self
    }

    pub(crate) const fn reauthenticated(mut self) -> Self {
        self.declared.needs_reauthentication = true;
        self
    }

    pub(crate) const fn query(mut self, names: &'static [&'static str]) -> Self {
        self.declared.query = names;
        self
    }

    pub(crate) const fn body<T: JsonSchema>(mut self) -> Self {
        self.declared.body = Some(Body::Json(Shape::of::<T>()));
        self
    }

    pub(crate) const fn bytes(mut self) -> Self {
        self.declared.body = Some(Body::Bytes);
        self
    }

    pub(crate) const fn with_verdict(mut self) -> Self {
        self.declared.has_verdict = true;
        self
    }

    pub(crate) const fn without_verdict(mut self) -> Self {
        self.declared.has_verdict = false;
        self
    }

    /// Adds the answer of a dry run, or another type of stream messages.
    pub(crate) const fn or<T: JsonSchema>(mut self) -> Self {
        let other = Shape::of::<T>();
        self.declared.answer = match self.declared.answer {
            ResponseForm::Json(done) => ResponseForm::Either(done, other),
            ResponseForm::Stream(page, message, _) => ResponseForm::Stream(page, message, Some(other)),
            same => same,
        };
        self
    }

    pub(crate) const fn by_local(mut self) -> Self {
        self.declared.served_by = ServedBy::Local;
        self
    }

    pub(crate) const fn by_leader_first(mut self) -> Self {
        self.declared.served_by = ServedBy::LeaderFirst;
        self
    }

    pub(crate) const fn by_leader(mut self) -> Self {
        self.declared.served_by = ServedBy::Leader;
        self
    }
}

/// Declares operations. The documentation of each is its summary. Each has to name its [`Exposure`].
macro_rules! operations {
    ($(#[doc = $summary:literal] $name:ident: $type:ty = $declared:expr => $exposure:ident;)*) => {
        $(
            #[doc = $summary]
            pub const $name: $type = $declared.called($summary).exposing($crate::operation::Exposure::$exposure);
        )*

        /// Every operation there is. What is not here is not served.
        pub static ALL: &[$crate::operation::Declared] = &[$($name.declared()),*];
    };
}
pub(crate) use operations;
