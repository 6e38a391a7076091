//! Edits from the command line.
//!
//! Invariant: invalid values are found before anything is sent, and named with their key.

use super::parse_value;
use crate::{
    commands::{confirm::quoted, secrets::COMMAND_LINE_WARNING},
    context::Context,
    failure::Failure,
    files, output,
};
use clap::Args;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use holdfast_api::{
    Code, ConditionBody, EditBody, Problem, PutBody, ValueBody, ValueQuery, operation::PathParams, routes,
};
use holdfast_formats::without_line_end;
use holdfast_types::{ConfigKey, Name, NamespacePath, ValueKind, limits};
use std::{collections::BTreeMap, io, path::Path};

/// Changes to keys.
#[derive(Clone, Debug, Default, Args)]
pub struct EditsArgs {
    /// Values, as in db/pool=20; or one key and its value as two arguments
    #[arg(value_name = "KEY=VALUE")]
    pub values: Vec<String>,
    /// Read a value from a file, or from standard input for -. The line end of a single line is removed
    #[arg(long, value_name = "KEY=PATH")]
    pub from_file: Vec<String>,
    /// The type of the values: string, number, boolean, json, text, binary or secret. Keys keep their type unless you
    /// pass this; the type of new keys is detected
    #[arg(long = "type", value_name = "TYPE")]
    pub kind: Option<ValueKind>,
    /// Delete the namespace's own value, so that the inherited one applies
    #[arg(long, value_name = "KEY")]
    pub unset: Vec<ConfigKey>,
    /// Hide the key, including an inherited value
    #[arg(long, value_name = "KEY")]
    pub hide: Vec<ConfigKey>,
    /// The description of the values
    #[arg(long, value_name = "TEXT")]
    pub description: Option<String>,
    /// A tag of the values. Can be repeated
    #[arg(long, value_name = "NAME")]
    pub tag: Vec<Name>,
    /// Only write if the key has this version, 0 for no value; with several keys KEY=N for each
    #[arg(long, value_name = "N", value_parser = expected)]
    pub if_version: Vec<Expected>,
}

/// The version that a key must have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Expected {
    /// The key; none if there is only one.
    pub key: Option<ConfigKey>,
    /// The version; 0 for no value.
    pub version: u32,
}

fn expected(text: &str) -> Result<Expected, String> {
    let (key, version) = match text.rsplit_once('=') {
        Some((key, version)) => (Some(key.parse::<ConfigKey>().map_err(|error| error.to_string())?), version),
        None => (None, text),
    };
    let version = version.parse().map_err(|_| format!("{version:?} is not a version number"))?;
    Ok(Expected { key, version })
}

/// Parses a condition on a key that is not written.
pub fn condition(text: &str) -> Result<ConditionBody, String> {
    match expected(text)? {
        Expected { key: Some(key), version } => Ok(ConditionBody { key, expect: version }),
        Expected { key: None, .. } => Err("must be a key with its version, as in db/pool=3".to_owned()),
    }
}

/// The number of parallel requests.
const PARALLEL_READS: usize = 8;

/// Reads the edits. Keys keep their type unless `--type` is given.
pub async fn read(
    context: &Context,
    namespace: &NamespacePath,
    args: &EditsArgs,
) -> Result<Vec<EditBody>, Failure> {
    let given = given_values(args)?;
    let stored_kinds = match args.kind {
        Some(_) => BTreeMap::new(),
        None => read_kinds(context, namespace, &given).await?,
    };

    let mut edits = Vec::new();
    for (key, bytes) in given {
        let stored_kind = stored_kinds.get(&key).copied();
        let body = value_body(args, &key, &bytes, stored_kind)?;
        edits.push(EditBody { key, put: PutBody::Set(body), expect: None });
    }
    if values(args).iter().any(|word| secret(word, &edits).is_some()) {
        output::note(COMMAND_LINE_WARNING);
    }

    edits.extend(args.unset.iter().map(|key| edit(key, PutBody::Inherit)));
    edits.extend(args.hide.iter().map(|key| edit(key, PutBody::Delete)));
    require_unique(&edits)?;
    expect(args, &mut edits)?;
    Ok(edits)
}

