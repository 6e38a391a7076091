//! What hosting platforms put into their customers' databases for their own use. An import leaves it out, and says so.

/// The extension whose jobs name the roles that they run as. A dump must not choose those, so its tables are never imported.
pub(crate) const CRON: &str = "pg_cron";
pub(crate) const CRON_SCHEMA: &str = "cron";

/// The schemas that are left out of every dump.
pub(crate) const SCHEMAS: [&str; 1] = ["_heroku"];

/// The extensions whose tables the app's role may fill: coordinate systems, topologies and rules for addresses.
pub(crate) const EXTENSIONS_WITH_ROWS: [&str; 4] =
    ["postgis", "postgis_topology", "postgis_tiger_geocoder", "address_standardizer_data_us"];

/// The schema that an extension creates besides its own, unless it exists. Dumps create it too.
pub(crate) fn second_schema(extension: &str) -> Option<&'static str> {
    match extension {
        "postgis_tiger_geocoder" => Some("tiger_data"),
        _ => None,
    }
}

/// The schemas that are left out with an extension; `None` if that extension is part of the app's data.
///
/// `declared` are the extensions in the manifest. Supabase's other services are recognised by its extensions.
pub(crate) fn schemas_left_out_with(extension: &str, declared: &[String]) -> Option<&'static [&'static str]> {
    match extension {
        CRON => Some(&[CRON_SCHEMA]),
        _ if declared.iter().any(|name| name == extension) => None,
        "pg_stat_statements" | "pgjwt" => Some(&[]),
        "pg_net" => Some(&["net"]),
        "pgsodium" => Some(&["pgsodium", "pgsodium_masks"]),
        "pg_graphql" => Some(&["graphql", "graphql_public", "realtime", "pgbouncer"]),
        "supabase_vault" => Some(&["vault", "realtime", "pgbouncer"]),
        _ => None,
    }
}
