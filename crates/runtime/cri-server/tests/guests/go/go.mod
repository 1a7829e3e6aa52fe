module coracle.dev/guest

go 1.27

require coracle.dev/dial v0.0.0

replace coracle.dev/dial => ../../../../../../wasm-samples/examples/go-dial
