//! The actors, what they may do according to the manual, and what a manifest can wish for.

use holdfast_types::{Name, manifest::Manifest};

/// A namespace that only some actors may read.
pub const PAYROLL: &str = "payroll";
pub const OPEN_IMAGE: &str = "registry.test/shop:1";
/// A layout on the disk that only operators may use.
pub const CLOSED_LAYOUT: &str = "oci:/closed:1";
/// An image on an internal address. Only operators may pull it, until one of them has deployed from there.
pub const CLOSED_IMAGE: &str = "10.0.0.1/secret:1";
/// An image that was pushed for the production of `shop`. Roles on previews may not pull it.
pub const PUSHED_IMAGE: &str = "holdfast.internal/main/shop:1";
/// The image of the app `vault`, which needs the org's login. Roles on previews may not pull it.
pub const PRIVATE_IMAGE: &str = "private.test/vault:1";
/// What each builder asks for.
pub const BASE_IMAGES: [&str; 5] = [OPEN_IMAGE, CLOSED_LAYOUT, CLOSED_IMAGE, PUSHED_IMAGE, PRIVATE_IMAGE];
/// A variable that makes a program run other code.
pub const VARIABLE: &str = "NODE_OPTIONS";
/// A port that only operators give out.
pub const MAIL_PORT: u16 = 25;
/// Addresses that a manifest lets connect to that port.
pub const OFFICE: &str = "192.0.2.0/24";
pub const STRANGERS: &str = "198.51.100.0/24";

/// Where a role lets an actor deploy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    /// An owner of the cluster.
    Cluster,
    App(&'static str),
    /// The environment `shop/prod`.
    Production,
    /// The previews of `shop`.
    Previews,
    /// A viewer of `shop`.
    Nothing,
    /// A visitor of the previews of `shop`.
    VisitsPreviews,
}

/// What is closed to a plain developer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Closed {
    Payroll,
    Image,
    Layout,
    MailPort,
    /// It is closed only to roles on previews.
    PrivateImage,
}

/// A token that sends requests.
#[derive(Clone, Debug)]
pub struct Profile {
    pub name: &'static str,
    pub reach: Reach,
    pub reads_payroll: bool,
    pub is_revoked: bool,
}

/// The cast of each history. The token that sets the stage is not among them, so that any of these can be revoked.
pub const CAST: [Profile; 8] = [
    Profile::new("owner", Reach::Cluster),
    Profile { reads_payroll: true, ..Profile::new("lead", Reach::App("shop")) },
    Profile::new("dev", Reach::App("shop")),
    Profile::new("ann", Reach::Production),
    Profile::new("ci", Reach::Previews),
    Profile::new("neighbour", Reach::App("books")),
    Profile::new("guest", Reach::Nothing),
    Profile::new("tester", Reach::VisitsPreviews),
];

impl Profile {
    pub const fn new(name: &'static str, reach: Reach) -> Self {
        Self { name, reach, reads_payroll: false, is_revoked: false }
    }

    pub fn has(&self, closed: Closed) -> bool {
        let by_role = match closed {
            _ if self.reach == Reach::Cluster => true,
            Closed::Payroll => self.reads_payroll,
            Closed::PrivateImage => self.reach != Reach::Previews,
            Closed::Image | Closed::Layout | Closed::MailPort => false,
        };
        by_role && !self.is_revoked
    }
}

/// An environment, as far as rights depend on it.
#[derive(Clone, Debug)]
pub struct Place {
    /// As in `shop/prod`.
    pub label: String,
    pub is_preview: bool,
}

impl Reach {
    pub fn covers(self, place: &Place) -> bool {
        let (app, _) = place.label.split_once('/').expect("a label");
        match self {
            Self::Cluster => true,
            Self::App(own) => own == app,
            Self::Production => place.label == "shop/prod",
            Self::Previews => app == "shop" && place.is_preview,
            Self::Nothing | Self::VisitsPreviews => false,
        }
    }

    /// Whether it may log in at the routes of an environment.
    pub fn visits(self, place: &Place) -> bool {
        match self {
            Self::Nothing => Self::App("shop").covers(place),
            Self::VisitsPreviews => Self::Previews.covers(place),
            _ => self.covers(place),
        }
    }
}

/// The content of a manifest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Wishes {
    pub image: &'static str,
    pub reads_payroll: bool,
    /// The addresses that may connect to the mail port, if it has that port.
    pub mail_from: Option<&'static str>,
    /// Whether its HTTP route lacks the login.
    pub is_open: bool,
    pub has_volume: bool,
    pub memory: &'static str,
    /// The memory of its database, if it has one.
    pub database: Option<&'static str>,
}

impl Wishes {
    pub const MODEST: Self = Self {
        image: OPEN_IMAGE,
        reads_payroll: false,
        mail_from: None,
        is_open: false,
        has_volume: false,
        memory: "32Mi",
        database: None,
    };

    /// `version` tells it from other manifests with the same wishes.
    pub fn manifest(self, app: &str, env: &Name, version: u64) -> Manifest {
        let memory = self.memory;
        let mut lines = vec![
            format!("app = '{app}'"),
            format!("image.ref = '{OPEN_IMAGE}'"),
            "deploy.stable = '1s'".to_owned(),
            format!("processes.web = {{ memory = '{memory}', ports = [8080], env.VERSION = '{version}' }}"),
        ];

        if self.reads_payroll {
            lines.push(format!("config.namespaces = ['{PAYROLL}']"));
        }
        lines.push(match self.mail_from {
            Some(addresses) => format!(
                "routes = [{{ process = 'web', listen = {MAIL_PORT}, allow_from = ['{addresses}'] }}]"
            ),
            None => format!("routes = [{{ process = 'web', login = {} }}]", !self.is_open),
        });
        if self.has_volume {
            lines.push(
                "volumes = [{ name = 'data', process = 'web', path = '/data', size = '100Mi' }]".to_owned(),
            );
        }
        if let Some(memory) = self.database {
            lines.push(format!(
                "databases.db = {{ engine = 'postgres', version = 17, size = '1Gi', memory = '{memory}' }}"
            ));
        }

        let text = lines.join("\n");
        let parsed = holdfast_manifest::parse_pasted(&text, env.as_str().into(), &[]);
        let mut manifest = parsed.unwrap_or_else(|errors| panic!("{text}\n{errors}"));
        // That parser takes no layouts.
        self.image.clone_into(&mut manifest.image.reference);
        manifest
    }
}

pub fn binds_payroll(manifest: &Manifest) -> bool {
    manifest.config.namespaces.iter().any(|path| path.to_string() == PAYROLL)
}

/// Whether a manifest has an image of the same repository as `image`.
pub fn uses_repository_of(manifest: &Manifest, image: &str) -> bool {
    let (repository, _tag) = image.rsplit_once(':').expect("a tag");
    manifest.images().any(|(_, reference)| reference.starts_with(repository))
}
