// Uses the locks that Coracle provides for SQLite: while NAME is open with O_NOFOLLOW, creating and removing the
// directory NAME.lock takes and releases a lock that ends with the process. Read locks are exclusive too.

package filelock

import (
	"os"
	"syscall"
	"time"
)

type lockType int

const readLock, writeLock lockType = 0, 1

const retryInterval = 100 * time.Millisecond

func lock(owner File, _ lockType) error {
	file, err := os.OpenFile(owner.Name(), os.O_RDWR|syscall.O_NOFOLLOW, 0)
	if err != nil {
		return err
	}
	// Closing the file does not release the lock.
	defer file.Close()
	for {
		if err := os.Mkdir(owner.Name()+".lock", 0o700); !os.IsExist(err) {
			return err
		}
		time.Sleep(retryInterval)
	}
}

func unlock(owner File) error { return syscall.Rmdir(owner.Name() + ".lock") }

func isNotSupported(err error) bool { return err == ErrNotSupported }
