#!/bin/sh
# Builds guest-p2.wasm and guest-p3.wasm. Requires the wasm32-wasip2 target.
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
for version in p2 p3; do
    cargo build --quiet --release --target wasm32-wasip2 --features $version
    LC_ALL=C sed "$redactions" "${CARGO_TARGET_DIR:-target}/wasm32-wasip2/release/guest.wasm" > guest-$version.wasm
done
