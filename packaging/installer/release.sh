# shellcheck shell=sh
# Downloads files of a release, and checks their signature. `install.sh`, `holdfast setup` and upgrades all use this.
#
# A release has the file SHA256SUMS, which is signed with `ssh-keygen -Y sign`. The name of each package in it has the
# version and the architecture, so the signature of one release is of no use for another.

# The most that one download may write, in blocks of 512 bytes, and the most seconds that it may take.
DOWNLOAD_BLOCKS_MAX=1048576
DOWNLOAD_SECONDS_MAX=900

fail() {
    printf '%s\n' "$*" >&2
    exit 1
}

is_version() {
    case $1 in
    *[!0-9.]* | *.*.*.*) return 1 ;;
    [0-9]*.[0-9]*.[0-9]*) return 0 ;;
    *) return 1 ;;
    esac
}

# download URL FILE. A minimal Debian has no curl, but apt has a downloader of its own.
# Neither follows a redirect from HTTPS to plain HTTP, which is what most services of the host itself speak.
download() {
    case $1 in http://* | https://*) ;; *) fail "$1 does not begin with https:// or http://." ;; esac
    rm -f "$2"
    download_error=$(
        ulimit -f $DOWNLOAD_BLOCKS_MAX
        if command -v curl >/dev/null; then
            curl --fail --silent --show-error --globoff --location --proto-redir "=${1%%:*},https" \
                --connect-timeout 20 --speed-time 60 --max-time $DOWNLOAD_SECONDS_MAX --output "$2" "$1"
        else
            timeout $DOWNLOAD_SECONDS_MAX /usr/lib/apt/apt-helper -qq -o APT::Sandbox::User=root download-file "$1" "$2"
        fi 2>&1
    ) || fail "$1 could not be downloaded (${download_error:-it is too large or too slow})."
}

# newest_version RELEASE_URL DIR prints the version of the newest release.
newest_version() {
    download "$1/latest/download/VERSION" "$2/VERSION"
    newest=$(head -c 64 "$2/VERSION")
    is_version "$newest" || fail "$1/latest/download/VERSION does not name a version."
    echo "$newest"
}

# public_keys TEXT prints the keys in the text, without comments.
public_keys() {
    printf '%s\n' "$1" | awk '$1 ~ /^(ssh|ecdsa|sk)-/ { print $1, $2 }'
}

sha256_of() {
    if command -v sha256sum >/dev/null; then sha256sum; else shasum -a 256; fi <"$1" | cut -d' ' -f1
}

# fetch_signed RELEASE_URL VERSION KEYS DIR FILE… puts the files into DIR. KEYS has one public key on each line.
fetch_signed() {
    release=$1/download/v$2 into=$4
    command -v ssh-keygen >/dev/null || fail "ssh-keygen is missing, which checks signatures. Install the package openssh-client."
    public_keys "$3" | sed 's/^/holdfast /' >"$into/signers"
    [ -s "$into/signers" ] || fail "There is no public key to check the signature of the release with."
    download "$release/SHA256SUMS" "$into/SHA256SUMS"
    download "$release/SHA256SUMS.sig" "$into/SHA256SUMS.sig"
    ssh-keygen -Y verify -f "$into/signers" -I holdfast -n holdfast-release -s "$into/SHA256SUMS.sig" \
        <"$into/SHA256SUMS" >/dev/null 2>&1 || fail "The release at $release is not signed by a key that this machine trusts."
    shift 4
    for file; do
        sum=$(awk -v file="$file" '$2 == file { print $1 }' "$into/SHA256SUMS")
        [ -n "$sum" ] || fail "The release at $release has no $file."
        download "$release/$file" "$into/unchecked"
        [ "$(sha256_of "$into/unchecked")" = "$sum" ] || fail "$release/$file differs from the file that was signed."
        mv "$into/unchecked" "$into/$file" || fail "$into/$file could not be written."
    done
}
