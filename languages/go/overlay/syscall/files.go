// The Unix functions for files and memory that WASI lacks and Coracle can provide.

package syscall

import (
	"sync"
	"unsafe"
)

const (
	LOCK_SH = 1
	LOCK_EX = 2
	LOCK_NB = 4
	LOCK_UN = 8

	F_OK = 0
	X_OK = 1
	W_OK = 2
	R_OK = 4

	PROT_NONE  = 0
	PROT_READ  = 1
	PROT_WRITE = 2
	PROT_EXEC  = 4

	MAP_FILE      = 0
	MAP_SHARED    = 0x1
	MAP_PRIVATE   = 0x2
	MAP_FIXED     = 0x10
	MAP_ANON      = 0x20
	MAP_ANONYMOUS = MAP_ANON
	MAP_NORESERVE = 0x4000
	MAP_POPULATE  = 0x8000

	EWOULDBLOCK = EAGAIN
)

const (
	// How often a blocking Flock retries. Waiting in the host would block all goroutines.
	lockRetryNanoseconds = 10e6
	statfsBlockBytes     = 4096
	nameBytesMax         = 255
)

// Statfs_t has Linux's fields. Those for the type, inodes and flags are zero.
type Statfs_t struct {
	Type, Bsize                         int64
	Blocks, Bfree, Bavail, Files, Ffree uint64
	Fsid                                Fsid
	Namelen, Frsize, Flags              int64
}

type Fsid struct{ Val [2]int32 }

//go:wasmimport coracle_files fd_lock
func hostLock(fd int32, operation uint32) Errno

//go:wasmimport coracle_files path_space_get
//go:noescape
func hostSpace(path string, space unsafe.Pointer) Errno

//go:wasmimport coracle_permissions path_permissions_get
//go:noescape
func hostPermissions(path string, lookup uint32, permissions unsafe.Pointer) Errno

//go:wasmimport coracle_permissions identity
//go:noescape
func hostIdentity(numbers unsafe.Pointer, count uint32, used unsafe.Pointer) Errno

//go:linkname sleep time.Sleep
func sleep(nanoseconds int64)

// Flock locks a regular file. The lock ends when the descriptor is closed or the process exits.
func Flock(fd, how int) error {
	for {
		err := CoracleLock(fd, how|LOCK_NB)
		switch {
		case err == ENOTSUP:
			return ENOSYS
		case err != EWOULDBLOCK && err != EBUSY:
			return err
		case how&LOCK_NB != 0:
			return EWOULDBLOCK
		}
		sleep(lockRetryNanoseconds)
	}
}

// CoracleLock makes one attempt to lock a file. It returns EBUSY while a backup copies the file. Without LOCK_NB, it
// briefly queues behind other processes, which blocks all goroutines.
func CoracleLock(fd, how int) error { return errnoErr(hostLock(int32(fd), uint32(how))) }

func Statfs(path string, stat *Statfs_t) error {
	if path == "" {
		return ENOENT
	}
	var space struct{ total, free, available uint64 }
	if errno := hostSpace(absolutePath(path), unsafe.Pointer(&space)); errno != 0 {
		return errno
	}
	*stat = Statfs_t{
		Bsize:   statfsBlockBytes,
		Frsize:  statfsBlockBytes,
		Blocks:  space.total / statfsBlockBytes,
		Bfree:   space.free / statfsBlockBytes,
		Bavail:  space.available / statfsBlockBytes,
		Namelen: nameBytesMax,
	}
	return nil
}

// Access checks a file's mode against the container's user. It does not detect read-only mounts.
func Access(path string, mode uint32) error {
	if path == "" {
		return ENOENT
	}
	var file struct{ mode, user, group uint32 }
	if errno := hostPermissions(absolutePath(path), LOOKUP_SYMLINK_FOLLOW, unsafe.Pointer(&file)); errno != 0 {
		return errno
	}
	user, groups, err := containerIdentity()
	if err != nil {
		return err
	}

	granted := file.mode
	for _, group := range groups {
		if group == file.group {
			granted = file.mode >> 3
		}
	}
	if user == file.user {
		granted = file.mode >> 6
	}
	if user == 0 {
		granted = R_OK | W_OK | file.mode | file.mode>>3 | file.mode>>6
	}
	if mode&^granted != 0 {
		return EACCES
	}
	return nil
}

func containerIdentity() (user uint32, groups []uint32, err error) {
	count := uint32(2)
	for {
		numbers := make([]uint32, count)
		if errno := hostIdentity(unsafe.Pointer(&numbers[0]), count, unsafe.Pointer(&count)); errno != 0 {
			return 0, nil, errno
		}
		if int(count) <= len(numbers) {
			return numbers[0], numbers[1:count], nil
		}
	}
}

func absolutePath(path string) string {
	if isAbs(path) {
		return path
	}
	return joinPath(cwd, path)
}

func Fdatasync(fd int) error { return Fsync(fd) }

// Mmap allocates anonymous memory on the heap. It cannot map files or protect memory.
func Mmap(_ int, _ int64, length, protection, flags int) ([]byte, error) {
	if flags&MAP_ANON == 0 || flags&MAP_FIXED != 0 || protection != PROT_READ|PROT_WRITE {
		return nil, ENOSYS
	}
	if length <= 0 {
		return nil, EINVAL
	}
	memory := make([]byte, length)
	mappings.Store(&memory[0], nil)
	return memory, nil
}

// Callers may refer to a mapping only by its address, which the garbage collector does not see.
var mappings sync.Map

func Munmap(memory []byte) error {
	if _, isMapped := mappings.LoadAndDelete(unsafe.SliceData(memory)); !isMapped {
		return EINVAL
	}
	return nil
}
