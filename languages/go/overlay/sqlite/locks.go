// Replaces the lock files of ncruces/go-sqlite3, which would outlive a killed process, with the runtime's locks.
//
// A process locks a database exclusively while any of its connections has a lock. The library coordinates those
// connections itself. In WAL mode they hold a lock until they close, so the WAL index can be private to the process.

package dotlk

import (
	"io/fs"
	"os"
	"strings"
	"sync"
	"syscall"
	"time"
)

const (
	// How long a transaction waits for a backup, and how often it checks. The transaction then fails.
	backupTimeout = 30 * time.Second
	retryInterval = 5 * time.Millisecond
)

// The locked files, by the path of the database.
var held sync.Map

// TryLock locks the database that the lock file NAME.lock stands for. It returns fs.ErrExist on a conflict.
func TryLock(name string) error {
	path := strings.TrimSuffix(name, ".lock")
	file, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		if file, err = os.Open(path); err != nil {
			return err
		}
	}

	err = lock(file)
	// Some guests lock by creating a real directory.
	if info, statErr := os.Lstat(name); err == nil && statErr == nil && info.IsDir() {
		err = syscall.EWOULDBLOCK
	}
	if err == nil {
		held.Store(path, file)
		return nil
	}

	file.Close()
	if err != syscall.EWOULDBLOCK {
		return err
	}
	// The caller retries at once, and goroutines are not preempted.
	time.Sleep(time.Millisecond)
	return fs.ErrExist
}

// LockShm has nothing to do, because the database's lock covers its WAL index.
func LockShm(string) error { return nil }

// Unlock releases what TryLock or LockShm has locked.
func Unlock(name string) error {
	if path, isDatabase := strings.CutSuffix(name, ".lock"); isDatabase {
		if file, isHeld := held.LoadAndDelete(path); isHeld {
			return file.(*os.File).Close()
		}
	}
	return nil
}

// YieldToBackup waits while a backup copies the database that a journal belongs to. SQLite can recover a copy that is
// taken between any two writes, as it does after a crash.
func YieldToBackup(journal string) error {
	for _, suffix := range []string{"-wal", "-journal"} {
		if path, isJournal := strings.CutSuffix(journal, suffix); isJournal {
			if file, isHeld := held.Load(path); isHeld {
				return lock(file.(*os.File))
			}
		}
	}
	return nil
}

func lock(file *os.File) error {
	for deadline := time.Now().Add(backupTimeout); time.Now().Before(deadline); time.Sleep(retryInterval) {
		if err := syscall.CoracleLock(int(file.Fd()), syscall.LOCK_EX); err != syscall.EBUSY {
			return err
		}
	}
	return syscall.EWOULDBLOCK
}
