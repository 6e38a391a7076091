//! Tells from its tokens what a statement of a dump is about.

use crate::lexer::Token;

/// The objects that belong to a server, and not to one of its databases. Databases themselves are a kind of their own.
const SERVER_OBJECTS: [&str; 4] = ["role", "user", "group", "tablespace"];
/// After one of these words, a name is something that the statement uses, and no longer its subject.
const END_OF_SUBJECT: [&str; 6] = ["add", "as", "execute", "from", "select", "set"];

/// What an import needs to know about a statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind<'a> {
    /// It sets an owner, grants or revokes, or is about a role or a tablespace.
    Privileges,
    /// It creates, drops or changes this database, apart from its settings.
    Database(&'a str),
    /// It is an `ALTER DATABASE … SET` of this database.
    DatabaseSetting(&'a str),
    /// It drops one object, as the statements of `--clean` do.
    Drop,
    /// It creates a schema, and nothing in it.
    CreateSchema,
    CreateExtension {
        name: &'a str,
        schema: Option<&'a str>,
    },
    /// It is a comment on an extension or a database.
    ServerComment,
    /// It is about replication or a security label.
    Unsupported,
    /// It creates something, or adds rows.
    Content,
    Other,
}

/// The tokens of one statement.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Statement<'a>(pub(crate) &'a [Token]);

/// The table that a `COPY` fills.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CopyTarget {
    pub(crate) schema: String,
    pub(crate) table: String,
    pub(crate) columns: Vec<String>,
}

impl<'a> Statement<'a> {
    /// Classifies the statement by its first words.
    pub(crate) fn kind(self) -> Kind<'a> {
        // `CREATE USER MAPPING` begins like `CREATE USER`, but is not about a role.
        let is_user_mapping = self.word(2) == "mapping";

