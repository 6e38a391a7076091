//! Refuses data that an earlier, unreleased build has written.
//!
//! Those builds also numbered their formats from 1, so their files are recognised by how they begin. Every command
//! checks a data directory before it locks, creates or repairs anything there: a refused directory stays as it is.

use crate::failure::Failure;
use std::{fs::File, io::Read, path::Path};

/// A file that shows which build has written a data directory.
struct Signature {
    /// The path within the data directory.
    file: &'static str,
    /// The first bytes of the file in earlier, unreleased builds.
    prefix: &'static [u8],
    /// What the file belongs to.
    content: &'static str,
}

const SLOT_PREFIX: &[u8] = b"HFSLOT\0\x01";

/// `holdfast up` and `holdfast join` keep the data of agent and edge in `agent/` and `edge/`.
const SIGNATURES: [Signature; 6] = [
    Signature { file: "log/format", prefix: b"holdfast log\n", content: "the log of a server" },
    Signature { file: "plan", prefix: SLOT_PREFIX, content: "the plan of an agent" },
    Signature { file: "agent/plan", prefix: SLOT_PREFIX, content: "the plan of an agent" },
    Signature { file: "edge-plan", prefix: SLOT_PREFIX, content: "the plan of an edge" },
    Signature { file: "edge/edge-plan", prefix: SLOT_PREFIX, content: "the plan of an edge" },
    Signature { file: "node.toml", prefix: b"server = ", content: "the identity of a node" },
];

impl Signature {
    /// A file that cannot be read matches nothing: the code that needs the file reports why.
    fn matches(&self, data_dir: &Path) -> bool {
        let mut start = vec![0; self.prefix.len()];
        let read = File::open(data_dir.join(self.file)).and_then(|mut file| file.read_exact(&mut start));
        read.is_ok() && start == self.prefix
    }
}

/// Fails if an earlier, unreleased build has written this data directory. Only reads.
pub fn check(data_dir: &Path) -> Result<(), Failure> {
    let Some(found) = SIGNATURES.iter().find(|signature| signature.matches(data_dir)) else {
        return Ok(());
    };
    let what = format!(
        "{} is {} from an earlier, unreleased build of Holdfast, which this version cannot read; nothing was changed",
        data_dir.join(found.file).display(),
        found.content
    );
    let next = format!(
        "start afresh: name an empty directory with --data-dir, or move {} away. To get at its data, run the build \
         that wrote it",
        data_dir.display()
    );
    Err(Failure::cannot_start(what, Some(&next)))
}
