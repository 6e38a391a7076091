//! Schemas: JSON Schema 2020-12, bound to a namespace and applied to each key separately.
//!
//! A schema describes an object whose properties are the keys. A value is validated as an object with only its key, so
//! a write checks only what it writes. `required` belongs at the root and means that the effective value may not be
//! removed. Bytes and secrets are not JSON and are not validated.
//!
//! A schema is compiled once, and validation is bounded: external and cyclic references are refused, and both its steps
//! (with references followed) and the positions of its patterns are counted, since each position may be tried for each
//! character. Schemas are used in decisions only, never when an event is applied.

use super::{CONFIG_SCHEMA_BYTES, value::Value};
use crate::config::decide::CONFIG_SCHEMA_TOTAL_STEPS;
use holdfast_types::{ConfigKey, ValueKind};
use jsonschema::{PatternOptions, ValidationError, Validator, draft202012};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::{Arc, OnceLock},
};

/// Steps that a schema may take to validate one value, with references followed.
const CONFIG_SCHEMA_STEPS: usize = 20_000;
/// The same for a value whose violations are reported with their paths, which takes memory for each step.
const CONFIG_SCHEMA_EXPLAIN_STEPS: u64 = 200_000;
/// Approximate bytes of all compiled patterns of a schema.
const CONFIG_SCHEMA_PATTERN_BYTES: usize = 32 << 20;
const DRAFT: &str = "https://json-schema.org/draft/2020-12/schema";
/// Keywords about several keys at once, which cannot work when keys are validated separately.
const MULTI_KEY_KEYWORDS: [&str; 4] =
    ["minProperties", "maxProperties", "dependentRequired", "dependentSchemas"];
/// Keywords without constraints: a root with only these and a reference equals the reference's target.
const ANNOTATION_KEYWORDS: [&str; 10] = [
    "$schema",
    "$id",
    "$comment",
    "$defs",
    "definitions",
    "title",
    "description",
    "default",
    "examples",
    "deprecated",
];
/// Keywords whose value is data, not schema.
const DATA_KEYWORDS: [&str; 4] = ["enum", "const", "default", "examples"];
/// Keywords that map names to schemas. The names are not keywords, not even `default`.
const SCHEMA_MAP_KEYWORDS: [&str; 4] = ["properties", "patternProperties", "$defs", "dependentSchemas"];
/// The maximum length of a chain of references.
const REFERENCE_DEPTH_MAX: usize = 256;
/// The longest text about one fault.
const MESSAGE_CHARS: usize = 300;

/// Why a text is no schema that can be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("at {location}: {why}")]
pub struct SchemaError {
    /// A JSON pointer into it, or a line and column.
    pub location: String,
    pub why: String,
}

/// A value that a schema forbids.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The key whose value violates the schema.
    pub key: ConfigKey,
    /// The message of the schema's validator.
    pub why: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.key, self.why)
    }
}

/// A schema of a namespace.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Schema {
    text: Arc<str>,
    /// The compiled form, built on first use.
    #[serde(skip)]
    ready: Arc<OnceLock<Option<Compiled>>>,
    /// The required keys, cached separately: a deletion asks many schemas for only this.
    #[serde(skip)]
    required: Arc<OnceLock<BTreeSet<ConfigKey>>>,
}

impl PartialEq for Schema {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

#[derive(Debug)]
struct Compiled {
    validator: Validator,
    /// The cost for each key that the schema names.
    own: BTreeMap<String, Cost>,
    /// The cost that validating any key has.
    common: Cost,
}

/// The cost of validating a value.
#[derive(Clone, Copy, Debug, Default)]
struct Cost {
    /// The steps for each part of a value.
    steps: usize,
    /// The cost per character: the positions of all patterns.
    pattern_size: usize,
}

impl Cost {
    const STEP: Self = Self { steps: 1, pattern_size: 0 };

    const fn and(self, other: Self) -> Self {
        Self {
            steps: self.steps.saturating_add(other.steps),
            pattern_size: self.pattern_size.saturating_add(other.pattern_size),
        }
    }

    const fn without(self, other: Self) -> Self {
        Self {
            steps: self.steps.saturating_sub(other.steps),
            pattern_size: self.pattern_size.saturating_sub(other.pattern_size),
        }
    }
}

impl Schema {
    /// Reads a schema as an event stores it.
    pub(crate) fn stored(text: Arc<str>) -> Self {
        Self { text, ready: Arc::default(), required: Arc::default() }
    }

