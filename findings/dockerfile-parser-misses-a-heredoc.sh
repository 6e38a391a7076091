#!/usr/bin/env bash
# Crate parse-dockerfile 0.1.9: a heredoc is recognised only if it directly follows RUN, and not after a command.
#
# `RUN <<EOF` is read. With `RUN python3 <<EOF` or `RUN cat <<EOF > file`, which are just as valid, the crate takes the
# first line of the heredoc for an instruction, and refuses the whole file with "unknown instruction".
#
# Way round: none with the crate's options.
#
# Needs cargo. Fails when the behaviour has changed.
set -euo pipefail
place=$(mktemp -d)
trap 'rm -rf "$place"' EXIT
cd "$place"
mkdir src
cat >Cargo.toml <<'TOML'
[package]
name = "look"
version = "0.0.0"
edition = "2021"
[dependencies]
parse-dockerfile = { version = "=0.1.9", default-features = false }
[workspace]
TOML
cat >src/main.rs <<'RUST'
fn main() {
    for start in ["RUN <<EOF", "RUN python3 <<EOF", "RUN cat <<EOF > /greeting"] {
        match parse_dockerfile::parse(&format!("FROM python\n{start}\nexit\nEOF\n")) {
            Ok(file) => println!("{start}: {} instructions", file.instructions.len()),
            Err(error) => println!("{start}: {error}"),
        }
    }
}
RUST
cargo run --quiet | tee seen
diff - seen <<'SEEN' || { echo "parse-dockerfile behaves otherwise now" >&2; exit 1; }
RUN <<EOF: 2 instructions
RUN python3 <<EOF: unknown instruction 'exit' at line 3 column 1
RUN cat <<EOF > /greeting: unknown instruction 'exit' at line 3 column 1
SEEN
