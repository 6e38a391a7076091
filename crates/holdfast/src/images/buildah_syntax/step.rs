//! An instruction while it is rewritten, and what is refused in it.

use holdfast_compose::Instruction;
use std::fmt;

/// An instruction while it is rewritten.
pub(super) struct Step<'a> {
    pub(super) original: &'a Instruction,
    /// The lines of its heredocs.
    pub(super) heredoc: &'a [&'a str],
    pub(super) flags: Vec<String>,
    pub(super) argument_text: String,
    /// The commands for a shell that turn the files of secrets into variables.
    pub(super) exports: String,
    /// What is put before the first line of its heredoc.
    pub(super) heredoc_prefix: String,
    pub(super) unsupported: Vec<Unsupported>,
    pub(super) notes: Vec<String>,
}

impl<'a> Step<'a> {
    /// `lines` are those of the whole Dockerfile.
    pub(super) fn new(original: &'a Instruction, lines: &'a [&'a str]) -> Self {
        Self {
            original,
            heredoc: &lines[original.heredoc_lines.clone()],
            flags: original.flags.clone(),
            argument_text: original.argument_text.clone(),
            exports: String::new(),
            heredoc_prefix: String::new(),
            unsupported: Vec::new(),
            notes: Vec::new(),
        }
    }

    fn line(&self) -> usize {
        self.original.lines.start + 1
    }

    pub(super) fn refuse(&mut self, what: &str, replacement: &str, since: Option<Version>) {
        let line = self.line();
        self.unsupported.push(Unsupported {
            line,
            what: what.into(),
            replacement: replacement.into(),
            since,
        });
    }

    pub(super) fn note(&mut self, text: &str) {
        self.notes.push(format!("line {} of the Dockerfile {text}", self.line()));
    }

    /// The new text of its lines; none if they stay as they are.
    fn rewritten(&self) -> Option<String> {
        let Self { original, flags, argument_text, heredoc_prefix, .. } = self;
        if *flags == original.flags && *argument_text == original.argument_text && heredoc_prefix.is_empty() {
            return None;
        }
        let flags: String = flags.iter().flat_map(|flag| [flag.as_str(), " "]).collect();
        Some(format!("{} {flags}{argument_text}\n{heredoc_prefix}", original.keyword))
    }
}

/// The Dockerfile with these lines, in which the `steps` have their new text. They are in the order of the lines.
pub(super) fn join(lines: &[&str], steps: &[Step<'_>]) -> String {
    let mut dockerfile = String::new();
    let mut next_line = 0;
    for step in steps {
        if let Some(text) = step.rewritten() {
            dockerfile += &lines[next_line..step.original.lines.start].concat();
            dockerfile += &text;
            next_line = step.original.lines.end;
        }
    }
    dockerfile + &lines[next_line..].concat()
}

/// A version of Buildah.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::images) struct Version {
    major: u32,
    minor: u32,
}

impl Version {
    /// The version of the package `holdfast-builder`, which is also the oldest that a builder's image may have.
    pub(in crate::images) const OF_CLUSTER: Self = Self::minor(43);

    /// The version 1.`minor`.
    pub(super) const fn minor(minor: u32) -> Self {
        Self { major: 1, minor }
    }

    /// The first version in the output of a program, as in `buildah version 1.28.2 (image-spec 1.1.0)`.
    pub(in crate::images) fn find(output: &str) -> Option<Self> {
        let word = output.split_whitespace().find(|word| word.contains('.'))?;
        let mut numbers = word.split('.');
        Some(Self { major: numbers.next()?.parse().ok()?, minor: numbers.next()?.parse().ok()? })
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.major, self.minor)
    }
}

/// Something in a Dockerfile that some or all versions of Buildah fail on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::images) struct Unsupported {
    line: usize,
    what: String,
    replacement: String,
    /// The first version that builds it, if there is one.
    since: Option<Version>,
}

impl Unsupported {
    /// Whether this version of Buildah fails on it.
    pub(in crate::images) fn stops(&self, version: Version) -> bool {
        self.since.is_none_or(|since| version < since)
    }

    /// The refusal, for a Dockerfile with this name.
    pub(in crate::images) fn text(&self, file: &str, version: Version) -> String {
        let Self { line, what, replacement, .. } = self;
        format!("{file}:{line}: Buildah {version} does not support {what}; {replacement}")
    }
}