    /// Reads a schema.
    ///
    /// # Errors
    /// The text is not a valid schema, or exceeds the limits.
    pub fn parse(text: &Arc<str>) -> Result<Self, SchemaError> {
        let ready = Arc::new(OnceLock::from(Some(Compiled::read(text)?)));
        // Checked only for new schemas: those set before this rule stay valid.
        let whole = whole(text).unwrap_or_default();
        check_single_key(&whole, "#", &whole)?;
        Ok(Self { ready, ..Self::stored(text.clone()) })
    }

    /// The text of the schema, as it was given.
    pub fn text(&self) -> &Arc<str> {
        &self.text
    }

    /// The bytes that must be compiled before its first use on this server.
    pub(crate) fn unread(&self) -> u64 {
        self.ready.get().map_or(self.text.len() as u64, |_| 0)
    }

    fn ready(&self) -> Option<&Compiled> {
        self.ready.get_or_init(|| Compiled::read(&self.text).ok()).as_ref()
    }

    /// The violation of a key's value; none if it is valid.
    pub fn against(&self, key: &ConfigKey, value: &Value) -> Option<Violation> {
        let violation = |why: String| Some(Violation { key: key.clone(), why });
        let Some(ready) = self.ready() else {
            return violation("the schema cannot be read by this Holdfast; set it again".to_owned());
        };
        let mut object = serde_json::Map::new();
        object.insert(key.as_str().to_owned(), value.json()?);
        let object = serde_json::Value::Object(object);
        if self.work(key, value) > CONFIG_SCHEMA_TOTAL_STEPS {
            return violation("it would take too long to validate against the schema".to_owned());
        }
        if ready.validator.is_valid(&object) {
            return None;
        }
        // An error holds those of every tried branch for every part, which for a large value would fill the memory.
        let is_short = ready.steps(key, value) <= CONFIG_SCHEMA_EXPLAIN_STEPS;
        let error = is_short.then(|| ready.validator.validate(&object).err()).flatten();
        let Some(error) = error else {
            return violation("it violates the schema and is too large to locate the error".to_owned());
        };
        let inside = error.instance_path().to_string();
        let inside = inside.splitn(3, '/').nth(2).map(|rest| format!(" (at /{rest})")).unwrap_or_default();
        violation(format!("{}{inside}", shortened(error.masked())))
    }

    /// An approximate upper bound on the steps to validate a value: the key's rules for each part of the value, and
    /// each pattern position for each character.
    pub fn work(&self, key: &ConfigKey, value: &Value) -> u64 {
        if matches!(value.kind, ValueKind::Binary | ValueKind::Secret) {
            return 0;
        }
        let Some(ready) = self.ready() else { return 0 };
        let length = key.as_str().len() + value.bytes.as_bytes().len();
        // An invalid value is read twice: to detect the violation, and to describe it.
        let read = (length as u64).saturating_mul(ready.cost(key).pattern_size as u64).saturating_mul(2);
        ready.steps(key, value).saturating_add(read)
    }

    /// The keys that must have a value.
    pub fn required(&self) -> &BTreeSet<ConfigKey> {
        self.required.get_or_init(|| {
            let whole = whole(&self.text).unwrap_or_default();
            required(whole.get("required")).unwrap_or_default()
        })
    }
}

impl Compiled {
    fn cost(&self, key: &ConfigKey) -> Cost {
        self.common.and(self.own.get(key.as_str()).copied().unwrap_or_default())
    }

    /// Steps for all parts of a value, without what patterns read.
    fn steps(&self, key: &ConfigKey, value: &Value) -> u64 {
        let bytes = value.bytes.as_bytes();
        let parts = match value.kind {
            ValueKind::Json => bytes.iter().filter(|byte| b",[{".contains(byte)).count(),
            _ => 0,
        };
        // Long values are compared and counted character by character.
        let parts = 1 + parts + bytes.len() / 16;
        // Each key that it knows is looked for once.
        (parts as u64).saturating_mul(self.cost(key).steps as u64).saturating_add(self.own.len() as u64)
    }

