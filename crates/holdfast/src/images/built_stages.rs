//! The part of a Dockerfile that a build runs: its target, and the stages that the target needs.
//!
//! This is the reading that the author most likely meant. Nothing that protects a user or a tenant may rely on it.

use super::{
    base_images::{declare_argument, expand, stage_name},
    mount_flag::{Mount, MountType},
};
use crate::manifest::Build;
use holdfast_compose::{Instruction, read_dockerfile};
use holdfast_oci::Platform;
use std::collections::{BTreeMap, BTreeSet};

type Variables = BTreeMap<String, String>;

/// What the stages that are built consist of, and what they need.
#[derive(Debug, Default)]
pub(super) struct BuiltStages {
    /// Their instructions in order, after the arguments that precede the first stage.
    pub(super) instructions: Vec<Instruction>,
    /// The images after `FROM`, `--from=` and a mount's `from=`, with their variables expanded. Those for another
    /// platform are left out.
    pub(super) images: BTreeMap<Mention, String>,
    /// The named stages whose files a step mounts.
    pub(super) mounted_stages: BTreeMap<Mention, String>,
    pub(super) secrets: Vec<SecretMount>,
    /// The names of all stages as they are declared, by their form in lower case and the index of their line.
    names: BTreeMap<(String, usize), String>,
}

/// A place at which a Dockerfile names an image.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Mention {
    /// The index of the first line of the instruction.
    pub(super) line_index: usize,
    /// The name with its variables.
    pub(super) written: String,
}

impl Mention {
    pub(super) fn new(instruction: &Instruction, written: &str) -> Self {
        Self { line_index: instruction.lines.start, written: written.to_owned() }
    }
}

/// A step's request for a secret.
#[derive(Debug)]
pub(super) struct SecretMount {
    /// The number of the line on which the step begins.
    pub(super) line: usize,
    /// The id, with its variables expanded.
    pub(super) id: String,
    pub(super) mount: Mount,
}

#[derive(Default)]
struct Stage {
    instructions: Vec<Instruction>,
    images: BTreeMap<Mention, String>,
    mounted_stages: BTreeMap<Mention, String>,
    secrets: Vec<SecretMount>,
    /// The indices of the earlier stages that it reads.
    needs: BTreeSet<usize>,
}

/// Reads the instructions of a Dockerfile, one after the other.
struct Reader<'a> {
    args: &'a Variables,
    /// The arguments before the first stage, which are all that `FROM` can use.
    globals: Variables,
    /// The variables of all stages so far. A stage keeps those of its base, so they are not told apart.
    variables: Variables,
    stages: Vec<Stage>,
    /// The index of each stage, by its name in lower case.
    indices: BTreeMap<String, usize>,
    built: BuiltStages,
}

impl BuiltStages {
    /// The declared spelling of the last stage of this name that begins before a line. Docker ignores the case.
    pub(super) fn stage_before(&self, line_index: usize, name: &str) -> Option<&str> {
        let key = name.to_ascii_lowercase();
        let (_, declared) = self.names.range((key.clone(), 0)..(key, line_index)).next_back()?;
        Some(declared)
    }

    pub(super) fn read(dockerfile: &str, build: &Build) -> Self {
        let mut reader = Reader {
            args: &build.args,
            globals: platform_arguments(),
            variables: Variables::new(),
            stages: Vec::new(),
            indices: BTreeMap::new(),
            built: Self::default(),
        };
        for instruction in read_dockerfile(dockerfile) {
            reader.add(instruction);
        }

        let Reader { stages, indices, mut built, .. } = reader;
        let target = match &build.target {
            Some(name) => indices.get(&name.to_ascii_lowercase()).copied(),
            None => stages.len().checked_sub(1),
        };

        // A stage needs only earlier ones, so one pass from the end finds them all.
        let mut needed = BTreeSet::from_iter(target);
        for (index, stage) in stages.iter().enumerate().rev() {
            if needed.contains(&index) {
                needed.extend(&stage.needs);
            }
        }

        for (index, stage) in stages.into_iter().enumerate() {
            if needed.contains(&index) {
                built.instructions.extend(stage.instructions);
                built.images.extend(stage.images);
                built.mounted_stages.extend(stage.mounted_stages);
                built.secrets.extend(stage.secrets);
            }
        }
        built
    }
}

/// The arguments that a builder defines by itself.
fn platform_arguments() -> Variables {
    let platform = Platform::host();
    let mut arguments = Variables::new();
    for side in ["BUILD", "TARGET"] {
        arguments.insert(format!("{side}PLATFORM"), platform.to_string());
        arguments.insert(format!("{side}OS"), platform.os.clone());
        arguments.insert(format!("{side}ARCH"), platform.architecture.clone());
    }
    arguments
}

