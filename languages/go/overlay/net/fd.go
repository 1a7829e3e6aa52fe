// The socket behind every Conn and Listener. Streams use the port's ordinary WASI calls and its poller.

package net

import (
	"internal/poll"
	"os"
	"runtime"
	"syscall"
	"time"
	"unsafe"
)

type netFD struct {
	pfd            poll.FD
	family, sotype int
	isConnected    bool
	net            string
	laddr, raddr   Addr
	// isDrained is set if the last read returned all the data that had arrived.
	isDrained bool
}

// newPollFD is also how FileListener and FileConn wrap a descriptor.
func newPollFD(network string, pfd poll.FD) *netFD {
	fd := &netFD{pfd: pfd, net: network, family: syscall.AF_INET, sotype: syscall.SOCK_STREAM}
	if pfd.Sysfd >= 0 {
		fd.loadAddresses()
	}
	return fd
}

// loadAddresses completes an open socket. From then on, the garbage collector closes it if the program does not.
func (fd *netFD) loadAddresses() {
	var local, peer hostAddress
	hostAddresses(int32(fd.pfd.Sysfd), unsafe.Pointer(&local), unsafe.Pointer(&peer))
	convert := sockaddrToTCP
	if fd.sotype == syscall.SOCK_DGRAM {
		convert = sockaddrToUDP
	}
	fd.laddr, fd.raddr = convert(local.sockaddr()), convert(peer.sockaddr())
	runtime.SetFinalizer(fd, (*netFD).Close)
}

func (fd *netFD) init() error {
	return fd.pfd.Init(fd.net, true)
}

func (fd *netFD) Close() error {
	runtime.SetFinalizer(fd, nil)
	return fd.pfd.Close()
}

func (fd *netFD) accept() (*netFD, error) {
	defer runtime.KeepAlive(fd)
	sysfd, _, _, err := fd.pfd.Accept()
	if err != nil {
		return nil, wrapSyscallError("accept", err)
	}
	accepted := newPollFD(fd.net, poll.FD{Sysfd: sysfd, IsStream: true, ZeroReadIsEOF: true})
	if err := accepted.init(); err != nil {
		accepted.Close()
		return nil, err
	}
	return accepted, nil
}

func (fd *netFD) Read(p []byte) (int, error) {
	defer runtime.KeepAlive(fd)
	if fd.sotype == syscall.SOCK_DGRAM {
		n, _, err := fd.receive(p)
		return n, err
	}
	if fd.isDrained && len(p) > 0 {
		if err := fd.waitForInput(); err != nil {
			return 0, wrapSyscallError("read", err)
		}
	}
	n, err := fd.pfd.Read(p)
	fd.isDrained = n > 0 && n < len(p)
	return n, wrapSyscallError("read", err)
}

// waitForInput blocks in the poller even if there is input. Go polls only when no goroutine is runnable, so a client
// that always has its next request ready would otherwise starve all other connections.
func (fd *netFD) waitForInput() error {
	attempts := 0
	return fd.pfd.RawRead(func(uintptr) bool {
		attempts++
		return attempts > 1
	})
}

func (fd *netFD) Write(p []byte) (int, error) {
	defer runtime.KeepAlive(fd)
	if fd.sotype == syscall.SOCK_DGRAM {
		return fd.writeTo(p, nil)
	}
	n, err := fd.pfd.Write(p)
	return n, wrapSyscallError("write", err)
}

func (fd *netFD) closeRead() error  { return fd.shutdown(syscall.SHUT_RD) }
func (fd *netFD) closeWrite() error { return fd.shutdown(syscall.SHUT_WR) }

func (fd *netFD) shutdown(how int) error {
	defer runtime.KeepAlive(fd)
	return wrapSyscallError("shutdown", fd.pfd.Shutdown(how))
}

func (fd *netFD) SetDeadline(t time.Time) error      { return fd.pfd.SetDeadline(t) }
func (fd *netFD) SetReadDeadline(t time.Time) error  { return fd.pfd.SetReadDeadline(t) }
func (fd *netFD) SetWriteDeadline(t time.Time) error { return fd.pfd.SetWriteDeadline(t) }

func (fd *netFD) dup() (*os.File, error) {
	return nil, hostError("dup", syscall.ENOSYS)
}
