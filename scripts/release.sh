#!/usr/bin/env bash
# Makes a release in target/releases, which a web server can serve as it is (docs/reference/releases.md).
#
#   release.sh programs   the command line for this system and, on Linux, the packages
#   release.sh sbom       the bill of materials of those packages
#   release.sh manual     the manual, after `make docs`
#   release.sh sign       install.sh, the checksums of all files, and their signature
#
# RELEASE_URL is the address at which the release will be published, and SIGNING_KEY the file of a private SSH key.
# Its public key has to be in RELEASE_KEYS. Tests also set VERSION, RELEASES, CLI and the variables of package.sh.
set -euo pipefail
cd "$(dirname "$0")/.."
umask 022

fail() {
    echo "release: $*" >&2
    exit 1
}

built=$(awk -F'"' '/^version = / { print $2; exit }' Cargo.toml)
version=${VERSION:-$built}
[ "$version" = "$built" ] || [ -n "${PROGRAM:-}" ] || fail "Cargo.toml has the version $built, not $version"
releases=${RELEASES:-target/releases}
out=$releases/download/v$version
keys=${RELEASE_KEYS:-packaging/release-keys.pub}
case $(uname -m) in x86_64) architecture=amd64 ;; *) architecture=arm64 ;; esac
mkdir -p "$out"
work=$(mktemp -d "$releases/work.XXXXXX")
trap 'rm -rf "$work"' EXIT

check_settings() {
    [[ ${RELEASE_URL:-} =~ ^https?://[^\'[:space:]]*[^/\']$ ]] || fail "set RELEASE_URL to the address of the releases, without a slash at its end"
    public_keys=$(awk '$1 ~ /^(ssh|ecdsa|sk)-/ { print $1, $2 }' "$keys")
    [ -n "$public_keys" ] || fail "$keys has no public key, so hosts could install no upgrade. Add the key that signs releases"
}

programs() {
    check_settings
    export HOLDFAST_RELEASE_URL=$RELEASE_URL HOLDFAST_RELEASE_KEYS=$public_keys
    local system=macos level=-9
    if [ "$(uname -s)" = Linux ]; then
        system=linux
        OUT=$work COMPRESSION=${COMPRESSION:-xz} scripts/package.sh "$version" >/dev/null
        mv "$work"/*.deb "$out/"
    fi
    [ -n "${CLI:-}" ] || cargo build --locked --release -p holdfast --no-default-features --target-dir target/laptop
    strip -o "$work/holdfast" "${CLI:-target/laptop/release/holdfast}"
    cp LICENSE-APACHE LICENSE-MIT "$work/"
    [ "${COMPRESSION:-}" != none ] || level=-1
    tar -C "$work" -cf - holdfast LICENSE-APACHE LICENSE-MIT | gzip -n $level >"$out/holdfast_${version}_${system}_$architecture.tar.gz"
}

# Prints `TYPE NAME VERSION [LICENCE]` for all that is in the packages. A type is that of a package URL.
components() {
    cargo tree --locked -p holdfast -p holdfast-guest --edges normal,no-proc-macro --prefix none --format '{p} {l}' |
        sed -e '/ (\//d' -e 's/ (\*)$//' -e 's| */ *| OR |g' -ne 's/^\([^ ]*\) v/cargo \1 /p'
    sed -n 's/^[^# ]* \(@\{0,1\}[^@ ]*\)@\([^ ]*\) .*/npm \1 \2/p' crates/server/console/libraries.txt
    # The copyright files of these packages end with a list of what they were made from.
    for package in "$out"/holdfast-*_"$architecture".deb; do
        local name=${package##*/holdfast-}
        dpkg-deb --fsys-tarfile "$package" | tar -xO "./usr/share/doc/holdfast-${name%%_*}/copyright" |
            tail -n "+$(($(wc -l <"packaging/${name%%_*}/copyright") + 1))" |
            awk '{ print ($1 == "buildah" ? "conda" : "deb/debian"), $1, $2 }'
    done
}

sbom() {
    components | sort -u | jq --raw-input --null-input --arg version "$version" '{
        bomFormat: "CycloneDX", specVersion: "1.5", version: 1,
        metadata: { component: { type: "application", name: "holdfast", version: $version } },
        components: [inputs | split(" ") | (.[3:] | join(" ")) as $licence
            | { type: "library", name: .[1], version: .[2], purl: "pkg:\(.[0])/\(.[1] | split("/") | map(@uri) | join("/"))@\(.[2] | @uri)" }
            + if $licence == "" then {} else { licenses: [{ expression: $licence }] } end]
    }' >"$out/holdfast_${version}_$architecture.cdx.json"
}

manual() {
    tar -C target -czf "$out/holdfast-manual_$version.tar.gz" --transform "s/^book/holdfast-manual/" book
}

sign() {
    check_settings
    [ -r "${SIGNING_KEY:-}" ] || fail "set SIGNING_KEY to the file of the private SSH key that signs releases"
    KEYS=$public_keys awk -v quote="'" '
        /^release_url=/ { print "release_url=" quote ENVIRON["RELEASE_URL"] quote; next }
        /^keys=/ { print "keys=" quote ENVIRON["KEYS"] quote; next }
        /^\. / { while ((getline line <"packaging/installer/release.sh") > 0) print line; next }
        { print }' install.sh >"$out/install.sh"
    echo "$version" >"$out/VERSION"
    rm -f "$out"/SHA256SUMS*
    (cd "$out" && sha256sum -- *) >"$work/SHA256SUMS"
    ssh-keygen -q -Y sign -n holdfast-release -f "$SIGNING_KEY" "$work/SHA256SUMS"
    # shellcheck disable=SC2001 # Each line gets the prefix.
    sed 's/^/holdfast /' <<<"$public_keys" >"$work/signers"
    ssh-keygen -Y verify -f "$work/signers" -I holdfast -n holdfast-release -s "$work/SHA256SUMS.sig" <"$work/SHA256SUMS" >/dev/null ||
        fail "the public key of $SIGNING_KEY is not in $keys"
    mv "$work"/SHA256SUMS* "$out/"
    # GitHub has this address by itself.
    mkdir -p "$releases/latest"
    newest=$(cat "$releases"/download/*/VERSION | sort -V | tail -n1)
    ln -sfn "../download/v$newest" "$releases/latest/download"
    echo "$out"
}

case ${1:-} in
programs | sbom | manual | sign) "$1" ;;
*) fail "usage: release.sh programs|sbom|manual|sign" ;;
esac
