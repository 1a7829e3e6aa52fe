module coracle.dev/sqlite

go 1.27.0

require github.com/ncruces/go-sqlite3 v0.39.1

require (
	github.com/ncruces/go-sqlite3-wasm/v6 v6.9.35500 // indirect
	github.com/ncruces/julianday v1.0.0 // indirect
	golang.org/x/sys v0.51.0 // indirect
)
