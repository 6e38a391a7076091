//! What documents claim to exist: paths, and tests by name.

use crate::links::{links, prose_lines};

/// Something a document says is there.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Claim {
    /// A file or folder, from the root of the repository (a link is resolved first).
    Path(String),
    /// A test function whose name begins with a row of the failure model, such as `fm_a_…`.
    Test(String),
    /// A test function in a file: `crates/x/tests/y.rs::name`.
    TestIn(String, String),
}

/// Folders at the root whose paths are checked when they stand between backquotes.
const FOLDERS: [&str; 6] = ["crates/", "docs/", "ops/", "scripts/", ".ci/", ".config/"];

/// Every claim in a document at `path`. Fenced blocks make none: examples may show what a user would have.
pub fn claims(path: &str, text: &str) -> Vec<Claim> {
    let code = prose_lines(text).flat_map(|line| line.split('`').skip(1).step_by(2));
    let mut found: Vec<Claim> = code.filter_map(quoted).collect();
    found.extend(links(path, text).into_iter().map(|link| Claim::Path(link.path)));
    found.sort();
    found.dedup();
    found
}

/// The Rust that a document shows, block by block.
pub fn shown_rust(text: &str) -> Vec<&str> {
    text.split("\n```rust\n").skip(1).map(|rest| rest.split("\n```").next().unwrap_or(rest)).collect()
}

fn quoted(text: &str) -> Option<Claim> {
    if let Some((file, test)) = text.split_once(".rs::") {
        return Some(Claim::TestIn(format!("{file}.rs"), test.to_owned()));
    }
    if text.starts_with("fm_") && text.matches('_').count() > 1 && !text.contains(['*', '…', '.', '/']) {
        return Some(Claim::Test(text.to_owned()));
    }
    let plain = !text.contains(['*', '…', '<', '{', ' ', '$']);
    let path = text.split(':').next().unwrap_or(text);
    (plain && FOLDERS.iter().any(|folder| text.starts_with(folder))).then(|| Claim::Path(path.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extracts_rust_code_blocks() {
        let text = "a\n```rust\nlet a = 1;\nlet b = 2;\n```\n```sh\nls\n```\n```rust\nuse c;\n```\n";
        assert_eq!(shown_rust(text), ["let a = 1;\nlet b = 2;", "use c;"]);
    }

    #[test]
    fn claims_are_read_from_quotes_and_links() {
        let text = "See `crates/server/log/src`, `fm_a_serves`, `fm_a`, [rows](../docs/x.md#a), [web](https://x.y/z).\n\
                    ```\n`crates/none`\n```\n`crates/dev/sim/tests/a.rs::holds`, `crates/*/src`";
        let wanted = [
            Claim::Path("crates/server/log/src".into()),
            Claim::Path("docs/x.md".into()),
            Claim::Test("fm_a_serves".into()),
            Claim::TestIn("crates/dev/sim/tests/a.rs".into(), "holds".into()),
        ];
        assert_eq!(claims("docs/page.md", text), wanted);
    }
}
