// Listeners cannot share an address. Only etcd's server sets these options.

package transport

import "syscall"

func setReusePort(_, _ string, _ syscall.RawConn) error    { return syscall.ENOPROTOOPT }
func setReuseAddress(_, _ string, _ syscall.RawConn) error { return syscall.ENOPROTOOPT }