/// Parses `raw_bytes` as the new value of `key`.
///
/// `stored_kind` is the current type of the key. It is `None` if the key has no value or if `--type` is given.
fn value_body(
    args: &EditsArgs,
    key: &ConfigKey,
    raw_bytes: &[u8],
    stored_kind: Option<ValueKind>,
) -> Result<ValueBody, Failure> {
    let required_kind = args.kind.or(stored_kind);
    let bytes =
        if required_kind == Some(ValueKind::Binary) { raw_bytes } else { without_line_end(raw_bytes) };
    let detected_kind = parse_value::detect_kind(bytes);
    let kind = required_kind.unwrap_or(detected_kind);

    let body = parse_value::body(kind, bytes).map_err(|error| {
        let failure = invalid_value(key, format!("{key}: {error}"));
        if stored_kind.is_some() {
            failure.with_hint(format!("the same command with --type string (its type is {kind})"))
        } else if args.kind.is_some() {
            failure.with_hint("the same command without --type")
        } else {
            failure
        }
    })?;

    // Refuse text that would lose its spelling as a number. For example, the version 1.10 would become 1.1.
    let is_stored_as_number = stored_kind == Some(ValueKind::Number);
    if is_stored_as_number && !keeps_spelling_as_number(bytes) {
        let what = format!("{key}: its type is number, and it would become {}", body.value);
        let hint =
            "the same command with --type string (keeps the spelling; --type number writes the number)";
        return Err(invalid_value(key, what).with_hint(hint));
    }

    // Send the type only if the user has given it, or if the server cannot detect it. This protects secrets from being
    // replaced by accident: if the key holds a secret, the server refuses a value that has no type.
    let is_detectable = kind != ValueKind::Binary && kind == detected_kind;
    let must_send_kind = args.kind.is_some() || !is_detectable;
    let sent_kind = if must_send_kind { Some(kind) } else { None };
    let tags = if args.tag.is_empty() { None } else { Some(args.tag.clone()) };
    Ok(ValueBody { kind: sent_kind, description: args.description.clone(), tags, ..body })
}

/// Whether `text` is a number that would be written back exactly as it is. Only such text is detected as a number.
fn keeps_spelling_as_number(text: &[u8]) -> bool {
    parse_value::detect_kind(text.trim_ascii()) == ValueKind::Number
}

fn invalid_value(key: &ConfigKey, what: String) -> Failure {
    Problem::new(Code::InvalidValue, what).with_path(key.as_str()).into()
}

/// An edit without a condition.
pub fn edit(key: &ConfigKey, put: PutBody) -> EditBody {
    EditBody { key: key.clone(), put, expect: None }
}

/// The values as KEY=VALUE.
fn values(args: &EditsArgs) -> Vec<String> {
    match args.values.as_slice() {
        [key, value] if !key.contains('=') => vec![format!("{key}={value}")],
        words => words.to_vec(),
    }
}

/// The key of KEY=VALUE, if the value is a secret.
fn secret<'w>(word: &'w str, edits: &[EditBody]) -> Option<&'w str> {
    let (key, _) = word.split_once('=')?;
    let is_secret = edits.iter().any(|edit| edit.key.as_str() == key && sets_secret(edit));
    is_secret.then_some(key)
}

fn sets_secret(edit: &EditBody) -> bool {
    matches!(&edit.put, PutBody::Set(body) if body.kind == Some(ValueKind::Secret))
}

