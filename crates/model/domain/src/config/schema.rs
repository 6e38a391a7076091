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
    iter::Peekable,
    str::Chars,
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

impl SchemaError {
    fn new(location: impl Into<String>, why: impl Into<String>) -> Self {
        Self { location: location.into(), why: why.into() }
    }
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

    const fn plus(self, other: Self) -> Self {
        Self {
            steps: self.steps.saturating_add(other.steps),
            pattern_size: self.pattern_size.saturating_add(other.pattern_size),
        }
    }

    const fn minus(self, other: Self) -> Self {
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
        let whole = parse_root(text).unwrap_or_default();
        check_single_key(&whole, "#", &whole)?;
        Ok(Self { ready, ..Self::stored(text.clone()) })
    }

    /// The text of the schema, as it was given.
    pub fn text(&self) -> &Arc<str> {
        &self.text
    }

    /// The bytes that must be compiled before its first use on this server.
    pub(crate) fn uncompiled_bytes(&self) -> u64 {
        if self.ready.get().is_some() { 0 } else { self.text.len() as u64 }
    }

    fn compiled(&self) -> Option<&Compiled> {
        self.ready.get_or_init(|| Compiled::read(&self.text).ok()).as_ref()
    }

    /// The violation of a key's value; none if it is valid.
    pub fn find_violation(&self, key: &ConfigKey, value: &Value) -> Option<Violation> {
        let why = self.why_invalid(key, value)?;
        Some(Violation { key: key.clone(), why })
    }

    /// Validates the value of one key, and describes the violation if there is one.
    fn why_invalid(&self, key: &ConfigKey, value: &Value) -> Option<String> {
        let Some(compiled) = self.compiled() else {
            return Some("the schema cannot be read by this Holdfast; set it again".to_owned());
        };

        // Secrets and binary values have no JSON form, and are not validated.
        let json = value.json()?;

        // The schema describes an object of all keys, so the value is wrapped in an object with only its key.
        let mut fields = serde_json::Map::new();
        fields.insert(key.as_str().to_owned(), json);
        let object = serde_json::Value::Object(fields);
        if self.validation_steps(key, value) > CONFIG_SCHEMA_TOTAL_STEPS {
            return Some("it would take too long to validate against the schema".to_owned());
        }
        if compiled.validator.is_valid(&object) {
            return None;
        }

        // A detailed error records every branch that was tried, so for a large value it could fill the memory.
        let is_cheap_to_explain = compiled.steps(key, value) <= CONFIG_SCHEMA_EXPLAIN_STEPS;
        if is_cheap_to_explain && let Err(error) = compiled.validator.validate(&object) {
            // The path has the form `/key/rest`. The key is left out, because the caller names it.
            let path = error.instance_path().to_string();
            let path_inside_value = path.splitn(3, '/').nth(2);
            let message = shortened(error.masked());
            return Some(match path_inside_value {
                Some(rest) => format!("{message} (at /{rest})"),
                None => message,
            });
        }
        Some("it violates the schema and is too large to locate the error".to_owned())
    }

    /// An approximate upper bound on the steps to validate a value: the key's rules for each part of the value, and
    /// each pattern position for each character.
    pub fn validation_steps(&self, key: &ConfigKey, value: &Value) -> u64 {
        if matches!(value.kind, ValueKind::Binary | ValueKind::Secret) {
            return 0;
        }
        let Some(ready) = self.compiled() else { return 0 };
        let length = key.as_str().len() + value.bytes.as_bytes().len();
        // An invalid value is read twice: to detect the violation, and to describe it.
        let read = (length as u64).saturating_mul(ready.cost(key).pattern_size as u64).saturating_mul(2);
        ready.steps(key, value).saturating_add(read)
    }

    /// The keys that must have a value.
    pub fn required(&self) -> &BTreeSet<ConfigKey> {
        self.required.get_or_init(|| {
            let whole = parse_root(&self.text).unwrap_or_default();
            parse_required(whole.get("required")).unwrap_or_default()
        })
    }
}

