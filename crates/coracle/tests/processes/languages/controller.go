// Added to the Go template. Checks what controllers need besides the network.
package main

import (
	"os"
	"os/user"
	"time"

	"github.com/fsnotify/fsnotify"
)

func controller() {
	must(os.Executable())
	must(user.Current())
	must(os.UserHomeDir())
	must(time.LoadLocation("Europe/Rome"))

	// Updates a volume as the kubelet does. All versions have the same size.
	dir := must(os.MkdirTemp("", "")) + "/"
	publish := func(version string) {
		must(0, os.Mkdir(dir+version, 0o700))
		must(0, os.WriteFile(dir+version+"/tls.crt", []byte(version), 0o600))
		must(0, os.Symlink(version, dir+"..data_tmp"))
		must(0, os.Rename(dir+"..data_tmp", dir+"..data"))
	}
	publish("..1")
	must(0, os.Symlink("..data/tls.crt", dir+"tls.crt"))
	watcher := must(fsnotify.NewWatcher())
	next := func(op fsnotify.Op, name string) {
		event := <-watcher.Events
		expect(event.Has(op) && event.Name == dir+name, event)
	}
	expect(os.IsNotExist(watcher.Add(dir + "missing")))
	must(0, watcher.Add(dir))
	must(0, watcher.Add(dir+"tls.crt"))
	publish("..2")
	next(fsnotify.Create, "..2")
	next(fsnotify.Create, "..data")
	next(fsnotify.Chmod, "tls.crt")
	next(fsnotify.Remove, "tls.crt")

	must(0, watcher.Add(dir+"tls.crt"))
	must(0, os.WriteFile(dir+"tls.crt", nil, 0o600))
	next(fsnotify.Write, "tls.crt")
	must(0, watcher.Close())
	_, isOpen := <-watcher.Events
	expect(!isOpen && watcher.Add(dir) == fsnotify.ErrClosed)
}
