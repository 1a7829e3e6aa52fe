#!/bin/sh
# Verifies and installs a Coracle release. Does not require root.
set -eu

# These two values are filled in when a release is packaged.
release_url=''
release_key=''

usage() {
    cat <<'END'
usage: install.sh [--from URL|DIR] [--prefix DIR] [--public-key KEY] [--agent]

  --from        release URL or directory             [$CORACLE_DOWNLOAD_URL; this script's release]
  --prefix      installation prefix                  [$CORACLE_PREFIX; ~/.local, or /usr/local for root]
  --public-key  require this minisign signing key    [$CORACLE_PUBLIC_KEY]
  --agent       install the agent-only binary, without the control plane

The tarball is always checked against SHA256SUMS. The signature of SHA256SUMS is verified if minisign is installed.
END
}

log() { printf '%s\n' "$*" >&2; }
fail() { log "error: $*"; exit 1; }
have() { command -v "$1" >/dev/null 2>&1; }

fetch() {
    case $from in
        *://*)
            if have curl; then curl -fsSL --retry 3 -o "$work/$1" "$from/$1"
            elif have wget; then wget -q -O "$work/$1" "$from/$1"
            else fail "curl or wget is required"
            fi ;;
        *) cp "$from/$1" "$work/$1" ;;
    esac || fail "failed to fetch $from/$1"
}

check_signature() {
    if [ -z "$key$release_key" ]; then
        log "note: skipping signature verification: no public key is configured"
    elif have minisign; then
        fetch SHA256SUMS.sig
        minisign -V -q -P "${key:-$release_key}" -m "$work/SHA256SUMS" -x "$work/SHA256SUMS.sig" ||
            fail "failed to verify the signature of SHA256SUMS with key ${key:-$release_key}"
    elif [ -n "$key" ]; then
        fail "minisign is required to verify the signature"
    else
        log "note: skipping signature verification: minisign is not installed"
    fi
}

sha256() {
    if have sha256sum; then sha256sum; else shasum -a 256; fi < "$1" | cut -d' ' -f1
}

# Sets $target to the suffix of this machine's tarball.
detect_target() {
    case $(uname -sm) in
        'Linux x86_64' | 'Linux amd64') arch=x86_64 ;;
        'Linux aarch64' | 'Linux arm64') arch=aarch64 ;;
        *) fail "unsupported platform $(uname -sm): expected Linux on x86-64 or arm64" ;;
    esac
    case $(ldd --version 2>&1) in
        *musl*) fail "unsupported C library: this system uses musl, and Coracle requires glibc 2.17 or later" ;;
    esac
    target=$arch-unknown-linux-gnu$variant
}

# Unpacks the tarball for $target and sets $unpacked to its directory.
unpack() {
    line=$(grep "^[0-9a-f]*  coracle-[0-9a-z.-]*-$target\\.tar\\.gz\$" "$work/SHA256SUMS") ||
        fail "$from has no binary for $target"
    name=${line##* }
    fetch "$name"
    [ "$(sha256 "$work/$name")" = "${line%% *}" ] || fail "checksum mismatch for $name"
    tar -xzof "$work/$name" -C "$work"
    unpacked=$work/${name%.tar.gz}
    "$unpacked/coracle" version >/dev/null </dev/null || fail "the binary for $target does not run on this machine"
}

main() {
    # When run from a release directory rather than a pipe, install from that directory.
    if [ "${0##*/}" = install.sh ] && [ -f "$(dirname "$0")/SHA256SUMS" ]; then release_url=$(dirname "$0"); fi
    from=${CORACLE_DOWNLOAD_URL:-$release_url} prefix=${CORACLE_PREFIX:-} key=${CORACLE_PUBLIC_KEY:-} variant=''
    while [ $# -gt 0 ]; do
        case $1 in
            --from) from=${2:?--from requires a value} ;;
            --prefix) prefix=${2:?--prefix requires a value} ;;
            --public-key) key=${2:?--public-key requires a value} ;;
            --agent) variant=-agent; shift; continue ;;
            -h | --help) usage; exit ;;
            *) usage >&2; fail "unknown argument $1" ;;
        esac
        shift 2
    done
    [ -n "$from" ] || fail "no release location specified: pass --from URL or --from DIR"
    from=${from%/}
    detect_target
    if [ -z "$prefix" ]; then
        if [ "$(id -u)" = 0 ]; then prefix=/usr/local; else prefix=$HOME/.local; fi
    fi

    # Stage next to the destination: /tmp may be noexec, and a rename can replace a running binary.
    mkdir -p "$prefix/bin" "$prefix/share"
    work=$(mktemp -d "$prefix/bin/.coracle.XXXXXX")
    trap 'rm -rf "$work"' EXIT
    trap 'exit 1' HUP INT TERM
    fetch SHA256SUMS
    check_signature
    unpack

    mkdir -p "$prefix/share/doc/coracle"
    cp "$unpacked/LICENSE" "$unpacked/THIRD-PARTY-LICENSES.txt" "$unpacked/sbom.cdx.json" "$prefix/share/doc/coracle"
    # Install files individually: directories such as /usr/local/share/man may be symlinks.
    # A release of only agent-only binaries has none.
    mkdir -p "$unpacked/share"
    (cd "$unpacked/share" && find . -type f) | while read -r file; do
        mkdir -p "$prefix/share/${file%/*}"
        cp "$unpacked/share/$file" "$prefix/share/$file"
    done
    mv -f "$unpacked/coracle" "$prefix/bin"
    log "installed ${unpacked##*/} as $prefix/bin/coracle"
    case :$PATH: in *:"$prefix/bin":*) ;; *) log "note: $prefix/bin is not on PATH" ;; esac
}

# Keep this call last so that a partially downloaded script does nothing.
main "$@"