impl Reader<'_> {
    fn add(&mut self, instruction: Instruction) {
        match instruction.keyword.as_str() {
            "FROM" => self.begin_stage(&instruction),
            "ARG" => self.declare_arguments(&instruction.arguments),
            "ENV" => {
                for word in instruction.arguments.iter().filter(|word| word.contains('=')) {
                    declare_argument(word, &Variables::new(), &mut self.variables);
                }
            }
            "COPY" | "RUN" => self.read_flags(&instruction),
            _ => {}
        }

        match self.stages.last_mut() {
            Some(stage) => stage.instructions.push(instruction),
            None => self.built.instructions.push(instruction),
        }
    }

    fn begin_stage(&mut self, instruction: &Instruction) {
        self.stages.push(Stage::default());
        let Some((base, rest)) = instruction.arguments.split_first() else { return };
        self.add_source(Mention::new(instruction, base), expand(base, &self.globals));

        if let Some(platform) = instruction.flags.iter().find_map(|flag| flag.strip_prefix("--platform="))
            && !expand(platform, &self.globals).contains(&Platform::host().architecture)
            && let Some(stage) = self.stages.last_mut()
        {
            stage.images.clear();
        }

        if let Some(name) = stage_name(rest) {
            self.indices.insert(name.to_ascii_lowercase(), self.stages.len() - 1);
            self.built.names.insert((name.to_ascii_lowercase(), instruction.lines.start), name);
        }
    }

    fn declare_arguments(&mut self, words: &[String]) {
        for word in words {
            if self.stages.is_empty() {
                declare_argument(word, self.args, &mut self.globals);
                continue;
            }

            // An argument without a default has the value that it got before the first stage.
            if let Some(value) = self.globals.get(word) {
                self.variables.insert(word.clone(), value.clone());
            }
            declare_argument(word, self.args, &mut self.variables);
        }
    }

    fn read_flags(&mut self, instruction: &Instruction) {
        for flag in &instruction.flags {
            if let Some(source) = flag.strip_prefix("--from=") {
                self.add_source(Mention::new(instruction, source), expand(source, &self.variables));
            }

            let Some(mount) = Mount::parse(flag) else { continue };
            if let Some(source) = mount.get("from") {
                let name = expand(source, &self.variables);
                if mount.kind() == MountType::Bind
                    && let Some(declared) =
                        self.built.stage_before(instruction.lines.start, &name).map(str::to_owned)
                    && let Some(stage) = self.stages.last_mut()
                {
                    stage.mounted_stages.insert(Mention::new(instruction, source), declared);
                }
                self.add_source(Mention::new(instruction, source), name);
            }
            if mount.kind() == MountType::Secret
                && let Some(id) = mount.secret_id()
                && let Some(stage) = self.stages.last_mut()
            {
                let id = expand(id, &self.variables);
                stage.secrets.push(SecretMount { line: instruction.lines.start + 1, id, mount });
            }
        }
    }

    /// Records that the current stage reads an earlier stage or an image.
    fn add_source(&mut self, mention: Mention, name: String) {
        let index = self.indices.get(&name.to_ascii_lowercase()).copied().or_else(|| name.parse().ok());
        let Some(stage) = self.stages.last_mut() else { return };
        if let Some(index) = index {
            stage.needs.insert(index);
        } else if !name.is_empty() && name != "scratch" {
            stage.images.insert(mention, name);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DOCKERFILE: &str = "\
ARG REGISTRY=registry.test TOOLS=tools:1
FROM $REGISTRY/base:1 AS Base
RUN --mount=type=secret,target=/root/npmrc true
FROM base AS test
RUN --mount=type=secret,id=test --mount=from=fixtures true
FROM scratch
ARG TOOLS
ARG KEY=key
COPY --from=BASE /a /a
COPY --from=${TOOLS} /b /b
RUN --mount=type=bind,from=data:2 \\
    --mount=type=secret,id=$KEY <<END
FROM not-an-image
END
";

    fn secrets_of(stages: &BuiltStages) -> Vec<String> {
        stages.secrets.iter().map(|secret| format!("{}:{}", secret.line, secret.id)).collect()
    }

    #[test]
    fn last_stage_needs_only_the_stages_that_it_reads() {
        let args = [("REGISTRY".to_owned(), "own.test".to_owned())].into();
        let stages = BuiltStages::read(DOCKERFILE, &Build { args, ..Build::default() });
        assert_eq!(secrets_of(&stages), ["3:npmrc", "11:key"]);
        assert_eq!(Vec::from_iter(stages.images.into_values()), ["own.test/base:1", "tools:1", "data:2"]);
    }

    #[test]
    fn target_chooses_the_stages() {
        let stages =
            BuiltStages::read(DOCKERFILE, &Build { target: Some("test".into()), ..Build::default() });
        assert_eq!(secrets_of(&stages), ["3:npmrc", "5:test"]);
        assert_eq!(Vec::from_iter(stages.images.into_values()), ["registry.test/base:1", "fixtures"]);
    }
}
