// WASI has no file permissions.

package util

import "syscall"

func Umask(int) (int, error) { return 0, syscall.ENOSYS }
