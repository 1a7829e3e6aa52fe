// Coracle's socket functions, which extend WASI 0.1.

package net

import (
	"os"
	"syscall"
	"unsafe"
)

//go:wasmimport coracle_sockets connect_from
//go:noescape
func hostConnect(local, peer, opened unsafe.Pointer) syscall.Errno

//go:wasmimport coracle_sockets connected
func hostConnected(fd int32) syscall.Errno

//go:wasmimport coracle_sockets listen
//go:noescape
func hostListen(local, opened unsafe.Pointer) syscall.Errno

//go:wasmimport coracle_sockets addresses
//go:noescape
func hostAddresses(fd int32, local, peer unsafe.Pointer) syscall.Errno

//go:wasmimport coracle_sockets bind_datagrams
//go:noescape
func hostBindDatagrams(local, peer, opened unsafe.Pointer) syscall.Errno

//go:wasmimport coracle_sockets send_to
//go:noescape
func hostSendTo(fd int32, buffer unsafe.Pointer, length uint32, peer unsafe.Pointer) syscall.Errno

//go:wasmimport coracle_sockets receive_from
//go:noescape
func hostReceiveFrom(fd int32, buffer unsafe.Pointer, length uint32, peer, size unsafe.Pointer) syscall.Errno

func hostError(call string, errno syscall.Errno) error {
	if errno == 0 {
		return nil
	}
	return os.NewSyscallError(call, errno)
}

// hostAddress is a socket address as the runtime lays it out. Family 0 stands for all of the pod's addresses.
type hostAddress struct {
	family, port uint16
	ip           [16]byte
}

func hostAddressOf(address syscall.Sockaddr) hostAddress {
	switch address := address.(type) {
	case *syscall.SockaddrInet4:
		converted := hostAddress{family: 4, port: uint16(address.Port)}
		copy(converted.ip[:], address.Addr[:])
		return converted
	case *syscall.SockaddrInet6:
		return hostAddress{family: 6, port: uint16(address.Port), ip: address.Addr}
	}
	return hostAddress{}
}

func (a hostAddress) sockaddr() syscall.Sockaddr {
	switch a.family {
	case 4:
		return &syscall.SockaddrInet4{Port: int(a.port), Addr: [4]byte(a.ip[:4])}
	case 6:
		return &syscall.SockaddrInet6{Port: int(a.port), Addr: a.ip}
	}
	return nil
}

// as16 returns the IP address, with an IPv4 address mapped to IPv6.
func (a hostAddress) as16() [16]byte {
	if a.family == 4 {
		return [16]byte(IP(a.ip[:4]).To16())
	}
	return a.ip
}