impl Compiled {
    fn cost(&self, key: &ConfigKey) -> Cost {
        self.common.plus(self.own.get(key.as_str()).copied().unwrap_or_default())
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

    /// Parses, checks and compiles the text of a schema, and computes what validating each key costs.
    fn read(text: &str) -> Result<Self, SchemaError> {
        if text.len() > CONFIG_SCHEMA_BYTES {
            return Err(SchemaError::new("its end", "it is longer than 256 KiB"));
        }
        let mut schema = parse_root(text).map_err(|error| SchemaError {
            location: format!("line {} column {}", error.line(), error.column()),
            why: format!("it is not JSON: {error}"),
        })?;
        let Some(fields) = schema.as_object_mut() else {
            return Err(SchemaError::new("#", "expected an object with the keys as its properties"));
        };
        let draft = fields.get("$schema").and_then(serde_json::Value::as_str).unwrap_or(DRAFT);
        if draft.trim_end_matches('#') != DRAFT {
            return Err(SchemaError::new("#/$schema", "only JSON Schema 2020-12 is supported"));
        }

        // The validator sees one key at a time, so `required` is removed from its schema. Here the list is only checked
        // for errors. [`Schema::required`] parses it again when it is needed.
        let required_list = fields.remove("required");
        let _required_keys = parse_required(required_list.as_ref())?;
        draft202012::meta::validate(&schema).map_err(|error| meta_schema_error(&error))?;

        let mut walk =
            Walk { root: &schema, open_locations: Vec::new(), costs: BTreeMap::new(), patterns: 0 };
        let total = walk.cost("#", &schema)?;
        if total.steps > CONFIG_SCHEMA_STEPS {
            return Err(SchemaError::new("#", "it is too complex once its references are resolved"));
        }

        // `common` is the cost that every key pays: the total without `properties` and `$defs`. A property applies to
        // only one key. A definition is already counted wherever it is referred to.
        let cost_per_key = walk.costs_under("properties");
        let definition_costs = walk.costs_under("$defs");
        let mut left_out = Cost::default();
        for cost in cost_per_key.values().chain(definition_costs.values()) {
            left_out = left_out.plus(*cost);
        }
        let common = total.minus(left_out);

        // The patterns share one memory budget, and no pattern gets more than a quarter of it.
        let pattern_bytes = CONFIG_SCHEMA_PATTERN_BYTES / walk.patterns.max(4);
        let patterns = PatternOptions::regex().size_limit(pattern_bytes).dfa_size_limit(pattern_bytes);
        let options = draft202012::options().with_pattern_options(patterns);

        // The check against the meta-schema has found all other errors, so only an unsupported pattern can fail here.
        let validator = options.build(&schema).map_err(|error| SchemaError {
            location: format!("#{}", error.schema_path()),
            why: format!("{}: patterns allow no lookaround and at most 32 MiB in total", shortened(&error)),
        })?;
        Ok(Self { validator, own: cost_per_key, common })
    }
}

/// The JSON of a schema. Generators put the whole schema into a definition that the root only refers to; that
/// definition becomes the root.
fn parse_root(text: &str) -> serde_json::Result<serde_json::Value> {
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

/// Refuses keywords that are about several keys at once. Each key is validated alone, so no value could satisfy them.
///
/// The recursion ends, because [`Compiled::read`] has already refused cyclic references.
fn check_single_key(
    root: &serde_json::Value,
    location: &str,
    schema: &serde_json::Value,
) -> Result<(), SchemaError> {
    let Some(fields) = schema.as_object() else { return Ok(()) };

    for (name, value) in fields {
        let child = inside(location, name);
        match name.as_str() {
            // The list at the root is allowed, because it is checked apart from the validator.
            "required" if location == "#" => {}
            "required" => {
                let why = "each key is validated separately: list required keys at the root";
                return Err(SchemaError::new(child, why));
            }
            name if MULTI_KEY_KEYWORDS.contains(&name) => {
                return Err(SchemaError::new(child, "each key is validated separately"));
            }

            // These keywords apply other schemas to the same object, so those are checked too.
            "$ref" => {
                let reference = value.as_str().unwrap_or_default();
                if let Some(target) = reference.strip_prefix('#').and_then(|pointer| root.pointer(pointer)) {
                    check_single_key(root, reference, target)?;
                }
            }
            "not" | "if" | "then" | "else" => check_single_key(root, &child, value)?,
            "allOf" | "anyOf" | "oneOf" => {
                let Some(parts) = value.as_array() else { continue };
                for (index, part) in parts.iter().enumerate() {
                    check_single_key(root, &format!("{child}/{index}"), part)?;
                }
            }
            _ => {}
        }
    }
    Ok(())
}

fn meta_schema_error(error: &ValidationError<'_>) -> SchemaError {
    SchemaError { location: format!("#{}", error.instance_path()), why: shortened(error) }
}

fn shortened(what: impl fmt::Display) -> String {
    let text = what.to_string();
    match text.char_indices().nth(MESSAGE_CHARS) {
        Some((end, _)) => format!("{} …", &text[..end]),
        None => text,
    }
}

fn parse_required(value: Option<&serde_json::Value>) -> Result<BTreeSet<ConfigKey>, SchemaError> {
    let location = "#/required";
    let Some(value) = value else { return Ok(BTreeSet::new()) };
    let keys = Vec::<String>::deserialize(value)
        .map_err(|_| SchemaError::new(location, "expected a list of keys"))?;
    keys.iter()
        .map(|key| key.parse().map_err(|error| SchemaError::new(location, format!("{error}"))))
        .collect()
}

/// Computes the worst-case cost of a schema, and finds forbidden references.
struct Walk<'s> {
    root: &'s serde_json::Value,
    open_locations: Vec<String>,
    costs: BTreeMap<String, Cost>,
    patterns: usize,
}

impl<'s> Walk<'s> {
    /// Computes the worst-case cost of validating against the subschema at `location`, following its references.
    fn cost(&mut self, location: &str, schema: &'s serde_json::Value) -> Result<Cost, SchemaError> {
        if let Some(cost) = self.costs.get(location) {
            return Ok(*cost);
        }

        if self.open_locations.iter().any(|outer| outer == location) {
            return Err(SchemaError::new(location, "it refers to itself, so validation might never end"));
        }
        if self.open_locations.len() > REFERENCE_DEPTH_MAX {
            return Err(SchemaError::new(location, "references are nested too deeply"));
        }

        self.open_locations.push(location.to_owned());
        let mut cost = Cost::STEP;
        match schema {
            serde_json::Value::Object(fields) => {
                for (name, value) in fields {
                    let is_data = DATA_KEYWORDS.contains(&name.as_str());
                    let is_schema_map = SCHEMA_MAP_KEYWORDS.contains(&name.as_str());
                    let field_cost = match value {
                        serde_json::Value::Array(options) if name == "enum" => {
                            Cost { steps: comparison_count(options), pattern_size: 0 }
                        }
                        _ if is_data => Cost::default(),
                        serde_json::Value::Object(schemas) if is_schema_map => {
                            self.map_cost(location, name, schemas)?
                        }
                        _ => self.field_cost(location, name, value)?,
                    };
                    cost = cost.plus(field_cost);
                }
            }
            serde_json::Value::Array(items) => {
                for (index, item) in items.iter().enumerate() {
                    let item_cost = self.cost(&format!("{location}/{index}"), item)?;
                    cost = cost.plus(item_cost);
                }
            }
            _ => {}
        }
        self.open_locations.pop();

        self.costs.insert(location.to_owned(), cost);
        Ok(cost)
    }

