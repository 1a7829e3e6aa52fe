// WASI has no file locks. etcd's client imports this package, but only its server locks files.

package fileutil

import (
	"os"
	"syscall"
)

var TryLockFile = LockFile

func LockFile(path string, _ int, _ os.FileMode) (*LockedFile, error) {
	return nil, &os.PathError{Op: "flock", Path: path, Err: syscall.ENOSYS}
}
