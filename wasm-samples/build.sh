#!/bin/sh
# Builds the guests into prebuilt/ and conformance/, and records source and module digests in the
# SOURCES file of each directory. Tests in crates/node/images use the digests to detect stale modules.
#
# Requires the wasm32-wasip1 and wasm32-wasip2 targets:
#     rustup target add wasm32-wasip1 wasm32-wasip2
# Alternatively, set RUSTC to a compiler that has them.
set -eu
cd "$(dirname "$0")"

# Keep local paths out of panic messages.
RUSTFLAGS="--remap-path-prefix=$(pwd)=/samples --remap-path-prefix=${CARGO_HOME:-$HOME/.cargo}=/cargo"
export RUSTFLAGS

# A locally built standard library embeds its source paths. Overwrite them with strings of the same
# length so that offsets in the module stay valid.
compiler="$("${RUSTC:-rustc}" --print sysroot)/lib/rustlib/src/rust"
cargo_home="${CARGO_HOME:-$HOME/.cargo}"
redactions=
for path in "$compiler" "$cargo_home" $(ls "$cargo_home/registry/src"); do
    redactions="${redactions}s#$path#$(printf '%s' "$path" | sed 's/./_/g')#g;"
done

# Prints a combined SHA-256 digest of a package directory and any shared files.
sources_of() { # directory, shared files
    { find "$1" -type f; shift; printf '%s\n' "$@"; } | sed '/^$/d' | LC_ALL=C sort |
        xargs sha256sum | sha256sum | cut -d' ' -f1
}

install_module() { # path in the target directory, destination
    LC_ALL=C sed "$redactions" "${CARGO_TARGET_DIR:-target}/$1" > "$2"
    chmod 644 "$2"
}

build() { # target, package, artifact name
    cargo build --quiet --locked --release --target "$1" -p "$2"
    install_module "$1/release/$3" "prebuilt/$2.wasm"
}

# Runs a build with maximum size optimization, for the large modules.
smallest() {
    CARGO_PROFILE_RELEASE_OPT_LEVEL=z "$@"
}

[ -f Cargo.lock ] || cargo generate-lockfile
mkdir -p prebuilt
build wasm32-wasip2 caller caller.wasm
build wasm32-wasip1 cli cli.wasm
smallest build wasm32-wasip2 coreutils coreutils.wasm
build wasm32-wasip2 counter counter.wasm
build wasm32-wasip1 crash crash.wasm
smallest build wasm32-wasip2 curl curl.wasm
build wasm32-wasip2 either either.wasm
build wasm32-wasip2 graceful graceful.wasm
build wasm32-wasip2 hello hello.wasm
build wasm32-wasip2 memhog memhog.wasm
build wasm32-wasip2 nginx nginx.wasm
build wasm32-wasip2 pause pause.wasm
build wasm32-wasip2 policy policy.wasm
build wasm32-wasip1 spin spin.wasm
build wasm32-wasip2 tcp-echo tcp-echo.wasm
smallest build wasm32-wasip2 toolbox toolbox.wasm

{
    echo "# <sample> <sha256 of its sources> <sha256 of its module>; written by build.sh"
    for sample in caller cli coreutils counter crash curl either graceful hello memhog nginx pause policy spin tcp-echo toolbox; do
        for group in examples images test-guests; do
            [ -d "$group/$sample" ] && break
        done
        echo "$sample $(sources_of "$group/$sample" Cargo.lock Cargo.toml) $(sha256sum "prebuilt/$sample.wasm" | cut -d' ' -f1)"
    done
} > prebuilt/SOURCES

# The tutorials' applications are not embedded either.
for application in guestbook sensor shortener; do
    cargo build --quiet --locked --release --target wasm32-wasip2 --manifest-path "tutorial/$application/Cargo.toml" \
        --target-dir "${CARGO_TARGET_DIR:-target}"
done
install_module wasm32-wasip2/release/guestbook.wasm tutorial/guestbook/guestbook.wasm
install_module wasm32-wasip2/release/sensor.wasm tutorial/sensor.wasm
install_module wasm32-wasip2/release/shortener.wasm tutorial/shortener.wasm

# agnhost is used only by the conformance tests and is not embedded.
cargo build --quiet --locked --release --target wasm32-wasip2 --manifest-path images/agnhost/Cargo.toml \
    --target-dir "${CARGO_TARGET_DIR:-target}"
install_module wasm32-wasip2/release/agnhost.wasm conformance/agnhost.wasm
{
    echo "# <sample> <sha256 of its sources> <sha256 of its module>; written by build.sh"
    echo "agnhost $(sources_of images/agnhost) $(sha256sum conformance/agnhost.wasm | cut -d' ' -f1)"
} > conformance/SOURCES
ls -l prebuilt conformance
