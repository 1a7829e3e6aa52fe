// Checks the Unix names of the overlay, and packages that use them.
package main

import (
	"errors"
	"syscall"

	"github.com/gofrs/flock"
	"github.com/mitchellh/go-ps"
	"github.com/moby/term"
	"golang.org/x/sys/unix"
)

func system() {
	for _, path := range []string{"/data", "/tmp", "/etc/hosts"} {
		var stat unix.Statfs_t
		must(0, unix.Statfs(path, &stat))
		equal(stat.Bsize > 0 && stat.Bavail > 0 && stat.Bavail <= stat.Blocks, true)
	}
	equal(unix.Statfs("/missing", &unix.Statfs_t{}), unix.ENOENT)
	must(0, unix.Access("/data", unix.W_OK))
	equal(unix.Access("/etc/hosts", unix.X_OK), unix.EACCES)

	first := flock.New("/data/flock")
	second := flock.New("/data/flock")
	equal(must(first.TryLock()), true)
	equal(must(second.TryRLock()), false)
	must(0, first.Unlock())
	equal(must(second.TryRLock()), true)

	must(0, unix.Munmap(must(unix.Mmap(-1, 0, 10, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE))))
	_, mmapErr := unix.Mmap(0, 0, 10, unix.PROT_READ, unix.MAP_SHARED)
	_, waitErr := syscall.Wait4(-1, nil, syscall.WNOHANG, nil)
	_, processErr := ps.Processes()
	_, sizeErr := term.GetWinsize(1)
	for _, err := range []error{mmapErr, waitErr, processErr, sizeErr} {
		equal(errors.Is(err, syscall.ENOSYS), true)
	}
	equal(term.IsTerminal(1), false)
}
