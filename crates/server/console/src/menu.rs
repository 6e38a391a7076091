//! The menu: its entries, and the pages that are the tabs of each.

use holdfast_api::{operation::Declared, routes};

/// A page in the menu.
pub(crate) struct MenuPage {
    pub(crate) path: &'static str,
    pub(crate) title: &'static str,
    /// The operation that the page reads. Users without access to it do not see the page.
    pub(crate) reads: Declared,
}

const fn page(path: &'static str, title: &'static str, reads: Declared) -> MenuPage {
    MenuPage { path, title, reads }
}

/// The entries of the menu, each with its pages, which are tabs. An entry leads to the first that the user can see.
pub(crate) static MENU: [(&str, &[MenuPage]); 6] = [
    ("Overview", &[page("/", "Overview", routes::APPS.declared())]),
    (
        "Resources",
        &[
            page("/routes", "Routes", routes::ROUTES.declared()),
            page("/certificates", "Certificates", routes::CERTIFICATES.declared()),
            page("/volumes", "Volumes", routes::VOLUMES.declared()),
            page("/apps", "Apps", routes::APPS.declared()),
        ],
    ),
    (
        "Configuration",
        &[
            page("/config", "Namespaces", routes::NAMESPACES.declared()),
            page("/changes", "Changes", routes::CHANGES.declared()),
        ],
    ),
    (
        "Hosts",
        &[
            page("/nodes", "Hosts", routes::NODES.declared()),
            page("/cluster", "Servers", routes::CLUSTER.declared()),
            page("/views", "Views", routes::VIEWS.declared()),
        ],
    ),
    (
        "Activity",
        &[
            page("/activity", "Activity", routes::EVENTS.declared()),
            page("/incidents", "Incidents", routes::INCIDENTS.declared()),
            page("/events", "Events", routes::EVENTS.declared()),
            page("/audit", "Audit log", routes::AUDIT.declared()),
            page("/requests", "Requests", routes::REQUEST.declared()),
        ],
    ),
    (
        "Settings",
        &[
            page("/members", "Users", routes::OWN_TOKENS.declared()),
            page("/tokens", "Tokens", routes::TOKENS.declared()),
            page("/channels", "Notifications", routes::CHANNELS.declared()),
        ],
    ),
];

/// The title of a page in the menu.
pub(crate) fn menu_title(path: &str) -> Option<&'static str> {
    MENU.iter().flat_map(|(_, pages)| *pages).find(|page| page.path == path).map(|page| page.title)
}