    /// The cost of a keyword that maps names to schemas.
    fn map_cost(
        &mut self,
        location: &str,
        keyword: &str,
        schemas: &'s serde_json::Map<String, serde_json::Value>,
    ) -> Result<Cost, SchemaError> {
        let mut cost = Cost::STEP;
        for (name, schema) in schemas {
            let inside = inside(&format!("{location}/{keyword}"), name);
            if keyword == "patternProperties" {
                cost = cost.plus(self.pattern_cost(&inside, name)?);
            }
            cost = cost.plus(self.cost(&inside, schema)?);
        }
        Ok(cost)
    }

    /// The cost of a pattern per character.
    fn pattern_cost(&mut self, location: &str, pattern: &str) -> Result<Cost, SchemaError> {
        self.patterns += 1;
        let Some(pattern_size) = pattern_size(pattern) else {
            return Err(SchemaError::new(location, "unsupported regex flag x"));
        };
        Ok(Cost { steps: 0, pattern_size })
    }

    /// The cost of each schema under a root keyword, after the walk.
    fn costs_under(&self, keyword: &str) -> BTreeMap<String, Cost> {
        let mut costs = BTreeMap::new();
        let Some(schemas) = self.root.get(keyword).and_then(serde_json::Value::as_object) else {
            return costs;
        };
        for name in schemas.keys() {
            let location = inside(&format!("#/{keyword}"), name);
            if let Some(cost) = self.costs.get(&location) {
                costs.insert(name.clone(), *cost);
            }
        }
        costs
    }

