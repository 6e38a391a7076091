//! Why a dump is not imported.

/// Something about a dump keeps it from being imported exactly. The texts in it come from the dump.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("the dump is empty")]
    Empty,
    #[error("the dump creates no tables or other objects, so it would only empty the database")]
    NoContent,
    #[error("the dump is {0}")]
    UnsupportedFormat(&'static str),
    #[error("the dump is damaged or is not from pg_dump: line {line} has a zero byte")]
    ZeroByte { line: u64 },
    #[error("the dump is incomplete: it ends in the rows of a COPY")]
    OpenCopy,
    #[error("the dump is incomplete: its last statement has no end")]
    OpenStatement,
    #[error("the dump is incomplete: it ends in a transaction that it does not commit")]
    OpenTransaction,
    #[error("the dump is incomplete: it lacks the comment with which pg_dump ends a dump")]
    MissingTrailer,
    #[error("the dump names too many databases, roles or extensions (maximum {0} names)")]
    TooManyNames(usize),
    #[error("the dump has no database {0}")]
    NoSuchDatabase(String),
    #[error("line {line} of the dump's SQL failed: {message}")]
    Statement { line: u64, message: String },
    #[error(
        "line {line} of the dump's SQL failed in the database {database}, which comes before the chosen one: {message}"
    )]
    EarlierDatabase { database: String, line: u64, message: String },
    #[error("the dump could not be loaded: {0}")]
    Load(String),
    #[error("the dump needs the extension {0}, which the image of the database lacks")]
    MissingExtension(String),
    #[error("the dump needs the extension {0}, which the database does not declare")]
    UndeclaredExtension(String),
    #[error("the dump has rows in {table} of the extension {extension}, which only a superuser may write")]
    ExtensionRows { extension: String, table: String },
    #[error(
        "the dump has an extension in the schema {0:?}, or a policy for a role of that name, which is not allowed"
    )]
    UnusualName(String),
    #[error("the policies of the dump name too many roles (maximum {0})")]
    TooManyRoles(usize),
    #[error("the table {table} has {loaded} rows in the dump, but {restored} rows have arrived")]
    RowsDiffer { table: String, loaded: u64, restored: u64 },
    #[error("the server that loaded the dump gave an answer that cannot be read")]
    UnreadableAnswer,
}

impl Refusal {
    /// Returns advice on how the user can make the import succeed.
    pub fn hint(&self) -> String {
        match self {
            Self::UnsupportedFormat(_) => "unpack it, or convert it to UTF-8, and import the result".to_owned(),
            Self::Empty
            | Self::ZeroByte { .. }
            | Self::OpenCopy
            | Self::OpenTransaction
            | Self::MissingTrailer => {
                "make the dump again, and check that pg_dump and the download succeed".to_owned()
            }
            Self::OpenStatement => {
                "make the dump again; if you wrote it by hand, end it with a semicolon".to_owned()
            }
            Self::NoContent => {
                "import the dump of the database itself; pg_dumpall --globals-only writes only roles".to_owned()
            }

            Self::TooManyNames(_) | Self::NoSuchDatabase(_) | Self::EarlierDatabase { .. } => {
                "dump one database, with pg_dump".to_owned()
            }
            Self::Statement { .. } | Self::Load(_) | Self::RowsDiffer { .. } | Self::UnreadableAnswer => {
                "correct that in the original database, or leave it out with the options of pg_dump, and dump again. An \
                 import replaces the whole database, so pipe a dump that has only data into `holdfast db shell` instead"
                    .to_owned()
            }

            Self::MissingExtension(name) => format!(
                "in holdfast.toml, give the database an image that has it and extensions = [\"{name}\"], and deploy"
            ),
            Self::UndeclaredExtension(name) => {
                format!("in holdfast.toml, add \"{name}\" to the extensions of the database, and deploy")
            }
            Self::ExtensionRows { table, .. } => {
                format!("dump again with --exclude-table-data={table}, and add those rows as the superuser")
            }
            Self::UnusualName(_) => "rename it to letters, digits and underscores, and dump again".to_owned(),
            Self::TooManyRoles(_) => {
                "dump again with --no-policies, and create the policies afterwards".to_owned()
            }
        }
    }
}
