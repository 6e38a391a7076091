#!/usr/bin/env bash
# Crate rcgen 0.14.12: `KeyPair::generate` makes a key on the curve P-384. In 0.14.10 it made one on P-256.
#
# So a plain `cargo update` changes the keys of all new certificates, and the compiler says nothing. A TLS client that
# offers only signatures with P-256 can no longer connect.
#
# Way round: name the algorithm with `KeyPair::generate_for`.
#
# Needs cargo. Fails when the behaviour has changed.
set -euo pipefail
place=$(mktemp -d)
trap 'rm -rf "$place"' EXIT
cd "$place"
mkdir src
cat >src/main.rs <<'RUST'
fn main() {
    println!("{:?}", rcgen::KeyPair::generate().unwrap().algorithm());
}
RUST
for version in 0.14.10 0.14.12; do
    cat >Cargo.toml <<TOML
[package]
name = "look"
version = "0.0.0"
edition = "2024"
[dependencies]
rcgen = { version = "=$version", default-features = false, features = ["ring"] }
[workspace]
TOML
    echo "$version: $(cargo run --quiet)"
done | tee seen
diff - seen <<'SEEN' || { echo "rcgen behaves otherwise now" >&2; exit 1; }
0.14.10: PKCS_ECDSA_P256_SHA256
0.14.12: PKCS_ECDSA_P384_SHA384
SEEN
