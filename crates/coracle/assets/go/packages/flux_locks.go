// Locks files against other goroutines, which is how Flux's elected leader guards its artifacts. WASI cannot lock
// files against other processes.

package filelock

import (
	"os"
	"sync"
)

type lockType int

const readLock, writeLock lockType = 0, 1

type heldLock struct {
	file os.FileInfo
	kind lockType
}

var (
	changed = sync.NewCond(new(sync.Mutex))
	held    = map[File]heldLock{}
)

func lock(owner File, kind lockType) error {
	file, err := owner.Stat()
	if err != nil {
		return err
	}
	changed.L.Lock()
	defer changed.L.Unlock()
	for conflicts(file, kind) {
		changed.Wait()
	}
	held[owner] = heldLock{file, kind}
	return nil
}

func conflicts(file os.FileInfo, kind lockType) bool {
	for _, other := range held {
		if os.SameFile(file, other.file) && (kind == writeLock || other.kind == writeLock) {
			return true
		}
	}
	return false
}

func unlock(owner File) error {
	changed.L.Lock()
	defer changed.L.Unlock()
	delete(held, owner)
	changed.Broadcast()
	return nil
}

func isNotSupported(err error) bool { return err == ErrNotSupported }
