// The commands of go_dependencies.rs. `drivers` also passes on Linux, with the original drivers.
package main

import (
	"fmt"
	"net/http"
	"os"
)

func main() {
	if len(os.Args) < 2 {
		http.HandleFunc("/", func(http.ResponseWriter, *http.Request) {})
		panic(http.ListenAndServe(":8080", nil))
	}
	switch action := os.Args[1]; action {
	case "drivers":
		mattn()
		modernc()
	case "system":
		unsupportedOptions()
		system()
	default:
		transact(action, os.Args[2], os.Args[3])
	}
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func equal(actual, expected any) {
	if actual != expected {
		panic(fmt.Sprintf("expected %#v, got %#v", expected, actual))
	}
}