        match (self.word(0), self.word(1)) {
            ("grant" | "revoke", _) | ("alter", "default") | ("set", "default_tablespace") => {
                Kind::Privileges
            }
            ("create" | "alter" | "drop", object) if SERVER_OBJECTS.contains(&object) && !is_user_mapping => {
                Kind::Privileges
            }
            ("comment", "on") if SERVER_OBJECTS.contains(&self.word(2)) => Kind::Privileges,
            ("comment", "on") if matches!(self.word(2), "extension" | "database") => Kind::ServerComment,
            ("alter", _) if self.sets_owner() => Kind::Privileges,

            ("alter", "database") if self.word(3) == "set" => Kind::DatabaseSetting(self.object_name()),
            ("create" | "alter" | "drop", "database") => Kind::Database(self.object_name()),
            ("create" | "alter", "publication" | "subscription") | ("security", "label") => Kind::Unsupported,

            // `pg_dump --clean` drops one object in each statement. It removes large objects with `lo_unlink`.
            ("drop", _) if !self.has_several_targets() => Kind::Drop,
            ("alter", _) if self.has_outer_word("drop") && !self.has_several_targets() => Kind::Drop,
            ("select", _) if self.0.iter().any(|token| token.is_word("lo_unlink")) => Kind::Drop,

            // A `CREATE SCHEMA` that contains further `CREATE`s counts as content below.
            ("create", "schema") if !self.0[2..].iter().any(|token| token.is_word("create")) => {
                Kind::CreateSchema
            }
            ("create", "extension") => {
                Kind::CreateExtension { name: self.object_name(), schema: self.name_after("schema") }
            }
            ("create" | "copy" | "insert" | "do", _) => Kind::Content,
            ("select", _) if self.has_outer_word("into") => Kind::Content,
            _ => Kind::Other,
        }
    }

    /// The roles that must exist for the statement to succeed.
    pub(crate) fn roles(self) -> Vec<&'a str> {
        match (self.word(0), self.word(1)) {
            ("grant", _) | ("alter", "default") | ("create" | "alter", "policy") => self.names_after("to"),
            ("revoke", _) => self.names_after("from"),
            ("alter", "role" | "user") if self.word(2) != "mapping" => vec![self.object_name()],
            ("alter", _) if self.sets_owner() => self.names_after("to"),
            ("set", "role") => self.names_after("role"),
            ("set", "session") | ("create", "schema") => self.names_after("authorization"),
            _ => Vec::new(),
        }
    }

    /// The schema of the object that the statement creates, changes or fills, if it names that schema.
    pub(crate) fn subject_schema(self) -> Option<&'a str> {
        if let [_, _, _, function, Token::Symbol(b'('), Token::Text(sequence), ..] = self.0
            && function.is_word("setval")
        {
            return sequence.split_once('.').map(|(schema, _)| schema.trim_matches('"'));
        }

        for pair in self.0.windows(2) {
            if pair[0] == Token::Symbol(b'(') || END_OF_SUBJECT.iter().any(|word| pair[0].is_word(word)) {
                return None;
            }
            if pair[1] == Token::Symbol(b'.') {
                return pair[0].name();
            }
        }
        None
    }

    /// The table of a statement of the form `COPY schema.table (columns) FROM …`.
    pub(crate) fn copy_target(self) -> Option<CopyTarget> {
        let [copy, schema, Token::Symbol(b'.'), table, Token::Symbol(b'('), rest @ ..] = self.0 else {
            return None;
        };
        if !copy.is_word("copy") {
            return None;
        }

        let list = rest.iter().take_while(|token| **token != Token::Symbol(b')'));
        let columns = list.filter_map(Token::name).map(str::to_owned).collect();
        Some(CopyTarget { schema: schema.name()?.to_owned(), table: table.name()?.to_owned(), columns })
    }

    /// The locale that a `CREATE DATABASE` sorts text by.
    pub(crate) fn locale(self) -> Option<&'a str> {
        let options = ["icu_locale", "builtin_locale", "lc_collate", "locale"];
        options.into_iter().find_map(|option| self.name_after(option))
    }

    /// The keyword at an index, or an empty text.
    fn word(self, index: usize) -> &'a str {
        match self.0.get(index) {
            Some(Token::Word(word)) => word,
            _ => "",
        }
    }

    /// The name in a statement of the form `VERB KIND [IF [NOT] EXISTS] name`.
    fn object_name(self) -> &'a str {
        let name = if self.word(2) == "if" {
            self.name_after("exists")
        } else {
            self.0.get(2).and_then(Token::name)
        };
        name.unwrap_or_default()
    }

    /// The first name after a keyword.
    fn name_after(self, keyword: &str) -> Option<&'a str> {
        self.outer_tokens().skip_while(|token| !token.is_word(keyword)).skip(1).find_map(Token::name)
    }

    /// The names that follow a keyword, with commas between them.
    fn names_after(self, keyword: &str) -> Vec<&'a str> {
        let mut rest = self.outer_tokens().skip_while(|token| !token.is_word(keyword)).skip(1);
        let mut names = Vec::new();
        while let Some(name) = rest.next().and_then(Token::name) {
            names.push(name);
            if rest.next() != Some(&Token::Symbol(b',')) {
                break;
            }
        }
        names
    }

    fn sets_owner(self) -> bool {
        matches!(self.0, [.., owner, to, _] if owner.is_word("owner") && to.is_word("to"))
            && !self.has_several_targets()
            && !self.outer_tokens().any(|token| token.is_word("rename"))
    }

    /// Whether it has several objects or actions. If one of them fails, the others are not done either.
    fn has_several_targets(self) -> bool {
        self.outer_tokens().any(|token| *token == Token::Symbol(b','))
    }

    /// Returns whether `word` appears outside of all parentheses.
    fn has_outer_word(self, word: &str) -> bool {
        self.outer_tokens().any(|token| token.is_word(word))
    }

    /// The tokens that are outside of all parentheses.
    fn outer_tokens(self) -> impl Iterator<Item = &'a Token> {
        let mut depth = 0_usize;
        self.0.iter().filter(move |token| {
            match token {
                Token::Symbol(b'(') => depth += 1,
                Token::Symbol(b')') => depth = depth.saturating_sub(1),
                _ => return depth == 0,
            }
            false
        })
    }
}

/// The database that a command of psql connects to; `None` for other commands.
pub(crate) fn connected_database(command: &str) -> Option<String> {
    let (verb, arguments) = command.split_once(' ')?;
    if verb != "c" && verb != "connect" {
        return None;
    }

    let arguments = arguments.trim_start().trim_start_matches("-reuse-previous=on").trim_start();
    let Some(quoted) = arguments.strip_prefix('"') else {
        let name = arguments.split([' ', ';']).next()?;
        return if name == "-" || name.is_empty() { None } else { Some(name.to_owned()) };
    };
    let argument = quoted.rsplit_once('"')?.0.replace("\"\"", "\"");

    // pg_dump writes a connection string for a name that has unusual characters.
    match argument.strip_prefix("dbname='").and_then(|rest| rest.strip_suffix('\'')) {
        Some(name) => Some(name.replace("\\'", "'").replace("\\\\", "\\")),
        None => Some(argument),
    }
}
