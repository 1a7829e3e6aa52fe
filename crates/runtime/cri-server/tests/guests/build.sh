#!/bin/sh
# Builds the non-Rust test guests into this directory.
# Requires `go`, `zig` and `npm`.
set -eu
cd "$(dirname "$0")"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

(cd go && GOOS=wasip1 GOARCH=wasm go build -trimpath -ldflags='-s -w' -o "$work/go.wasm" .)
gzip -9 -n < "$work/go.wasm" > go.wasm.gz
zig cc --target=wasm32-wasi -Oz -s c/main.c -o c.wasm
zig cc --target=wasm32-wasi -Oz -s c/processes.c -o processes.wasm
zig build-exe zig/main.zig -target wasm32-wasi -O ReleaseSmall -femit-bin=zig.wasm

cp assemblyscript/main.ts "$work"
(cd "$work" && npm install --silent --no-save assemblyscript @assemblyscript/wasi-shim &&
    npx asc main.ts --config node_modules/@assemblyscript/wasi-shim/asconfig.json -O -o as.wasm)
cp "$work/as.wasm" assemblyscript.wasm
chmod 644 ./*.wasm
rm -f ./*.o
