//! Decides what of a loaded dump goes into the serving database, and what the superuser creates there beforehand.
//!
//! The [`Inventory`] is whatever the dump wants it to be. Each name in it that reaches the superuser is checked here.

use crate::{
    outline::Source,
    platforms,
    quoting::{identifier, is_plain_name},
    refusal::Refusal,
    report::{LeftOut, Table},
};
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};

/// The roles that one import creates for its policies.
const NEW_ROLES_MAX: usize = 100;
/// The roles that Holdfast creates when it needs them. One that existed before would lack their rights.
const RESERVED_ROLES: [&str; 3] = ["app_a", "app_b", "app_shell"];

/// What the throw-away server says that it holds.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Inventory {
    schemas: BTreeSet<String>,
    tables: Vec<Table>,
    /// Each comes after those that it requires.
    extensions: Vec<LoadedExtension>,
    policy_roles: Vec<PolicyRole>,
    /// Each has the form `name=value`.
    settings: Vec<String>,
    roles_with_settings: Vec<String>,
}

#[derive(Debug, Deserialize)]
struct LoadedExtension {
    name: String,
    schema: String,
    schema_oid: u32,
    /// Its tables and sequences whose content a dump has, with the rows that the extension did not put there itself.
    tables: Vec<Table>,
}

#[derive(Debug, Deserialize)]
struct PolicyRole {
    /// The schema of the policy's table.
    schema: String,
    role: String,
}

/// What the serving database says of itself: the answer to [`crate::staging::TARGET_QUERY`].
#[derive(Debug, Deserialize)]
pub struct Target {
    roles: BTreeSet<String>,
    /// The extensions of its image.
    extensions: BTreeMap<String, AvailableExtension>,
}

#[derive(Debug, Deserialize)]
struct AvailableExtension {
    /// Whether the owner of a database may create it.
    is_trusted: bool,
    requires: Vec<String>,
}

/// Who creates an extension.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Creator {
    /// The manifest asks for the extension.
    Superuser,
    /// Only the dump asks for it, so it gets no more rights than the app has.
    Importer,
}

/// An extension that is created before anything of the dump.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Extension {
    pub(crate) name: String,
    pub(crate) schema: String,
    pub(crate) creator: Creator,
}

/// What is brought over from the throw-away server.
#[derive(Debug, Default)]
pub struct Plan {
    /// The tables that must arrive, with their rows.
    pub tables: Vec<Table>,
    /// The options of `pg_dump` that leave schemas and rows out.
    pub dump_options: Vec<String>,
    pub(crate) declared_extensions: Vec<String>,
    pub(crate) extensions: Vec<Extension>,
    /// The schemas that are created with those extensions, by their ids in the table of contents.
    pub(crate) created_schemas: BTreeSet<u32>,
    /// The roles of policies that the serving database lacks.
    pub(crate) new_roles: BTreeSet<String>,
    pub(crate) settings: Vec<String>,
    pub(crate) locale: Option<String>,
    pub(crate) left_out: Vec<LeftOut>,
}

impl Target {
    /// The declared extensions, with all that they require.
    fn with_requirements<'a>(&'a self, declared: &'a [String]) -> BTreeSet<&'a str> {
        let mut names = BTreeSet::new();
        let mut pending: Vec<&String> = declared.iter().collect();
        while let Some(name) = pending.pop() {
            if names.insert(name.as_str())
                && let Some(extension) = self.extensions.get(name)
            {
                pending.extend(&extension.requires);
            }
        }
        names
    }
}

impl Plan {
    /// Plans how a database that was loaded from a dump is transferred to `target`. `inventory` lists the objects in
    /// the loaded database.
    ///
    /// # Errors
    /// Fails if the dump is empty, or needs an extension or a role that cannot be created in the target.
    pub fn new(source: Source<'_>, inventory: Inventory, target: &Target) -> Result<Self, Refusal> {
        let mut plan = Self {
            declared_extensions: source.outline.declared_extensions.clone(),
            settings: inventory.settings,
            locale: source.database.locale.clone(),
            ..Self::default()
        };

        // Only one database of the dump is imported. The others are reported as left out.
        let importable_databases = source.outline.choices();
        for name in importable_databases {
            if name != source.name {
                plan.left_out.push(LeftOut::Database(name));
            }
        }

        // Schemas that belong to a hosting platform, or to pg_cron, are not part of the app's data.
        let mut left_out_schemas = source.database.left_out_schemas.clone();
        left_out_schemas.extend(platforms::SCHEMAS);
        if plan.declared_extensions.iter().any(|name| name == platforms::CRON) {
            left_out_schemas.insert(platforms::CRON_SCHEMA);
        }
        for schema in &left_out_schemas {
            if inventory.schemas.contains(*schema) {
                plan.dump_options.push(format!("--exclude-schema={}", identifier(schema)));
                plan.left_out.push(LeftOut::Schema((*schema).to_owned()));
            }
        }

        for table in inventory.tables {
            if !left_out_schemas.contains(table.schema.as_str()) {
                plan.tables.push(table);
            } else if table.rows > 0 {
                plan.left_out.push(LeftOut::Rows(table));
            }
        }

        plan.add_extensions(source, inventory.extensions, target)?;

        if !source.database.has_content && plan.tables.is_empty() {
            return Err(Refusal::NoContent);
        }

        // A row security policy can be restored only if the role that it names exists in the target.
        for policy in inventory.policy_roles {
            let is_imported = !left_out_schemas.contains(policy.schema.as_str());
            let is_role_missing = !target.roles.contains(&policy.role);
            if is_imported && is_role_missing {
                plan.add_role(policy.role)?;
            }
        }

        plan.left_out.extend(inventory.roles_with_settings.into_iter().map(LeftOut::RoleSettings));
        Ok(plan)
    }

