"""Establishes a session: tries each address, negotiates TLS, and authenticates. Also sends cancel requests.

The steps are generators that yield what to wait for, so that they serve blocking and asynchronous callers alike.
"""

import random
import select
import socket
import time

from . import Error, protocol
from .authentication import Authentication
from .result import Result, Status
from .session import Command, Session
from .transport import ALPN_PROTOCOL, READING, Transport, tls_context

CANNOT_CONNECT_NOW = b"57P03"
# Whether to request TLS in the first attempt and, if the server rejects that, in the second.
TLS_ATTEMPTS = {"disable": [False], "allow": [False, True], "prefer": [True, False]}
# For each value of `target_session_attrs`, a query and the result that a suitable server returns.
SESSION_CHECKS = {
    "read-write": (b"SHOW transaction_read_only", b"off"),
    "read-only": (b"SHOW transaction_read_only", b"on"),
    "primary": (b"SELECT pg_catalog.pg_is_in_recovery()", b"f"),
    "standby": (b"SELECT pg_catalog.pg_is_in_recovery()", b"t"),
}


class Unavailable(Error):
    """Another address may work."""


class Rejected(Error):
    """The same address may work with TLS switched on or off."""


class Connector:
    """Its attributes describe the latest attempt."""

    def __init__(self, settings):
        self.settings = settings
        self.host = settings.hosts[0]
        self.transport = Transport()
        self.tls_context = None
        self.authentication = Authentication(settings, None)
        self.sqlstate = None
        self.errors = []

    def run(self, steps):
        """Blocks until a generator of this object finishes. `connect_timeout` applies to each attempt."""
        timeout = self.settings.integer("connect_timeout")
        transport = None
        try:
            wanted = next(steps)
            while True:
                if transport is not self.transport:
                    transport = self.transport
                    deadline = time.monotonic() + timeout
                remaining = deadline - time.monotonic() if timeout > 0 else None
                if transport.wait(select.POLLIN if wanted == READING else select.POLLOUT, remaining):
                    wanted = next(steps)
                else:
                    wanted = steps.throw(Unavailable("timeout expired"))
        except StopIteration as stop:
            return stop.value

    def connect(self):
        """Returns a session that is ready for queries."""
        self.errors.clear()
        if self.settings["sslmode"] != "disable":
            self.tls_context = tls_context(self.settings)

        wanted = self.settings["target_session_attrs"]
        for attributes in ("standby", "any") if wanted == "prefer-standby" else (wanted,):
            for host in self.resolve_hosts():
                self.host = host
                try:
                    return (yield from self.connect_to_host(attributes))
                except Unavailable:
                    continue
                except Error:
                    raise Error("\n".join(self.errors)) from None
        raise Error("\n".join(self.errors))

    def resolve_hosts(self):
        for host in self.balanced(self.settings.hosts):
            if host.address:
                yield host
                continue
            try:
                entries = socket.getaddrinfo(host.name, host.port, type=socket.SOCK_STREAM)
            except (OSError, UnicodeError) as error:
                self.errors.append(f'could not translate host name "{host.name}" to address: {error}')
                continue
            for *_, address in self.balanced(entries):
                yield host._replace(address=address[0])

    def balanced(self, items):
        return random.sample(items, len(items)) if self.settings["load_balance_hosts"] == "random" else items

    def connect_to_host(self, attributes):
        for use_tls in TLS_ATTEMPTS.get(self.settings["sslmode"], [True]):
            try:
                yield from self.open(use_tls)
                session = yield from self.log_in()
                yield from check_session(session, attributes)
                return session
            except Error as error:
                self.record(error)
                # A server without TLS has already rejected the unencrypted attempt.
                is_repetition = use_tls and not self.transport.tls
                self.transport.close()
                if is_repetition or not isinstance(error, Rejected):
                    raise
        raise Error("the server rejected every attempt")

    def record(self, error):
        name, address, port = self.host
        server = f'"{name}"' if name == address else f'"{name}" ({address})'
        self.errors.append(f"connection to server at {server}, port {port} failed: {error}")

    def open(self, use_tls):
        self.transport = Transport()
        try:
            yield from self.transport.connect(self.host.address, self.host.port, self.settings)
        except Error as error:
            raise Unavailable(error) from None
        if not use_tls:
            return

        is_direct = self.settings["sslnegotiation"] == "direct"
        if not is_direct and not (yield from self.request_tls()):
            if self.settings.requires_tls:
                raise Error("server does not support SSL, but SSL was required")
            return

        server_name = None if self.settings["sslsni"] == "0" else self.host.name
        try:
            yield from self.transport.start_tls(self.tls_context, server_name)
        except Unavailable:
            raise
        except Error as error:
            raise Rejected(error) from None
        if is_direct and self.transport.tls.selected_alpn_protocol() != ALPN_PROTOCOL:
            raise Error("the server did not select PostgreSQL's ALPN protocol, which sslnegotiation=direct requires")

    def request_tls(self):
        self.transport.output += protocol.SSL_REQUEST
        response = yield from self.receive()
        # Further bytes would be unencrypted, and so would the text of an error. An attacker could have sent them.
        if response not in (b"S", b"N"):
            raise Error("invalid response to the SSL request")
        return response == b"S"

    def log_in(self):
        tls = self.transport.tls
        self.authentication = Authentication(self.settings, tls.getpeercert(binary_form=True) if tls else None)
        session = Session(self.transport)
        self.transport.output += protocol.startup(self.settings.startup_parameters)
        while not session.is_started:
            if kind := session.reader.peek():
                try:
                    self.handle(session, kind, session.reader.take())
                except protocol.MALFORMED:
                    raise Error(f"invalid message from the server: malformed type {kind!r}") from None
            else:
                session.reader.buffer += yield from self.receive()
        return session

    def handle(self, session, kind, body):
        if kind == b"R":
            self.transport.output += self.authentication.respond(body)
        elif kind == b"E":
            raise self.refusal(protocol.decode_fields(body))
        elif kind == b"N" or self.authentication.is_complete:
            session.handle_startup(kind, body)
        else:
            raise Error(f"invalid message from the server: expected an authentication request, got type {kind!r}")

    def refusal(self, fields):
        self.sqlstate = fields.get("C")
        message = protocol.to_text(Result.from_fields(Status.FATAL_ERROR, fields).error_message).rstrip()
        if self.sqlstate == CANNOT_CONNECT_NOW:
            return Unavailable(message)
        return Error(message) if self.authentication.is_complete else Rejected(message)

    def receive(self):
        yield from self.transport.drain()
        while True:
            yield READING
            if data := self.transport.receive():
                return data


