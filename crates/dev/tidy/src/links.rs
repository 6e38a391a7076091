//! The links of a Markdown document, and the headings that links can lead to.

/// A link or a picture whose target is in the repository.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Link {
    /// The target, from the root of the repository.
    pub path: String,
    /// What follows the `#`.
    pub anchor: Option<String>,
}

/// The links of the document at `path`. Links to other sites are left out, and so is everything in code.
pub fn links(path: &str, text: &str) -> Vec<Link> {
    let lines: Vec<&str> = prose_lines(text).collect();
    let mut found = Vec::new();
    // Inline code can span lines, but not paragraphs.
    for paragraph in lines.join("\n").split("\n\n") {
        let without_code: String = paragraph.split('`').step_by(2).collect();
        let targets = without_code.split("](").skip(1).filter_map(|rest| rest.split(')').next());
        found.extend(targets.filter_map(|target| resolve(path, target)));
    }
    found
}

/// The anchors of a document's headings, as GitHub and mdBook make them.
pub fn anchors(text: &str) -> Vec<String> {
    let mut found: Vec<String> = Vec::new();
    for line in prose_lines(text).filter(|line| line.starts_with('#')) {
        let Some(heading) = line.trim_start_matches('#').strip_prefix(' ') else { continue };
        let mut slug = heading.trim().to_lowercase().replace(' ', "-");
        slug.retain(|c| c.is_alphanumeric() || c == '-' || c == '_');
        let mut anchor = slug.clone();
        let mut repeats = 0;
        while found.contains(&anchor) {
            repeats += 1;
            anchor = format!("{slug}-{repeats}");
        }
        found.push(anchor);
    }
    found
}

/// The lines outside fenced blocks.
pub(crate) fn prose_lines(text: &str) -> impl Iterator<Item = &str> {
    let mut fenced = false;
    text.lines().filter(move |line| {
        let is_fence = line.trim_start().starts_with("```");
        fenced ^= is_fence;
        !fenced && !is_fence
    })
}

fn resolve(from: &str, target: &str) -> Option<Link> {
    if target.contains("://") || target.starts_with("mailto:") {
        return None;
    }
    let (file, anchor) = match target.split_once('#') {
        Some((file, anchor)) => (file, Some(anchor.to_owned())),
        None => (target, None),
    };
    let mut parts: Vec<&str> = from.split('/').collect();
    if !file.is_empty() {
        parts.pop();
    }
    for part in file.split('/') {
        match part {
            "." | "" => {}
            ".." => {
                parts.pop();
            }
            name => parts.push(name),
        }
    }
    Some(Link { path: parts.join("/"), anchor })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_are_resolved_from_their_page() {
        let text = "[`a`](../b.md#c), [here](#d), [web](https://x.y/z), `[code](e.md)`\n```\n[fenced](f.md)\n```\n![g](g.svg)";
        let link =
            |path: &str, anchor: Option<&str>| Link { path: path.into(), anchor: anchor.map(String::from) };
        let wanted =
            [link("docs/b.md", Some("c")), link("docs/x/page.md", Some("d")), link("docs/x/g.svg", None)];
        assert_eq!(links("docs/x/page.md", text), wanted);
    }

    #[test]
    fn anchors_drop_punctuation_and_number_repeats() {
        let text = "# Look around: `make up`\n```\n# a comment\n```\n## `depends_on`\n## Why?\n### Why\n#1 is no heading";
        assert_eq!(anchors(text), ["look-around-make-up", "depends_on", "why", "why-1"]);
    }
}