    /// Adds the dump's `extensions` to the plan, so that they are created in `target`. Extensions that belong to a
    /// hosting platform are left out.
    fn add_extensions(
        &mut self,
        source: Source<'_>,
        extensions: Vec<LoadedExtension>,
        target: &Target,
    ) -> Result<(), Refusal> {
        // The superuser creates the extensions that the manifest declares, and those that they require.
        let declared = &source.outline.declared_extensions;
        let declared_with_requirements = target.with_requirements(declared);

        // Report the platform extensions that are left out. `extensions` has only those that could be loaded, so add
        // `source.database.extensions`, the names that were read from the dump's text.
        let mut names: BTreeSet<&String> = source.database.extensions.iter().collect();
        names.extend(extensions.iter().map(|extension| &extension.name));
        for name in names {
            let belongs_to_platform = platforms::schemas_left_out_with(name, declared).is_some();
            // Only pg_cron can be both declared and a platform extension. It is then created anew, and not reported.
            if belongs_to_platform && !declared.contains(name) {
                self.left_out.push(LeftOut::Extension(name.clone()));
            }
        }

        for extension in extensions {
            let LoadedExtension { name, schema, schema_oid, tables } = extension;
            let belongs_to_platform = platforms::schemas_left_out_with(&name, declared).is_some();
            if belongs_to_platform {
                for table in tables {
                    self.exclude_rows(table);
                }
                continue;
            }

            let creator = match target.extensions.get(&name) {
                None => return Err(Refusal::MissingExtension(name)),
                Some(_) if declared_with_requirements.contains(name.as_str()) => Creator::Superuser,
                Some(available) if available.is_trusted => Creator::Importer,
                Some(_) => return Err(Refusal::UndeclaredExtension(name)),
            };
            let is_reserved_schema = schema.starts_with("pg_") && schema != "pg_catalog";
            if !is_plain_name(&schema) || is_reserved_schema {
                return Err(Refusal::UnusualName(schema));
            }

            // Only a few known extensions may have rows restored into their own tables.
            if !platforms::EXTENSIONS_WITH_ROWS.contains(&name.as_str()) {
                for table in tables {
                    if table.rows > 0 {
                        return Err(Refusal::ExtensionRows { extension: name, table: table.full_name() });
                    }
                    self.exclude_rows(table);
                }
            }

            self.created_schemas.insert(schema_oid);
            self.extensions.push(Extension { name, schema, creator });
        }
        Ok(())
    }

    fn exclude_rows(&mut self, table: Table) {
        let pattern = format!("{}.{}", identifier(&table.schema), identifier(&table.name));
        self.dump_options.push(format!("--exclude-table-data={pattern}"));
        if table.rows > 0 {
            self.left_out.push(LeftOut::Rows(table));
        }
    }

    fn add_role(&mut self, role: String) -> Result<(), Refusal> {
        if !is_plain_name(&role) || role.starts_with("pg_") || RESERVED_ROLES.contains(&role.as_str()) {
            return Err(Refusal::UnusualName(role));
        }

        self.new_roles.insert(role);
        if self.new_roles.len() > NEW_ROLES_MAX {
            return Err(Refusal::TooManyRoles(NEW_ROLES_MAX));
        }
        Ok(())
    }

    /// Compares the tables that have arrived in the serving database with those of the dump.
    ///
    /// # Errors
    /// A table lacks rows, or has more.
    pub fn check_rows(&self, restored_tables: &[Table]) -> Result<(), Refusal> {
        let mut restored_rows = BTreeMap::new();
        for table in restored_tables {
            restored_rows.insert([&table.schema, &table.name], table.rows);
        }

        for table in &self.tables {
            let restored = restored_rows.get(&[&table.schema, &table.name]).copied();
            if restored != Some(table.rows) {
                let restored = restored.unwrap_or_default();
                return Err(Refusal::RowsDiffer { table: table.full_name(), loaded: table.rows, restored });
            }
        }
        Ok(())
    }
}
