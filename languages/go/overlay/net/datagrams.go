// Sends and receives UDP datagrams. There are no control messages.

package net

import (
	"runtime"
	"syscall"
	"unsafe"
)

func (fd *netFD) receive(p []byte) (int, hostAddress, error) {
	defer runtime.KeepAlive(fd)
	var from hostAddress
	var size uint32
	var errno syscall.Errno
	err := fd.pfd.RawRead(func(sysfd uintptr) bool {
		buffer := unsafe.Pointer(unsafe.SliceData(p))
		errno = hostReceiveFrom(int32(sysfd), buffer, uint32(len(p)), unsafe.Pointer(&from), unsafe.Pointer(&size))
		return errno != syscall.EAGAIN
	})
	if err == nil {
		err = hostError("recvfrom", errno)
	}
	return min(int(size), len(p)), from, err
}

func (fd *netFD) writeTo(p []byte, address syscall.Sockaddr) (int, error) {
	defer runtime.KeepAlive(fd)
	to := hostAddressOf(address)
	var errno syscall.Errno
	err := fd.pfd.RawWrite(func(sysfd uintptr) bool {
		errno = hostSendTo(int32(sysfd), unsafe.Pointer(unsafe.SliceData(p)), uint32(len(p)), unsafe.Pointer(&to))
		return true
	})
	if err == nil {
		err = hostError("sendto", errno)
	}
	if err != nil {
		return 0, err
	}
	return len(p), nil
}

// The package calls the remaining methods, which differ only in how they pass addresses.

func (fd *netFD) readFrom(p []byte) (int, syscall.Sockaddr, error) {
	n, from, err := fd.receive(p)
	return n, from.sockaddr(), err
}

func (fd *netFD) readFromInet4(p []byte, address *syscall.SockaddrInet4) (int, error) {
	n, from, err := fd.receive(p)
	address.Port, address.Addr = int(from.port), [4]byte(from.ip[:4])
	return n, err
}

func (fd *netFD) readFromInet6(p []byte, address *syscall.SockaddrInet6) (int, error) {
	n, from, err := fd.receive(p)
	address.Port, address.Addr = int(from.port), from.as16()
	return n, err
}

func (fd *netFD) readMsg(p, _ []byte, _ int) (int, int, int, syscall.Sockaddr, error) {
	n, from, err := fd.readFrom(p)
	return n, 0, 0, from, err
}

func (fd *netFD) readMsgInet4(p, _ []byte, _ int, from *syscall.SockaddrInet4) (int, int, int, error) {
	n, err := fd.readFromInet4(p, from)
	return n, 0, 0, err
}

func (fd *netFD) readMsgInet6(p, _ []byte, _ int, from *syscall.SockaddrInet6) (int, int, int, error) {
	n, err := fd.readFromInet6(p, from)
	return n, 0, 0, err
}

func (fd *netFD) writeToInet4(p []byte, to *syscall.SockaddrInet4) (int, error) {
	return fd.writeTo(p, to)
}

func (fd *netFD) writeToInet6(p []byte, to *syscall.SockaddrInet6) (int, error) {
	return fd.writeTo(p, to)
}

func (fd *netFD) writeMsg(p, control []byte, to syscall.Sockaddr) (int, int, error) {
	if len(control) > 0 {
		return 0, 0, hostError("sendmsg", syscall.ENOTSUP)
	}
	n, err := fd.writeTo(p, to)
	return n, 0, err
}

func (fd *netFD) writeMsgInet4(p, control []byte, to *syscall.SockaddrInet4) (int, int, error) {
	if to == nil {
		return fd.writeMsg(p, control, nil)
	}
	return fd.writeMsg(p, control, to)
}

func (fd *netFD) writeMsgInet6(p, control []byte, to *syscall.SockaddrInet6) (int, int, error) {
	if to == nil {
		return fd.writeMsg(p, control, nil)
	}
	return fd.writeMsg(p, control, to)
}
