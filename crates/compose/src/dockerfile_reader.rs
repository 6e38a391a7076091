//! Splits a Dockerfile into its instructions.
//!
//! Invariant: the reader refuses nothing, and skips only comments. The user's consent to private base images depends on
//! it, so it must see every instruction that some builder may see. Builders disagree on what a heredoc is, and therefore
//! the lines of a heredoc are read as instructions too.
//!
//! The crate `parse-dockerfile` 0.1.9 was tried. It stops with an error in the heredoc of `RUN python3 <<EOF`, and it
//! misses the flags after a quoted space, as in `COPY --exclude="a b" --from=private`.

/// An instruction of a Dockerfile. Its words keep their quotes, and their variables are not expanded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Instruction {
    /// The first word, in upper case.
    pub keyword: String,
    /// The words after the keyword that begin with `--`, up to the first argument.
    pub flags: Vec<String>,
    pub arguments: Vec<String>,
    /// Whether the instructions after this one may really be the lines of a heredoc.
    pub may_open_heredoc: bool,
}

/// The instructions of a Dockerfile, in their order.
pub fn read_dockerfile(dockerfile: &str) -> Vec<Instruction> {
    let mut instructions = Vec::new();
    for line in joined_lines(dockerfile) {
        let words = words_of(&line);
        let Some((keyword, words)) = words.split_first() else { continue };
        let (flags, arguments) =
            words.split_at(words.iter().take_while(|word| word.starts_with("--")).count());

        instructions.push(Instruction {
            keyword: keyword.to_ascii_uppercase(),
            flags: flags.to_vec(),
            arguments: arguments.to_vec(),
            may_open_heredoc: line.contains("<<"),
        });
    }
    instructions
}

/// The lines of a Dockerfile without comments, each joined with its continuations.
fn joined_lines(dockerfile: &str) -> Vec<String> {
    let dockerfile = dockerfile.trim_start_matches('\u{feff}');
    let mut directives = dockerfile.lines().map(str::trim).take_while(|line| line.starts_with('#'));
    let has_backtick =
        directives.any(|line| line.to_ascii_lowercase().contains("escape") && line.ends_with('`'));
    let escape = if has_backtick { '`' } else { '\\' };

    let mut all = Vec::new();
    let mut current = String::new();
    for line in dockerfile.lines().map(str::trim_end) {
        if line.is_empty() || line.trim_start().starts_with('#') {
            continue;
        }
        current.push_str(line.strip_suffix(escape).unwrap_or(line));
        if !line.ends_with(escape) {
            all.push(std::mem::take(&mut current));
        }
    }
    all.push(current);
    all
}

/// Splits an instruction at the spaces that are neither quoted nor escaped.
fn words_of(line: &str) -> Vec<String> {
    let mut words = Vec::new();
    let mut word = String::new();
    let mut quote = None;
    let mut is_escaped = false;
    for letter in line.chars() {
        match (quote, letter) {
            _ if is_escaped => is_escaped = false,
            (None | Some('"'), '\\' | '`') => is_escaped = true,
            (None, '"' | '\'') => quote = Some(letter),
            (Some(open), _) if open == letter => quote = None,
            (None, _) if letter.is_whitespace() => {
                words.push(std::mem::take(&mut word));
                continue;
            }
            _ => {}
        }
        word.push(letter);
    }

    words.push(word);
    words.retain(|word| !word.is_empty());
    words
}
