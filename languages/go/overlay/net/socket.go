// Opens TCP and UDP sockets in the pod's network, in place of the port's in-memory network.

package net

import (
	"context"
	"internal/poll"
	"os"
	"syscall"
	"unsafe"
)

// socket is where every Dial and Listen function arrives, with names already resolved.
func socket(ctx context.Context, network string, family, sotype, _ int, ipv6only bool, laddr, raddr sockaddr,
	control func(context.Context, string, string, syscall.RawConn) error) (*netFD, error) {
	if family == syscall.AF_UNIX || sotype != syscall.SOCK_STREAM && sotype != syscall.SOCK_DGRAM {
		return nil, hostError("socket", syscall.EAFNOSUPPORT)
	}
	local, err := encodeAddress(laddr, family)
	if err != nil {
		return nil, err
	}
	if network != "tcp4" && network != "udp4" && !ipv6only && local.ip == [16]byte{} {
		local.family = 0
	}
	peer, err := encodeAddress(raddr, family)
	if err != nil {
		return nil, err
	}
	isStream := sotype == syscall.SOCK_STREAM
	fd := newPollFD(network, poll.FD{Sysfd: -1, IsStream: isStream, ZeroReadIsEOF: isStream})
	fd.family, fd.sotype, fd.isConnected = family, sotype, peer.family != 0
	if control != nil {
		// Callers use this hook to vet addresses, so it runs before anything is opened.
		address, version := laddr, "6"
		if fd.isConnected {
			address = raddr
		}
		if family == syscall.AF_INET {
			version = "4"
		}
		if err := control(ctx, network[:3]+version, address.String(), newRawConn(fd)); err != nil {
			return nil, err
		}
	}
	if err := fd.open(ctx, local, peer); err != nil {
		return nil, err
	}
	fd.loadAddresses()
	return fd, nil
}

// sysSocket is referenced by a probe that never runs on this port.
func sysSocket(_, _, _ int) (int, error) {
	return -1, syscall.ENOSYS
}

func encodeAddress(address sockaddr, family int) (hostAddress, error) {
	if address == nil {
		return hostAddress{}, nil
	}
	converted, err := address.sockaddr(family)
	if err != nil {
		return hostAddress{}, err
	}
	return hostAddressOf(converted), nil
}

func (fd *netFD) open(ctx context.Context, local, peer hostAddress) error {
	var opened int32
	var err error
	from, to, result := unsafe.Pointer(&local), unsafe.Pointer(&peer), unsafe.Pointer(&opened)
	switch {
	case !fd.pfd.IsStream:
		err = hostError("bind", hostBindDatagrams(from, to, result))
	case fd.isConnected:
		err = hostError("connect", hostConnect(from, to, result))
	default:
		err = hostError("bind", hostListen(from, result))
	}
	if err != nil {
		return err
	}
	fd.pfd.Sysfd = int(opened)
	if err = fd.init(); err == nil && fd.pfd.IsStream && fd.isConnected {
		return fd.finishConnecting(ctx)
	}
	if err != nil {
		fd.Close()
	}
	return err
}

// finishConnecting waits for the outcome of a connection attempt, and closes the socket if that failed.
func (fd *netFD) finishConnecting(ctx context.Context) error {
	detach := context.AfterFunc(ctx, func() { fd.pfd.SetWriteDeadline(aLongTimeAgo) })
	err := fd.pfd.WaitWrite()
	if !detach() {
		err = mapErr(ctx.Err())
	}
	if err != nil {
		fd.Close()
		return err
	}
	if errno := hostConnected(int32(fd.pfd.Sysfd)); errno != 0 {
		// The runtime has closed the descriptor, and another socket can get its number at any time.
		fd.pfd.Sysfd = -1
		fd.Close()
		return os.NewSyscallError("connect", errno)
	}
	return nil
}
