"""The protocol, against scripted and hostile servers."""

import socket
import struct

import pytest
from coracle_runtime.libpq import Error, protocol
from coracle_runtime.libpq.protocol import message
from coracle_runtime.libpq.result import Result, Status
from coracle_runtime.libpq.session import Command, Pipeline, Session
from coracle_runtime.libpq.settings import Settings
from coracle_runtime.libpq.startup import Connector
from coracle_runtime.libpq.transport import CHUNK_BYTES, READING, Transport

AUTHENTICATED = message(b"R", bytes(4))
READY = message(b"Z", b"I")
COLUMNS = message(b"T", b"\0\1a\0", bytes(18))
ROW = message(b"D", b"\0\1\0\0\0\2hi")
COMPLETE = message(b"C", b"SELECT 1\0")
FAILED = message(b"E", b"SERROR\0C22012\0Mdivision by zero\0\0")


@pytest.fixture
def connected():
    """A session, and the server's socket."""
    client, server = socket.socketpair()
    with client, server:
        client.setblocking(False)
        transport = Transport()
        transport.socket = client
        session = Session(transport)
        session.handle_startup(b"Z", b"I")
        yield session, server


def connect(options, response):
    """Connects to a server that sends `response` once the client waits for one, and nothing more."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        connector = Connector(Settings(f"host=127.0.0.1 port={listener.getsockname()[1]} user=a {options}", {}))
        steps = connector.connect()
        while next(steps) != READING:
            pass
        with listener.accept()[0] as server:
            server.sendall(response)
            return connector.run(steps)


@pytest.mark.parametrize(
    "options, response, expected",
    [
        ("sslmode=require", b"N", "SSL was required"),
        # Plaintext that would be mistaken for the start of the encrypted session.
        ("sslmode=require", b"S" + AUTHENTICATED + READY, "invalid response to the SSL request$"),
        ("sslmode=require", FAILED, "invalid response to the SSL request$"),
        ("sslmode=disable", READY, "expected an authentication request"),
        ("sslmode=disable", b"HTTP/1.1 400 Bad Request\r\n", "invalid message"),
        ("sslmode=disable", b"E" + struct.pack("!I", 1 << 20), "invalid message"),
        ("sslmode=disable", message(b"R"), "malformed"),
        ("sslmode=disable", AUTHENTICATED + ROW, "malformed"),
        ("sslmode=disable", FAILED, "failed: ERROR:  division by zero"),
        ("sslmode=disable connect_timeout=1", AUTHENTICATED, "timeout expired"),
    ],
)
def test_startup_fails(options, response, expected):
    with pytest.raises(Error, match=expected):
        connect(options, response)


@pytest.mark.parametrize(
    "response",
    [
        pytest.param(b"D\xff\xff\xff\xff", id="excessive length"),
        pytest.param(b"C\x00\x10\x00\x00", id="excessive length for the type"),
        pytest.param(b"Z\0\0\0\3", id="length shorter than itself"),
        pytest.param(message(b"?"), id="unknown type"),
        pytest.param(AUTHENTICATED, id="late authentication"),
        pytest.param(ROW, id="row without columns"),
        pytest.param(message(b"T", b"\xff\xff"), id="missing columns"),
        pytest.param(COLUMNS + message(b"D", b"\0\2", bytes(8)), id="extra value"),
        pytest.param(COLUMNS + message(b"D", b"\0\1\x7f\xff\xff\xff"), id="value beyond the message"),
        pytest.param(COLUMNS + ROW + READY, id="incomplete result"),
        pytest.param(message(b"E", b"Munterminated"), id="unterminated field"),
        pytest.param(message(b"Z", b"?"), id="unknown transaction status"),
        pytest.param(b"".join(message(b"S", b"%d\0\0" % number) for number in range(300)), id="endless parameters"),
    ],
)
def test_an_invalid_message_closes_the_session(connected, response):
    session, server = connected
    session.send(Command.SIMPLE, protocol.query(b"SELECT"))
    server.sendall(response)
    assert session.get_result().status == Status.FATAL_ERROR
    assert session.get_result() is None
    assert not session.is_open


def test_a_declared_length_allocates_nothing(connected):
    session, server = connected
    session.send(Command.SIMPLE, protocol.query(b"SELECT"))
    server.sendall(COLUMNS + b"D" + struct.pack("!I", 1 << 30))
    session.consume_input()
    assert session.is_busy()
    assert len(session.reader.buffer) == 5


def test_messages_can_arrive_byte_by_byte(connected):
    session, server = connected
    session.send(Command.SIMPLE, protocol.query(b"SELECT"))
    for byte in COLUMNS + ROW + message(b"A", b"\0\0\0\7jobs\0new\0") + ROW + COMPLETE + READY:
        server.sendall(bytes([byte]))
        session.consume_input()
        session.is_busy()
    assert session.last_result().rows == [[b"hi"], [b"hi"]]
    assert list(session.notifications) == [(b"jobs", 7, b"new")]


def test_the_last_error_precedes_the_end_of_the_stream(connected):
    session, server = connected
    server.sendall(FAILED)
    server.close()
    session.send(Command.SIMPLE, protocol.query(b"SELECT"))
    assert session.get_result().fields["C"] == b"22012"
    assert b"server closed the connection" in session.get_result().error_message


def test_an_error_aborts_a_pipeline_until_the_next_sync(connected):
    session, server = connected
    session.pipeline = Pipeline.ON
    for command in (Command.EXECUTE, Command.EXECUTE, Command.SYNC, Command.EXECUTE):
        session.send(command, b"")
    server.sendall(FAILED + READY + COMPLETE)

    results = [session.get_result() for _ in range(7)]
    assert [result and result.status for result in results] == [
        *(Status.FATAL_ERROR, None),
        *(Status.PIPELINE_ABORTED, None),
        Status.PIPELINE_SYNC,
        *(Status.COMMAND_OK, None),
    ]
    assert not session.is_active


def test_copy_does_not_buffer_for_a_slow_server(connected):
    session, server = connected
    session.is_blocking = False
    session.send(Command.SIMPLE, protocol.query(b"COPY"))
    server.sendall(message(b"G", bytes(3)))
    assert session.get_result().status == Status.COPY_IN
    while session.put_copy_data(bytes(1000)):
        assert len(session.transport.output) < 2 * CHUNK_BYTES


def test_an_error_points_at_its_position():
    fields = {"S": b"ERROR", "M": b"no such column", "P": b"15", "H": b"Try again."}
    result = Result.from_fields(Status.FATAL_ERROR, fields, "SELECT\n  'é', wat".encode())
    assert result.get_error_message().splitlines() == [
        "no such column",
        "LINE 2:   'é', wat",
        "               ^",
        "HINT:  Try again.",
    ]
