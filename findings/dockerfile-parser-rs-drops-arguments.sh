#!/usr/bin/env bash
# Crate dockerfile-parser-rs 3.4.0: it reads two kinds of valid instruction without an error, and loses a part of them.
#
# `ENV PORT 80`, the older form without an equals sign, becomes an ENV that sets nothing. Of two `--mount` flags on one
# RUN, only the last is kept.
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
dockerfile-parser-rs = "=3.4.0"
[workspace]
TOML
cat >src/main.rs <<'RUST'
use dockerfile_parser_rs::{Dockerfile, Instruction};

fn main() {
    let text = "FROM python
ENV PORT=80
ENV PORT 80
RUN --mount=type=cache,target=/first --mount=type=cache,target=/second make
";
    let dockerfile: Dockerfile = text.parse().expect("no error");
    for instruction in dockerfile.instructions {
        match instruction {
            Instruction::Env(variables) => println!("ENV {variables:?}"),
            Instruction::Run { mount, .. } => println!("RUN {mount:?}"),
            _ => {}
        }
    }
}
RUST
cargo run --quiet | tee seen
diff - seen <<'SEEN' || { echo "dockerfile-parser-rs behaves otherwise now" >&2; exit 1; }
ENV {"PORT": "80"}
ENV {}
RUN Some("type=cache,target=/second")
SEEN
