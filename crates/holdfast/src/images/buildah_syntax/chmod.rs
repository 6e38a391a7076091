//! `COPY --chmod` with letters, as in `+x`. Older versions of Buildah take only a number.

use super::step::{Step, Version};
use holdfast_compose::Instruction;
use std::{os::unix::fs::PermissionsExt as _, path::Path};

/// The mode that Buildah gets. It is a number if all files that the step copies get the same mode.
pub(super) fn adapt(step: &mut Step<'_>, mode: &str, context: &Path) -> String {
    let is_symbolic = mode.contains(['+', '-', '=']) && !mode.contains('$');
    if !is_symbolic {
        return mode.to_owned();
    }
    if let Some(number) = common_result(step.original, mode.trim_matches(['"', '\'']), context) {
        return format!("{number:04o}");
    }

    let replacement = format!(
        "write a number, as in --chmod=755, or remove the flag and add: RUN chmod -R {mode} DESTINATION"
    );
    step.refuse(&format!("--chmod={mode} for these files"), &replacement, Some(Version::minor(45)));
    mode.to_owned()
}

/// The mode that all sources of an instruction get; none if they differ, or if that cannot be told.
fn common_result(instruction: &Instruction, change: &str, context: &Path) -> Option<u32> {
    // A change such as `u=rwx,go=rx` has the same result for every file and folder.
    let lowest = apply(change, 0)?;
    if apply(change, 0o777) == Some(lowest) {
        return Some(lowest);
    }

    // `ADD` may unpack its source, and the files of another stage do not exist yet.
    if instruction.keyword != "COPY" || instruction.flags.iter().any(|flag| flag.starts_with("--from=")) {
        return None;
    }
    let (_destination, sources) = instruction.arguments.split_last()?;
    let mut results = Vec::new();
    for source in sources {
        results.push(apply(change, mode_of_file(context, source)?)?);
    }
    results.dedup();
    if let [only] = results[..] { Some(only) } else { None }
}

/// The mode of a source that is one ordinary file.
fn mode_of_file(context: &Path, source: &str) -> Option<u32> {
    let path = context.join(source.trim_start_matches('/')).canonicalize().ok()?;
    if !path.starts_with(context.canonicalize().ok()?) {
        return None;
    }
    let metadata = path.metadata().ok().filter(std::fs::Metadata::is_file)?;
    Some(metadata.permissions().mode() & 0o777)
}

/// Applies a change such as `u+x,go-w` to the mode of a file; none if the change has any other form.
fn apply(change: &str, mut mode: u32) -> Option<u32> {
    for clause in change.split(',') {
        let (classes, rest) = clause.split_at(clause.find(['+', '-', '='])?);
        let (operator, rights) = rest.split_at(1);

        let mut mask = if classes.is_empty() { 0o777 } else { 0 };
        for class in classes.chars() {
            mask |= match class {
                'u' => 0o700,
                'g' => 0o070,
                'o' => 0o007,
                'a' => 0o777,
                _ => return None,
            };
        }

        let mut bits = 0;
        for right in rights.chars() {
            bits |= match right {
                'r' => 0o444,
                'w' => 0o222,
                'x' => 0o111,
                _ => return None,
            };
        }

        mode = match operator {
            "+" => mode | (bits & mask),
            "-" => mode & !(bits & mask),
            _ => (mode & !mask) | (bits & mask),
        };
    }
    Some(mode)
}
