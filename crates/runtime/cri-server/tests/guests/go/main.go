// Exercises the Go runtime: grows its heap between system calls, reads its arguments and environment,
// accesses files and sleeps. With the argument "serve", it serves HTTP on the pod's first port. With "get URL", it
// fetches the URL.
package main

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"os"
	"os/signal"
	"path/filepath"
	"time"

	"coracle.dev/dial"
)

func must(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, "failed:", err)
		os.Exit(1)
	}
}

func main() {
	// Register a signal handler, as servers do. Waiting for a signal must not block network I/O or exit.
	_, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	if len(os.Args) > 1 && os.Args[1] == "serve" {
		serve()
	}
	if len(os.Args) > 2 && os.Args[1] == "get" {
		get(os.Args[2])
		return
	}
	size := 0
	for _, variable := range os.Environ() {
		size += len(variable) + 1
	}
	fmt.Println("arguments", len(os.Args), "environment", size)
	heap()
	files()
	before := time.Now()
	time.Sleep(10 * time.Millisecond)
	if before.Year() < 2026 || time.Since(before) < 10*time.Millisecond {
		must(fmt.Errorf("the clock says %v, then %v", before, time.Now()))
	}
	fmt.Println("time ok")
}

func get(url string) {
	client := http.Client{Transport: &http.Transport{DialContext: dial.DialContext}}
	answer, err := client.Get(url)
	must(err)
	text, err := io.ReadAll(answer.Body)
	must(err)
	fmt.Printf("%d %s", answer.StatusCode, text)
}

func heap() {
	var held [][]byte
	for i := 0; i < 400; i++ {
		part := bytes.Repeat([]byte{byte(i)}, 100<<10)
		held = append(held, part)
		_, err := os.Stat("/")
		must(err)
	}
	for i, part := range held {
		if bytes.Count(part, []byte{byte(i)}) != len(part) {
			must(fmt.Errorf("part %d has changed", i))
		}
	}
	fmt.Println("heap ok")
}

func files() {
	dir, err := os.MkdirTemp("", "guest")
	must(err)
	must(os.MkdirAll(filepath.Join(dir, "a", "b"), 0o755))
	name := filepath.Join(dir, "a", "b", "text")
	must(os.WriteFile(name, []byte("one\n"), 0o644))
	file, err := os.OpenFile(name, os.O_APPEND|os.O_WRONLY, 0)
	must(err)
	_, err = file.WriteString("two\n")
	must(err)
	must(file.Close())
	must(os.Symlink("text", filepath.Join(dir, "a", "b", "link")))
	text, err := os.ReadFile(filepath.Join(dir, "a", "b", "link"))
	must(err)
	count := 0
	must(filepath.WalkDir(dir, func(string, fs.DirEntry, error) error { count++; return nil }))
	if string(text) != "one\ntwo\n" || count != 5 {
		must(fmt.Errorf("%q in one of %d files", text, count))
	}
	_, err = os.ReadFile(filepath.Join(dir, "nothing"))
	if !os.IsNotExist(err) {
		must(fmt.Errorf("a file that is not there: %v", err))
	}
	must(os.RemoveAll(dir))
	fmt.Println("files ok")
}

func serve() {
	// Declared container ports are preopened starting at descriptor 3, as in systemd socket activation.
	listener, err := net.FileListener(os.NewFile(3, "port"))
	must(err)
	http.HandleFunc("/", func(answer http.ResponseWriter, request *http.Request) {
		fmt.Fprintf(answer, "%s %s, answered by Go\n", request.Method, request.URL.Path)
	})
	must(http.Serve(listener, nil))
}
