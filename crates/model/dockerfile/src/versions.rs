//! Chooses the version of a runtime from what a project declares.

use super::{
    error::GenerateError,
    source::{Source, lines},
    syntax::with_debian_archive,
};

pub(super) struct Runtime {
    /// The name of the official image.
    image: &'static str,
    /// The names in `.tool-versions`.
    tools: &'static [&'static str],
    /// The files that hold only a version.
    files: &'static str,
    /// The release lines that have images of `variant`, with the preferred one first.
    current: &'static str,
    variant: &'static str,
}

pub(super) const NODE: Runtime = Runtime {
    image: "node",
    tools: &["nodejs", "node"],
    files: ".nvmrc .node-version",
    current: "24 26 22 20 25",
    variant: "trixie-slim",
};
pub(super) const PYTHON: Runtime = Runtime {
    image: "python",
    tools: &["python"],
    files: ".python-version runtime.txt",
    current: "3.14 3.13 3.12 3.11 3.10 3.9",
    variant: "slim-trixie",
};

/// The names that `.nvmrc` can have instead of a number.
const ALIASES: [(&str, &str); 9] = [
    ("lts/fermium", "14"),
    ("lts/gallium", "16"),
    ("lts/hydrogen", "18"),
    ("lts/iron", "20"),
    ("lts/jod", "22"),
    ("lts/krypton", "24"),
    ("lts/*", "*"),
    ("node", "*"),
    ("latest", "*"),
];

impl Runtime {
    /// The version to use. A version file wins over the `range` of the project's own manifest.
    pub fn version(&self, source: &Source<'_>, range: Option<&str>) -> Result<String, GenerateError> {
        let in_file = self.declared_in_file(source)?;
        self.choose(in_file.as_deref().or(range).unwrap_or("*"))
    }

    /// What a version file or `.tool-versions` says.
    pub fn declared_in_file(&self, source: &Source<'_>) -> Result<Option<String>, GenerateError> {
        let file = match source.existing_paths(self.files).first() {
            Some(name) => source.text(name)?,
            None => String::new(),
        };
        let tool = tool_version(source, self.tools)?;
        Ok(lines(&file).next().map(str::to_owned).or(tool))
    }

    /// The range that a declared version stands for, which may be a name such as `lts/jod`.
    pub fn range_of<'a>(&self, declared: &'a str) -> &'a str {
        let range = ALIASES.iter().find(|(name, _)| *name == declared).map_or(declared, |(_, range)| range);
        range.strip_prefix(self.image).and_then(|rest| rest.strip_prefix('-')).unwrap_or(range)
    }

    /// The preferred version among those that a declared version or range allows.
    pub fn choose(&self, declared: &str) -> Result<String, GenerateError> {
        choose_version(self.range_of(declared), self.current).ok_or_else(|| {
            let file = self.files.split(' ').next().unwrap_or_default();
            GenerateError::UnknownVersion { image: self.image, declared: declared.to_owned(), file }
        })
    }

    /// An exact or old version may predate the current Debian, so its tag names no distribution.
    pub fn image(&self, version: &str) -> String {
        let variant = if self.has_current_debian(version) { self.variant } else { "slim" };
        format!("docker.io/library/{}:{version}-{variant}", self.image)
    }

    /// Fits instructions that install Debian's packages to the image of a version.
    pub fn fit_installations(&self, version: &str, instructions: &str) -> String {
        if self.has_current_debian(version) {
            instructions.to_owned()
        } else {
            with_debian_archive(instructions)
        }
    }

    fn has_current_debian(&self, version: &str) -> bool {
        self.current.split(' ').any(|line| line == version)
    }
}

pub(super) fn tool_version(source: &Source<'_>, names: &[&str]) -> Result<Option<String>, GenerateError> {
    let text = source.text(".tool-versions")?;
    for line in lines(&text) {
        let mut words = line.split_whitespace();
        if let Some(name) = words.next()
            && names.contains(&name)
            && let Some(version) = words.next()
        {
            return Ok(Some(version.to_owned()));
        }
    }
    Ok(None)
}

/// The exact version that the range names, or else the first release line in it, or else the line at which it begins.
pub(super) fn choose_version(range: &str, release_lines: &str) -> Option<String> {
    let version = version_numbers(range);
    let is_exact = version.len() == 3 && range.trim_start_matches(['=', 'v', ' ']) == dotted(&version);
    if is_exact {
        return Some(dotted(&version));
    }

    // A release line of Node.js has one number, and one of Python has two.
    let line_length = version_numbers(release_lines).len();
    let lowest_line = version.get(..line_length).map(dotted);
    let mut candidates: Vec<&str> = release_lines.split(' ').collect();
    candidates.extend(lowest_line.as_deref());

    candidates.into_iter().find(|line| is_in_range(range, line)).map(str::to_owned)
}

/// Whether the newest release of a line is likely to be in a range.
pub(super) fn is_in_range(range: &str, line: &str) -> bool {
    range.split("||").any(|comparisons| allows(comparisons, &version_numbers(line)))
}

fn dotted(numbers: &[u32]) -> String {
    numbers.iter().map(u32::to_string).collect::<Vec<_>>().join(".")
}

/// The numbers of the first version in the text: 3 and 12 for `>=3.12.*`.
pub(super) fn version_numbers(text: &str) -> Vec<u32> {
    let mut words =
        text.trim_start_matches(is_operator).split(|char: char| !char.is_ascii_digit() && char != '.');
    words.next().unwrap_or_default().split('.').map_while(|number| number.parse().ok()).collect()
}

fn is_operator(char: char) -> bool {
    "<>=!~^v ".contains(char)
}

/// Whether the newest release of a line is likely to meet all comparisons, in the syntax of npm or of Python.
fn allows(comparisons: &str, line: &[u32]) -> bool {
    let text = match comparisons.split_once(" - ") {
        Some((low, high)) => format!(">={} <={high}", low.trim()),
        None => comparisons.replace("= ", "=").replace("> ", ">").replace("< ", "<"),
    };
    let mut words = text.split([' ', ',']).filter(|word| !matches!(*word, "" | "*" | "x"));
    words.all(|comparison| meets(line, comparison))
}

fn meets(line: &[u32], comparison: &str) -> bool {
    let bound = version_numbers(comparison);
    if bound.is_empty() {
        return false;
    }

    // Only the numbers that both have are compared.
    let order = line.iter().take(bound.len()).cmp(bound.iter().take(line.len()));
    let is_finer = bound.len() > line.len();
    let operator = comparison.split(|char| char == 'v' || !is_operator(char)).next().unwrap_or_default();
    match operator {
        ">=" => order.is_ge(),
        "~=" if !is_finer => order.is_ge(),
        ">" => order.is_gt() || (order.is_eq() && is_finer),
        "<=" => order.is_le(),
        "<" => order.is_lt(),
        "!=" => order.is_ne() || is_finer,
        _ => order.is_eq(),
    }
}
