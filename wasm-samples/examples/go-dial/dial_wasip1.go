package dial

import (
	"context"
	"net"
	"os"
	"runtime"
	"strconv"
	"syscall"
	"time"
	"unsafe"
)

//go:wasmimport coracle_sockets connect
//go:noescape
func connect(name unsafe.Pointer, length, port uint32, opened unsafe.Pointer) uint32

//go:wasmimport coracle_sockets connected
func connected(fd uint32) uint32

// Bounds of the exponential backoff used to poll a pending connection.
const minDelay, maxDelay = 100 * time.Microsecond, 10 * time.Millisecond

func dialContext(ctx context.Context, network, address string) (net.Conn, error) {
	failed := func(err error) (net.Conn, error) {
		return nil, &net.OpError{Op: "dial", Net: network, Err: err}
	}
	switch network {
	case "tcp", "tcp4", "tcp6":
	default:
		return failed(net.UnknownNetworkError(network))
	}
	name, service, err := net.SplitHostPort(address)
	if err != nil {
		return failed(err)
	}
	port, err := strconv.ParseUint(service, 10, 16)
	if err != nil {
		return failed(&net.AddrError{Err: "invalid port", Addr: address})
	}
	bytes, fd := []byte(name), uint32(0)
	errno := connect(unsafe.Pointer(unsafe.SliceData(bytes)), uint32(len(bytes)), uint32(port), unsafe.Pointer(&fd))
	runtime.KeepAlive(bytes)
	if errno != 0 {
		return failed(syscall.Errno(errno))
	}
	for delay := minDelay; ; delay = min(2*delay, maxDelay) {
		switch errno := syscall.Errno(connected(fd)); errno {
		case 0:
			file := os.NewFile(uintptr(fd), address)
			defer file.Close()
			return net.FileConn(file)
		case syscall.EAGAIN:
		default:
			return failed(errno)
		}
		select {
		case <-ctx.Done():
			syscall.Close(int(fd))
			return failed(ctx.Err())
		case <-time.After(delay):
		}
	}
}
