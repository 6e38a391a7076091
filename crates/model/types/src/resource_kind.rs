//! The types of resources, as events and search results name them.

use crate::named_enum;

named_enum! {
    /// The type of a resource. Only searches and the activity feed use the last four.
    #[derive(Default)]
    #[derive(schemars::JsonSchema)]
    pub enum ResourceKind {
        #[default]
        Cluster = "cluster",
        Org = "org",
        App = "app",
        Environment = "environment",
        Release = "release",
        Deploy = "deploy",
        Instance = "instance",
        Route = "route",
        Node = "node",
        Member = "member",
        Token = "token",
        Person = "person",
        Namespace = "namespace",
        Change = "change",
        Volume = "volume",
        Webhook = "webhook",
        Secrets = "secrets",
        Request = "request",
        Run = "run",
        Channel = "channel",
        Key = "key",
        Event = "event",
    }
}