    fn field_cost(
        &mut self,
        location: &str,
        name: &str,
        value: &'s serde_json::Value,
    ) -> Result<Cost, SchemaError> {
        let inside = inside(location, name);
        let Some(text) = value.as_str() else { return self.cost(&inside, value) };

        let why = match name {
            "pattern" => return Ok(Cost::STEP.plus(self.pattern_cost(&inside, text)?)),
            // The validator decodes %61 as a, and would resolve another target.
            "$ref" if text.contains('%') => "a reference must not contain %",
            "$ref" if text == "#" || text.starts_with("#/") => match self.root.pointer(&text[1..]) {
                Some(target) => return self.cost(text, target),
                None => "the reference target does not exist",
            },
            "$ref" => "expected a reference within this schema, as in #/$defs/port",
            "$dynamicRef" | "$recursiveRef" => "only $ref within this schema is supported",
            "$id" | "$anchor" | "$dynamicAnchor" if location != "#" => {
                "subschemas cannot have an id or anchor; refer to them by JSON pointer"
            }
            _ => return Ok(Cost::STEP),
        };
        Err(SchemaError::new(inside, why))
    }
}

/// Counts the comparisons that checking an `enum` takes. Strings are looked up at once, and other options are compared
/// one after another.
fn comparison_count(options: &[serde_json::Value]) -> usize {
    if options.iter().all(|option| option.is_string() || option.is_null()) { 1 } else { options.len() }
}

/// Counts the character positions of a regular expression with its repetitions expanded: `a[ab]{900}c` has 902.
///
/// The count bounds the work of matching one character. Returns `None` if the pattern sets the flag `x`, because that
/// flag changes the syntax.
pub fn pattern_size(pattern: &str) -> Option<usize> {
    // A repetition such as `{900}` multiplies only the character or group before it, so that piece is counted apart.
    let mut last_piece = 0usize;
    let mut earlier_pieces = 0usize;
    // This stack holds, for each open group, the number of positions before the group.
    let mut open_groups = Vec::new();

    let mut chars = pattern.chars().peekable();
    while let Some(character) = chars.next() {
        match character {
            '(' => {
                if read_group_flags(&mut chars).contains('x') {
                    return None;
                }
                open_groups.push(earlier_pieces.saturating_add(last_piece));
                earlier_pieces = 0;
                last_piece = 0;
            }
            ')' => {
                last_piece = earlier_pieces.saturating_add(last_piece).max(1);
                earlier_pieces = open_groups.pop().unwrap_or_default();
            }
            '{' => last_piece = last_piece.saturating_mul(read_repetitions(&mut chars)),
            '*' | '+' | '?' => {}
            _ => {
                // A class or an escape takes one position, as a plain character does.
                if character == '[' {
                    skip_class(&mut chars);
                } else if character == '\\' {
                    skip_escape(&mut chars);
                }
                earlier_pieces = earlier_pieces.saturating_add(last_piece);
                last_piece = 1;
            }
        }
    }
    Some(earlier_pieces.saturating_add(last_piece))
}

/// Reads the flags of a group whose `(` was read, such as the `i` of `(?i:`.
fn read_group_flags(chars: &mut Peekable<Chars<'_>>) -> String {
    let mut flags = String::new();
    if chars.next_if_eq(&'?').is_some() {
        while let Some(flag) = chars.next_if(|next| next.is_ascii_alphabetic() || *next == '-') {
            flags.push(flag);
        }
        chars.next_if_eq(&':');
    }
    flags
}

/// Reads a repetition whose `{` was read, and returns its highest count, which is at least one.
fn read_repetitions(chars: &mut impl Iterator<Item = char>) -> usize {
    let counts: String = chars.take_while(|character| *character != '}').collect();
    let mut max = 1;
    for count in counts.split(',') {
        let digits: String = count.chars().filter(char::is_ascii_digit).collect();
        if let Ok(count) = digits.parse::<usize>() {
            max = max.max(count);
        }
    }
    max
}

/// Skips an escape whose backslash was read.
fn skip_escape(chars: &mut Peekable<Chars<'_>>) {
    // As in \p{L} and \u{e9}: these braces do not repeat.
    let is_named = chars.next().is_some_and(|kind| "pPxuU".contains(kind));
    if is_named && chars.peek() == Some(&'{') {
        chars.take_while(|character| *character != '}').for_each(drop);
    }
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
