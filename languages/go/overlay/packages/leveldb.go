// WASI has no file locks, so databases on disk cannot be opened. Those in memory are not affected.

package storage

import "syscall"

func newFileLock(string, bool) (fileLock, error) { return nil, syscall.ENOSYS }
func rename(_, _ string) error                   { return syscall.ENOSYS }
func syncDir(string) error                       { return syscall.ENOSYS }
