#!/bin/sh
# Builds guest-p2.wasm, guest-p3.wasm, and guest-p1.wasm, which is guest-p2.wasm as a core module. Requires the
# wasm32-wasip1 and wasm32-wasip2 targets.
set -eu
cd "$(dirname "$0")"
cargo_home=${CARGO_HOME:-$HOME/.cargo}
# Keep local paths out of panic messages. The replacements have the same length, so offsets stay valid.
redactions=
for path in "$("${RUSTC:-rustc}" --print sysroot)" "$cargo_home" "$cargo_home"/registry/src/*; do
    case $path in "$cargo_home"/registry/*) path=${path##*/} ;; esac
    redactions="${redactions}s#$path#$(printf '%s' "$path" | sed 's/./_/g')#g;"
done
# The guest's WIT dependencies are the host's definitions. Its files of fermyon:spin are joined into one package.
rm -rf wit/deps && mkdir -p wit/deps
cp ../../wit/wasi-keyvalue-0.2.0-draft2.wit ../../wit/wasi-blobstore-0.2.0-draft/blobstore.wit wit/deps
cp ../../wit/wasi-blobstore-0.2.0-draft/deps/io.wit wit/deps
{
    echo 'package fermyon:spin@2.0.0;'
    sed '/^package/d; /^world/,/^}/d' ../../wit/fermyon-spin-*.wit
    echo 'interface variables {
        variant error { invalid-name(string), undefined(string), provider(string), other(string) }
        get: func(name: string) -> result<string, error>;
    }'
} > wit/deps/spin.wit
build() { # target, feature, name
    cargo build --quiet --release --target "$1" --features "$2"
    LC_ALL=C sed "$redactions" "${CARGO_TARGET_DIR:-target}/$1/release/guest.wasm" > "$3.wasm"
}
build wasm32-wasip1 p2 guest-p1
build wasm32-wasip2 p2 guest-p2
build wasm32-wasip2 p3 guest-p3
