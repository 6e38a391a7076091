//! Finds the text of one element of a page, so that a snapshot holds a message and not its markup.

/// Elements whose tags do not separate words.
const INLINE: [&str; 5] = ["a", "code", "span", "strong", "time"];

/// Returns the text of an element, without tags and entities: `element_text(page, &["id=\"state\"", "<p>"])`.
///
/// Each marker is searched from where the previous one begins. The last marker is a part of the element's opening tag, or
/// of the text that follows that tag. The element must not contain another element with the same name.
///
/// # Panics
/// If the page lacks a marker.
#[track_caller]
pub fn element_text(page: &str, markers: &[&str]) -> String {
    let mut position = 0;
    for marker in markers {
        let Some(offset) = page[position..].find(marker) else { panic!("no {marker} in {page}") };
        position += offset;
    }
    if !page[position..].starts_with('<') {
        position = page[..position].rfind('<').expect("the marker is in an element");
    }
    let rest = &page[position + 1..];
    let end = rest.find(&format!("</{}>", tag_name(rest))).expect("the element is closed");
    let mut text = String::new();
    for part in rest[..end].split('<') {
        let (tag, content) = part.split_once('>').expect("a tag ends");
        if !INLINE.contains(&tag_name(tag)) {
            text.push(' ');
        }
        text.push_str(content);
    }
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
    text.replace("&quot;", "\"").replace("&lt;", "<").replace("&gt;", ">").replace("&amp;", "&")
}

/// The name of the opening or closing tag with which `tag` begins, after its `<`.
fn tag_name(tag: &str) -> &str {
    tag.trim_start_matches('/').split([' ', '>']).next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_element_by_attribute_tag_or_text() {
        let page =
            "<p>one</p><dl id=\"facts\"><dt>Name</dt><dd><a href=\"/\">&lt;b&gt;</a>.</dd></dl><p>two</p>";
        assert_eq!(element_text(page, &["id=\"facts\""]), "Name <b>.");
        assert_eq!(element_text(page, &["id=\"facts\"", "<p>"]), "two");
        assert_eq!(element_text(page, &["one"]), "one");
    }
}