class Canceler(Connector):
    """Cancels the running statement of a session. The request uses TLS if the session does."""

    def __init__(self, connector, session):
        super().__init__(connector.settings)
        self.host = connector.host
        self.tls_context = connector.tls_context
        self.use_tls = bool(session.transport.tls)
        self.request = protocol.cancel_request(session.pid, session.secret)

    def cancel(self):
        try:
            yield from self.open(self.use_tls)
            self.transport.output += self.request
            yield from self.transport.drain()
            yield from self.wait_for_close()
        except Error as error:
            self.record(error)
            raise Error(self.errors.pop()) from None
        finally:
            self.transport.close()

    def wait_for_close(self):
        """The server closes the connection once it has acted. Until then, a later statement could be canceled."""
        while True:
            yield READING
            try:
                self.transport.receive()
            except Error:
                return


def check_session(session, attributes):
    if attributes not in SESSION_CHECKS:
        return

    statement, expected = SESSION_CHECKS[attributes]
    session.is_blocking = False
    session.send(Command.SIMPLE, protocol.query(statement))
    yield from session.transport.drain()
    value = None
    while session.is_active:
        if session.is_busy():
            yield READING
            session.consume_input()
        elif session.copy:
            raise Error("invalid message from the server: unexpected COPY")
        elif result := session.get_result():
            value = result.get_value(0, 0)

    if value != expected:
        session.close()
        raise Unavailable(f"the server does not match target_session_attrs={attributes}")
