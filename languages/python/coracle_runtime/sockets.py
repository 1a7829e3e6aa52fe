"""Raises `OSError` where wasi-libc would abort: on access to the address or options of a socket that is connecting."""

import errno
import select
import weakref

# Sockets whose `connect` returned before the connection was established.
connecting = weakref.WeakSet()


def patch_socket(socket):
    native = socket.SocketType

    def connect(self, address):
        try:
            native.connect(self, address)
        except (BlockingIOError, TimeoutError):
            connecting.add(self)
            raise

    def connect_ex(self, address):
        if (code := native.connect_ex(self, address)) in (errno.EINPROGRESS, errno.EAGAIN):
            connecting.add(self)
        return code

    def guarded(method):
        def call(self, *args):
            if self in connecting and self.fileno() >= 0 and args[:2] != (socket.SOL_SOCKET, socket.SO_ERROR):
                # The first call updates the state, and the second raises unless it is connected.
                select.select([], [self], [], 0)
                self.getpeername()
                connecting.discard(self)
            return method(self, *args)

        return call

    socket.socket.connect, socket.socket.connect_ex = connect, connect_ex
    for name in ("getsockname", "getsockopt", "setsockopt"):
        setattr(socket.socket, name, guarded(getattr(native, name)))