    fn read(text: &str) -> Result<Self, SchemaError> {
        let refused = |location: String, why: &str| SchemaError { location, why: why.to_owned() };
        if text.len() > CONFIG_SCHEMA_BYTES {
            return Err(refused("its end".into(), "it is longer than 256 KiB"));
        }
        let mut schema = whole(text).map_err(|error| SchemaError {
            location: format!("line {} column {}", error.line(), error.column()),
            why: format!("it is not JSON: {error}"),
        })?;
        let Some(fields) = schema.as_object_mut() else {
            return Err(refused("#".into(), "expected an object with the keys as its properties"));
        };
        let draft = fields.get("$schema").and_then(serde_json::Value::as_str).unwrap_or(DRAFT);
        if draft.trim_end_matches('#') != DRAFT {
            return Err(refused("#/$schema".into(), "only JSON Schema 2020-12 is supported"));
        }
        // Required keys are kept apart, see [`Schema::required`].
        let _valid = required(fields.remove("required").as_ref())?;
        draft202012::meta::validate(&schema).map_err(|error| at(&error))?;
        let mut walk = Walk { root: &schema, within: Vec::new(), known: BTreeMap::new(), patterns: 0 };
        let cost = walk.cost("#", &schema)?;
        if cost.steps > CONFIG_SCHEMA_STEPS {
            return Err(refused("#".into(), "it is too complex once its references are resolved"));
        }
        let own = walk.each_of("properties");
        // What is only defined is counted where it is referred to.
        let defined = walk.each_of("$defs");
        let apart = own.values().chain(defined.values()).fold(Cost::default(), |sum, cost| sum.and(*cost));
        let common = cost.without(apart);
        let size = CONFIG_SCHEMA_PATTERN_BYTES / walk.patterns.max(4);
        let patterns = PatternOptions::regex().size_limit(size).dfa_size_limit(size);
        let options = draft202012::options().with_pattern_options(patterns);
        // What is no pattern at all was found before.
        let validator = options.build(&schema).map_err(|error| SchemaError {
            location: format!("#{}", error.schema_path()),
            why: format!("{}: patterns allow no lookaround and at most 32 MiB in total", shortened(&error)),
        })?;
        Ok(Self { validator, own, common })
    }
}

/// The JSON of a schema. Generators put the whole schema into a definition that the root only refers to; that
/// definition becomes the root.
fn whole(text: &str) -> serde_json::Result<serde_json::Value> {
    let mut schema: serde_json::Value = serde_json::from_str(text)?;
    let mut root = &schema;
    // Cycles are refused when references are followed.
    for _ in 0..REFERENCE_DEPTH_MAX {
        let Some(next) = sole_reference(root).and_then(|location| schema.pointer(location)) else { break };
        root = next;
    }
    if std::ptr::eq(root, &schema) {
        return Ok(schema);
    }
    let root = root.clone();
    if let (Some(fields), serde_json::Value::Object(root)) = (schema.as_object_mut(), root) {
        fields.remove("$ref");
        for (name, value) in root {
            fields.entry(name).or_insert(value);
        }
    }
    Ok(schema)
}

/// The target of a schema that is only a reference.
fn sole_reference(schema: &serde_json::Value) -> Option<&str> {
    let fields = schema.as_object()?;
    let location = fields.get("$ref")?.as_str()?.strip_prefix('#')?;
    let is_alone = fields.keys().all(|name| name == "$ref" || ANNOTATION_KEYWORDS.contains(&name.as_str()));
    (is_alone && !location.contains('%')).then_some(location)
}

/// Refuses keywords about several keys anywhere in the schema: no value could be written, because each is validated
/// alone. Following references terminates, as counting the steps has shown.
fn check_single_key(
    whole: &serde_json::Value,
    location: &str,
    schema: &serde_json::Value,
) -> Result<(), SchemaError> {
    for (name, value) in schema.as_object().into_iter().flatten() {
        let inside = inside(location, name);
        match name.as_str() {
            "required" if location == "#" => {}
            "required" => {
                let why = "each key is validated separately: list required keys at the root";
                return Err(SchemaError { location: inside, why: why.to_owned() });
            }
            name if MULTI_KEY_KEYWORDS.contains(&name) => {
                return Err(SchemaError {
                    location: inside,
                    why: "each key is validated separately".to_owned(),
                });
            }
            "$ref" => {
                let location = value.as_str().unwrap_or_default();
                let target = location.strip_prefix('#').and_then(|location| whole.pointer(location));
                target.map_or(Ok(()), |target| check_single_key(whole, location, target))?;
            }
            "not" | "if" | "then" | "else" => check_single_key(whole, &inside, value)?,
            "allOf" | "anyOf" | "oneOf" => {
                for (nth, part) in value.as_array().into_iter().flatten().enumerate() {
                    check_single_key(whole, &format!("{inside}/{nth}"), part)?;
                }
            }
            _ => {}
        }
    }
    Ok(())
}

fn at(error: &ValidationError<'_>) -> SchemaError {
    SchemaError { location: format!("#{}", error.instance_path()), why: shortened(error) }
}

fn shortened(what: impl fmt::Display) -> String {
    let text = what.to_string();
    match text.char_indices().nth(MESSAGE_CHARS) {
        Some((end, _)) => format!("{} …", &text[..end]),
        None => text,
    }
}

fn required(value: Option<&serde_json::Value>) -> Result<BTreeSet<ConfigKey>, SchemaError> {
    let refused = |why: String| SchemaError { location: "#/required".into(), why };
    let Some(value) = value else { return Ok(BTreeSet::new()) };
    let keys = Vec::<String>::deserialize(value).map_err(|_| refused("expected a list of keys".into()))?;
    keys.iter().map(|key| key.parse().map_err(|error| refused(format!("{error}")))).collect()
}

/// Computes the worst-case cost of a schema, and finds forbidden references.
struct Walk<'s> {
    root: &'s serde_json::Value,
    within: Vec<String>,
    known: BTreeMap<String, Cost>,
    patterns: usize,
}

