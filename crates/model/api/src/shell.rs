//! Quotes the words of command lines that users can paste into a shell.

pub use holdfast_types::shell::quoted;

#[cfg(test)]
mod tests {
    use super::*;

    const WORDS: &[(&str, &str)] = &[
        ("two", "two"),
        ("web=3", "web=3"),
        ("http://127.0.0.1:7070", "http://127.0.0.1:7070"),
        ("registry.test/shop@sha256:0a,b+c_d-e%", "registry.test/shop@sha256:0a,b+c_d-e%"),
        ("", "''"),
        ("=ls", "'=ls'"),
        ("a b", "'a b'"),
        ("http://[::1]:7070", "'http://[::1]:7070'"),
        ("it's $HOME", r"'it'\''s $HOME'"),
        ("'", r"''\'''"),
        ("a\nb", "'a\nb'"),
        (r"`id`;#\", r"'`id`;#\'"),
        ("~", "'~'"),
        ("{a,b}*?!", "'{a,b}*?!'"),
        ("größe", "'größe'"),
    ];

    #[test]
    fn quoted_word_round_trips_through_shell() {
        for (word, wanted) in WORDS {
            assert_eq!(quoted(word), *wanted);
            let script = format!("printf %s {}", quoted(word));
            let read = std::process::Command::new("sh").args(["-c", &script]).output().expect("a shell");
            assert_eq!(String::from_utf8_lossy(&read.stdout), *word);
        }
    }
}