/// The arguments for another command with the same edits, without secrets.
pub fn words(args: &EditsArgs, edits: &[EditBody]) -> String {
    let mut words = Vec::new();
    for word in values(args) {
        match secret(&word, edits) {
            Some(key) => words.push(format!("--from-file {key}=FILE")),
            None => words.push(quoted(&word)),
        }
    }

    words.extend(args.from_file.iter().map(|word| flag("from-file", word)));
    words.extend(args.kind.map(|kind| flag("type", kind.as_str())));
    words.extend(args.unset.iter().map(|key| flag("unset", key.as_str())));
    words.extend(args.hide.iter().map(|key| flag("hide", key.as_str())));
    words.extend(args.description.iter().map(|text| flag("description", text)));
    words.extend(args.tag.iter().map(|tag| flag("tag", tag.as_str())));

    for Expected { key, version } in &args.if_version {
        let condition = match key {
            Some(key) => format!("{key}={version}"),
            None => version.to_string(),
        };
        words.push(flag("if-version", &condition));
    }
    words.join(" ")
}

fn flag(name: &str, value: &str) -> String {
    format!("--{name} {}", quoted(value))
}

/// The keys with their values, from arguments and files.
fn given_values(args: &EditsArgs) -> Result<Vec<(ConfigKey, Vec<u8>)>, Failure> {
    if let [key, value] = args.values.as_slice()
        && !key.contains('=')
        && value.split_once('=').is_some_and(|(front, _)| front.parse::<ConfigKey>().is_ok())
    {
        let what = format!("{key:?} has no value, because {value:?} is another key with one");
        return Err(Failure::usage(what, format!("KEY=VALUE for each, as in {key}=20 {value}")));
    }

    let mut given = Vec::new();
    for word in values(args) {
        let (key, value) = word.split_once('=').ok_or_else(|| {
            Failure::usage(format!("{word:?} has no value"), format!("KEY=VALUE, as in {word}=20"))
        })?;
        given.push((key_of(key)?, value.as_bytes().to_vec()));
    }
    for word in &args.from_file {
        let (key, path) = word.split_once('=').ok_or_else(|| {
            Failure::usage(format!("--from-file {word} does not name a file"), "--from-file KEY=PATH")
        })?;
        given.push((key_of(key)?, file(Path::new(path))?));
    }
    Ok(given)
}

fn key_of(text: &str) -> Result<ConfigKey, Failure> {
    text.parse().map_err(|error: holdfast_types::ParseError| {
        Failure::usage(error.to_string(), "use a key like db/pool")
    })
}

/// Reads a value from a file, or from standard input.
pub fn file(path: &Path) -> Result<Vec<u8>, Failure> {
    read_file(path, limits::CONFIG_VALUE_BYTES as u64)
}

/// Reads a file of at most `max` bytes, or standard input for `-`.
pub fn read_file(path: &Path, max: u64) -> Result<Vec<u8>, Failure> {
    files::read(path, max).map_err(|error| unreadable(path, &error))
}

/// A file or directory that cannot be read.
pub fn unreadable(path: &Path, error: &io::Error) -> Failure {
    let what = format!("{} cannot be read: {error}", path.display());
    match error.kind() {
        io::ErrorKind::FileTooLarge => Problem::new(Code::InvalidValue, what).into(),
        _ => Failure::usage(what, "name one that exists, or - for standard input"),
    }
}

/// The present types of the keys that have a value.
async fn read_kinds(
    context: &Context,
    namespace: &NamespacePath,
    given: &[(ConfigKey, Vec<u8>)],
) -> Result<BTreeMap<ConfigKey, ValueKind>, Failure> {
    let reads = given.iter().map(|(key, _)| read_kind(context, namespace, key));
    let kinds: Vec<Option<_>> = stream::iter(reads).buffered(PARALLEL_READS).try_collect().await?;
    Ok(kinds.into_iter().flatten().collect())
}

/// A key with its present type, if it has a value.
async fn read_kind(
    context: &Context,
    namespace: &NamespacePath,
    key: &ConfigKey,
) -> Result<Option<(ConfigKey, ValueKind)>, Failure> {
    let path: PathParams<'_> = &[&context.org, namespace, key];
    match context.read_with(routes::VALUE, path, &ValueQuery::default()).await {
        Ok(row) => Ok(Some((row.key, row.kind))),
        Err(failure) if failure.problem.code == Code::NotFound => Ok(None),
        Err(failure) => Err(failure),
    }
}