impl<'s> Walk<'s> {
    fn cost(&mut self, location: &str, schema: &'s serde_json::Value) -> Result<Cost, SchemaError> {
        if let Some(cost) = self.known.get(location) {
            return Ok(*cost);
        }
        let refused = |why: &str| SchemaError { location: location.to_owned(), why: why.to_owned() };
        if self.within.iter().any(|outer| outer == location) {
            return Err(refused("it refers to itself, so validation might never end"));
        }
        if self.within.len() > REFERENCE_DEPTH_MAX {
            return Err(refused("references are nested too deeply"));
        }
        self.within.push(location.to_owned());
        let mut cost = Cost::STEP;
        match schema {
            serde_json::Value::Object(fields) => {
                for (name, value) in fields {
                    let more = match value {
                        serde_json::Value::Array(options) if name == "enum" => {
                            Cost { steps: compared(options), pattern_size: 0 }
                        }
                        _ if DATA_KEYWORDS.contains(&name.as_str()) => Cost::default(),
                        serde_json::Value::Object(named) if SCHEMA_MAP_KEYWORDS.contains(&name.as_str()) => {
                            self.each(location, name, named)?
                        }
                        _ => self.field(location, name, value)?,
                    };
                    cost = cost.and(more);
                }
            }
            serde_json::Value::Array(items) => {
                for (nth, item) in items.iter().enumerate() {
                    cost = cost.and(self.cost(&format!("{location}/{nth}"), item)?);
                }
            }
            _ => {}
        }
        self.within.pop();
        self.known.insert(location.to_owned(), cost);
        Ok(cost)
    }

    fn each(
        &mut self,
        location: &str,
        keyword: &str,
        named: &'s serde_json::Map<String, serde_json::Value>,
    ) -> Result<Cost, SchemaError> {
        named.iter().try_fold(Cost::STEP, |cost, (name, schema)| {
            let inside = inside(&format!("{location}/{keyword}"), name);
            let read = match keyword {
                "patternProperties" => self.pattern(&inside, name)?,
                _ => Cost::default(),
            };
            Ok(cost.and(read).and(self.cost(&inside, schema)?))
        })
    }

    /// The cost of a pattern per character.
    fn pattern(&mut self, location: &str, pattern: &str) -> Result<Cost, SchemaError> {
        self.patterns += 1;
        let refused =
            || SchemaError { location: location.to_owned(), why: "unsupported regex flag x".to_owned() };
        Ok(Cost { steps: 0, pattern_size: pattern_size(pattern).ok_or_else(refused)? })
    }

