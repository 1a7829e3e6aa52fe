"""Adapts sockets to wasi-libc.

It would abort on access to the address or options of a socket that is connecting, so that raises `OSError` instead.
Blocking reads also let the handler for SIGTERM run.
"""

import errno
import os
import select
import weakref

from . import signals

# Sockets whose `connect` returned before the connection was established.
connecting = weakref.WeakSet()


def patch_socket(socket):
    native = socket.SocketType

    def connect(self, address):
        try:
            native.connect(self, address)
        except BlockingIOError, TimeoutError:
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

    def interruptible(method):
        def call(self, *args, **kwargs):
            wait_readable(self)
            return method(self, *args, **kwargs)

        return call

    socket.gethostname = lambda: os.environ.get("HOSTNAME", "localhost")
    socket.socket.connect, socket.socket.connect_ex = connect, connect_ex
    for name in ("_accept", "recv", "recv_into"):
        setattr(socket.socket, name, interruptible(getattr(native, name)))
    for name in ("getsockname", "getsockopt", "setsockopt"):
        setattr(socket.socket, name, guarded(getattr(native, name)))


def wait_readable(sock):
    """Waits in place of a blocking read, if there is a handler for SIGTERM."""
    if signals.stop and sock.gettimeout() != 0 and sock.fileno() >= 0:
        poller = select.poll()
        poller.register(sock, select.POLLIN)
        if not signals.wait(lambda seconds: poller.poll(seconds and seconds * 1000), sock.gettimeout()):
            raise TimeoutError("timed out")