fn require_unique(edits: &[EditBody]) -> Result<(), Failure> {
    let mut keys = std::collections::BTreeSet::new();
    for edit in edits {
        if !keys.insert(&edit.key) {
            let what = format!("duplicate key {}", edit.key);
            return Err(Failure::usage(what, "omit one of them"));
        }
    }
    Ok(())
}

fn expect(args: &EditsArgs, edits: &mut [EditBody]) -> Result<(), Failure> {
    for expected in &args.if_version {
        let edit = match (&expected.key, &mut *edits) {
            (Some(key), edits) => edits.iter_mut().find(|edit| edit.key == *key),
            (None, [only]) => Some(only),
            (None, _) => None,
        };
        let Some(edit) = edit else {
            let what = match &expected.key {
                Some(key) => format!("--if-version names {key}, which is not written"),
                None => "--if-version needs a key if there are several".to_owned(),
            };
            return Err(Failure::usage(what, "--if-version KEY=N, with a key that is written"));
        };
        edit.expect = Some(expected.version);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_golden::assert_wording;

    fn args(values: &[&str]) -> EditsArgs {
        EditsArgs { values: values.iter().map(|word| (*word).to_owned()).collect(), ..EditsArgs::default() }
    }

    fn pairs(values: &[&str]) -> Result<Vec<(String, String)>, String> {
        let read = given_values(&args(values)).map_err(|failure| failure.problem.detail.clone())?;
        let pair =
            |(key, bytes): (ConfigKey, Vec<u8>)| (key.to_string(), String::from_utf8(bytes).expect("text"));
        Ok(read.into_iter().map(pair).collect())
    }

    #[test]
    fn parses_key_and_value_as_one_or_two_args() {
        let one = vec![("db/pool".to_owned(), "a=b".to_owned())];
        assert_eq!(pairs(&["db/pool=a=b"]), Ok(one));
        assert_eq!(pairs(&["db/pool", "20"]), Ok(vec![("db/pool".to_owned(), "20".to_owned())]));
        assert_eq!(pairs(&["a=1", "b="]).map(|all| all.len()), Ok(2));
        assert_wording!(
            "key without a value before a pair",
            pairs(&["a", "b=1"]).expect_err("two keys, one value")
        );
        assert_wording!("key without a value", pairs(&["a"]).expect_err("no value"));
        let message = pairs(&["a//b=1"]).expect_err("no key");
        assert_wording!("invalid key", message);
        assert!(message.contains("\"a//b\""), "{message}");
    }

    #[test]
    fn typed_secret_is_not_echoed() {
        let body = |kind| parse_value::body(kind, b"hunter2").expect("a value");
        let edits = [("db/dsn", ValueKind::Secret), ("db/user", ValueKind::String)]
            .map(|(key, kind)| edit(&key.parse().expect("a key"), PutBody::Set(body(kind))));
        let line = words(&args(&["db/dsn=hunter2", "db/user=hunter2"]), &edits);
        assert_eq!(line, "--from-file db/dsn=FILE db/user=hunter2");
        assert_eq!(words(&args(&["db/dsn", "hunter2"]), &edits), "--from-file db/dsn=FILE");
    }

    #[test]
    fn if_version_must_refer_to_an_edited_key() {
        let key: ConfigKey = "a".parse().expect("a key");
        let mut edits = vec![edit(&key, PutBody::Inherit)];
        let with = |key: Option<&str>| EditsArgs {
            if_version: vec![Expected { key: key.map(|key| key.parse().expect("a key")), version: 3 }],
            ..EditsArgs::default()
        };
        expect(&with(None), &mut edits).expect("the only one");
        assert_eq!(edits[0].expect, Some(3));
        assert!(expect(&with(Some("b")), &mut edits).is_err());
        edits.push(edit(&"b".parse().expect("a key"), PutBody::Delete));
        assert!(expect(&with(None), &mut edits).is_err(), "which of the two?");
        expect(&with(Some("b")), &mut edits).expect("it is written");
        edits.push(edit(&key, PutBody::Delete));
        assert!(require_unique(&edits).is_err());
    }
}