    /// The cost of each schema under a root keyword, after the walk.
    fn each_of(&self, keyword: &str) -> BTreeMap<String, Cost> {
        let named = self.root.get(keyword).and_then(serde_json::Value::as_object);
        let names = named.into_iter().flat_map(|named| named.keys());
        let cost = |name: &String| self.known.get(&inside(&format!("#/{keyword}"), name)).copied();
        names.filter_map(|name| Some((name.clone(), cost(name)?))).collect()
    }

    fn field(
        &mut self,
        location: &str,
        name: &str,
        value: &'s serde_json::Value,
    ) -> Result<Cost, SchemaError> {
        let inside = inside(location, name);
        let refused = |why: &str| SchemaError { location: inside.clone(), why: why.to_owned() };
        let Some(text) = value.as_str() else { return self.cost(&inside, value) };
        match name {
            "pattern" => Ok(Cost::STEP.and(self.pattern(&inside, text)?)),
            // The validator decodes %61 as a, and would resolve another target.
            "$ref" if text.contains('%') => Err(refused("a reference must not contain %")),
            "$ref" if text == "#" || text.starts_with("#/") => {
                let target = self.root.pointer(&text[1..]);
                self.cost(text, target.ok_or_else(|| refused("the reference target does not exist"))?)
            }
            "$ref" => Err(refused("expected a reference within this schema, as in #/$defs/port")),
            "$dynamicRef" | "$recursiveRef" => Err(refused("only $ref within this schema is supported")),
            "$id" | "$anchor" | "$dynamicAnchor" if location != "#" => {
                Err(refused("subschemas cannot have an id or anchor; refer to them by JSON pointer"))
            }
            _ => Ok(Cost::STEP),
        }
    }
}

/// With how many of these a value is compared: texts are found at once, others one after another.
fn compared(options: &[serde_json::Value]) -> usize {
    if options.iter().all(|option| option.is_string() || option.is_null()) { 1 } else { options.len() }
}

/// The positions of a pattern with its repetitions expanded, an upper bound on the attempts per character:
/// `a[ab]{900}c` has 902. None if the flag `x` changes its syntax.
pub fn pattern_size(pattern: &str) -> Option<usize> {
    // What is in front of each group that is open; then, of this one, all but its last piece, and that.
    let mut outer = Vec::new();
    let mut front = 0usize;
    let mut last = 0usize;
    let mut chars = pattern.chars().peekable();
    while let Some(character) = chars.next() {
        match character {
            '(' => {
                outer.push(front.saturating_add(last));
                front = 0;
                last = 0;
                let is_flag = |next: &char| next.is_ascii_alphabetic() || *next == '-';
                if chars.next_if_eq(&'?').is_some() {
                    while let Some(flag) = chars.next_if(is_flag) {
                        if flag == 'x' {
                            return None;
                        }
                    }
                    let _colon = chars.next_if_eq(&':');
                }
                continue;
            }
            ')' => {
                last = front.saturating_add(last).max(1);
                front = outer.pop().unwrap_or_default();
                continue;
            }
            '{' => {
                let counts: String = chars.by_ref().take_while(|character| *character != '}').collect();
                let digits = |count: &str| count.chars().filter(char::is_ascii_digit).collect::<String>();
                let max = counts.split(',').filter_map(|count| digits(count).parse::<usize>().ok()).max();
                last = last.saturating_mul(max.unwrap_or(1).max(1));
                continue;
            }
            '*' | '+' | '?' => continue,
            '[' => skip_class(&mut chars),
            '\\' => {
                // As in \p{L} and \u{e9}: these braces do not repeat.
                let is_named = chars.next().is_some_and(|kind| "pPxuU".contains(kind));
                if is_named && chars.peek() == Some(&'{') {
                    chars.by_ref().take_while(|character| *character != '}').for_each(drop);
                }
            }
            _ => {}
        }
        front = front.saturating_add(last);
        last = 1;
    }
    Some(front.saturating_add(last))
}

/// Skips a character class whose `[` was read. Further `[` in it are plain characters.
fn skip_class(chars: &mut impl Iterator<Item = char>) {
    while let Some(character) = chars.next() {
        match character {
            ']' => return,
            '\\' => {
                chars.next();
            }
            _ => {}
        }
    }
}

/// The JSON pointer of a named child.
fn inside(location: &str, name: &str) -> String {
    format!("{location}/{}", name.replace('~', "~0").replace('/', "~1"))
}
