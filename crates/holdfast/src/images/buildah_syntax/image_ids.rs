//! Names images by their ids in Buildah's store. Its `--build-context` misses a name in `FROM` that has a variable.

use super::step::{self, Step};
use crate::{
    images::{
        built_stages::{BuiltStages, Mention},
        mount_flag::Mount,
    },
    manifest::Build,
};
use holdfast_types::Digest;
use std::collections::BTreeMap;

/// Replaces the names of images and of mounted stages by their `ids`, which are listed under the names with their
/// variables expanded.
pub(in crate::images) fn with_image_ids(
    dockerfile: &str,
    build: &Build,
    ids: &BTreeMap<&str, &Digest>,
) -> String {
    let stages = BuiltStages::read(dockerfile, build);
    let lines: Vec<&str> = dockerfile.split_inclusive('\n').collect();

    let mut replacements = BTreeMap::new();
    for (mention, name) in stages.images.iter().chain(&stages.mounted_stages) {
        if let Some(id) = ids.get(name.as_str()) {
            replacements.insert(mention, id.as_str());
        }
    }

    let mut steps = Vec::new();
    for instruction in &stages.instructions {
        let mut step = Step::new(instruction, &lines);
        if instruction.keyword == "FROM"
            && let Some(base) = instruction.arguments.first()
            && let Some(id) = replacements.get(&Mention::new(instruction, base))
        {
            step.argument_text = instruction.argument_text.replacen(base, id, 1);
        }

        for flag in &mut step.flags {
            if let Some(source) = flag.strip_prefix("--from=")
                && let Some(id) = replacements.get(&Mention::new(instruction, source))
            {
                *flag = format!("--from={id}");
            } else if let Some(mut mount) = Mount::parse(flag)
                && let Some(source) = mount.get("from")
                && let Some(id) = replacements.get(&Mention::new(instruction, source))
            {
                mount.set("from", id);
                *flag = mount.to_string();
            }
        }
        steps.push(step);
    }
    step::join(&lines, &steps)
}
