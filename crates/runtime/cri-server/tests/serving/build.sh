#!/bin/sh
# Builds serving-p2.wasm, serving-p3.wasm and serving-sockets.wasm. Requires the wasm32-wasip2 target.
set -eu
cd "$(dirname "$0")"
cargo_home=${CARGO_HOME:-$HOME/.cargo}
# Keep local paths out of panic messages. The replacements have the same length, so offsets stay valid.
redactions=
for path in "$("${RUSTC:-rustc}" --print sysroot)" "$cargo_home" "$cargo_home"/registry/src/*; do
    case $path in "$cargo_home"/registry/*) path=${path##*/} ;; esac
    redactions="${redactions}s#$path#$(printf '%s' "$path" | sed 's/./_/g')#g;"
done
build() { # output name, artifact name, options
    output=$1 artifact=$2
    shift 2
    cargo build --quiet --release --target wasm32-wasip2 "$@"
    LC_ALL=C sed "$redactions" "${CARGO_TARGET_DIR:-target}/wasm32-wasip2/release/$artifact.wasm" > "$output"
}
build serving-p2.wasm serving --lib
build serving-sockets.wasm sockets --bin sockets
build serving-p3.wasm serving --lib --features p3
