"""The state of an established connection: matches the server's messages to the commands that were sent.

Messages are decoded only while no result is waiting to be read, so that streaming and COPY need bounded memory. A
broken connection or an invalid message closes the session and raises `Error`.
"""

import collections
import dataclasses
import enum
import select

from . import Error, protocol
from .result import Result, Status
from .transport import CHUNK_BYTES

# PostgreSQL reports about 15 parameters. More than this many close the connection.
PARAMETERS_MAX = 256
# NoticeResponse, NotificationResponse and ParameterStatus can arrive at any time.
ASYNCHRONOUS = b"NAS"
COPY_RESPONSES = {b"G": Status.COPY_IN, b"H": Status.COPY_OUT, b"W": Status.COPY_BOTH}
# The values of libpq's PGTransactionStatusType, by the status in ReadyForQuery.
TRANSACTION_STATUSES = {b"I": 0, b"T": 2, b"E": 3}


class Command(enum.Enum):
    SIMPLE = enum.auto()
    EXECUTE = enum.auto()
    PREPARE = enum.auto()
    DESCRIBE = enum.auto()
    CLOSE = enum.auto()
    SYNC = enum.auto()


class Pipeline(enum.IntEnum):
    OFF = 0
    ON = 1
    ABORTED = 2


@dataclasses.dataclass
class Request:
    command: Command
    # Error messages quote the statement.
    statement: bytes | None
    # In single-row or chunked mode, the status and the size of partial results.
    chunk_status: Status | None = None
    chunk_rows: int = 0


class Session:
    def __init__(self, transport):
        self.transport = transport
        self.reader = protocol.Reader()
        self.is_started = False
        self.is_blocking = True
        self.pid = 0
        self.secret = bytes(4)
        self.parameters = {}
        self.transaction_status = 0
        self.pipeline = Pipeline.OFF
        # The status of the COPY operation in progress, if any.
        self.copy = None
        # What the server has not finished responding to, and the result that it is sending.
        self.requests = collections.deque()
        self.partial = None
        # Complete results. In a pipeline, None follows the results of each command.
        self.results = collections.deque()
        self.notifications = collections.deque()
        self.on_notice = None
        self.error_message = b""

    @property
    def is_open(self):
        return self.transport.socket is not None

    @property
    def is_active(self):
        return bool(self.requests or self.results)

    def send(self, command, messages, statement=None):
        self.check_open()
        if self.copy or (self.is_active and not self.pipeline):
            raise Error("another command is already in progress")
        if self.pipeline and command is Command.SIMPLE:
            raise Error("the simple query protocol is not allowed in pipeline mode")
        if not self.is_active:
            self.error_message = b""

        self.requests.append(Request(command, statement))
        self.transport.output += messages
        if command is not Command.SIMPLE and not self.pipeline:
            self.transport.output += protocol.SYNC
        if not self.pipeline or command is Command.SYNC or len(self.transport.output) >= CHUNK_BYTES:
            self.flush()

    def set_chunk_size(self, status, rows):
        if rows < 1 or not self.requests or self.results or self.partial:
            raise Error("failed to set the row mode: expected a query that has not returned rows yet")
        self.requests[0].chunk_status = status
        self.requests[0].chunk_rows = rows

    def flush(self):
        """Returns whether all output is sent."""
        while self.is_open and not self.transport.flush():
            # The server may not read until it can write.
            self.consume_input()
            if not self.is_blocking:
                return False
            self.transport.wait(select.POLLIN | select.POLLOUT)
        return True

    def consume_input(self):
        self.check_open()
        try:
            # The response can depend on output that is still buffered.
            self.transport.flush()
            self.reader.buffer += self.transport.receive()
        except Error as error:
            raise self.fail(error) from None

    def wait_for_input(self):
        self.transport.wait(select.POLLIN if self.transport.flush() else select.POLLIN | select.POLLOUT)
        self.consume_input()

    def is_busy(self):
        self.decode()
        return bool(self.requests) and not self.results and not self.copy

    def get_result(self):
        """Blocks until the next result. Returns None after the last result of a command."""
        try:
            while self.is_busy():
                self.wait_for_input()
        except Error:
            # `fail` has added a result that reports the error.
            pass
        if self.results:
            return self.results.popleft()
        return Result(self.copy) if self.copy else None

    def put_copy_data(self, data):
        """Returns False if the caller must wait until the socket is writable, and then try again."""
        self.check_copy(Status.COPY_IN)
        self.decode()
        if len(self.transport.output) >= CHUNK_BYTES and not self.flush():
            return False
        self.transport.output += protocol.message(b"d", bytes(data))
        return True

    def put_copy_end(self, error):
        self.check_copy(Status.COPY_IN)
        self.transport.output += protocol.message(b"f", protocol.string(error)) if error else protocol.COPY_DONE
        if self.requests[0].command is not Command.SIMPLE:
            # The server ignored the first Sync, which arrived during the copy.
            self.transport.output += protocol.SYNC
        self.copy = Status.COPY_OUT if self.copy == Status.COPY_BOTH else None
        self.flush()

    def get_copy_data(self):
        """Returns a row, an empty string if none has arrived, or None at the end."""
        self.check_copy(Status.COPY_OUT)
        while kind := self.decode():
            if kind != b"d":
                self.copy = Status.COPY_IN if self.copy == Status.COPY_BOTH and kind == b"c" else None
                return None
            if data := self.reader.take():
                return data
        return b""

    def check_open(self):
        if not self.is_open:
            raise Error("no connection to the server")

    def check_copy(self, direction):
        self.check_open()
        if self.copy not in (direction, Status.COPY_BOTH):
            raise Error("no COPY in progress")

    def abandon_results(self):
        """Discards what the application did not read, and ends a COPY operation."""
        while result := self.get_result():
            if result.status == Status.COPY_BOTH:
                raise Error("failed to run the command: a replication stream is in progress")
            if self.copy == Status.COPY_IN:
                self.put_copy_end(b"COPY terminated by a new command")
            self.copy = None

    def last_result(self):
        """Blocks until the command completes or starts a COPY operation."""
        last = None
        while result := self.get_result():
            last = result
            if self.copy:
                break
        return last

    def close(self):
        if self.is_open:
            self.transport.output += protocol.TERMINATE
            self.transport.flush()
        self.transport.close()

    def fail(self, cause):
        self.transport.close()
        self.error_message += protocol.to_bytes(f"{cause}\n")
        if self.requests:
            self.results.append(Result(Status.FATAL_ERROR, error_message=self.error_message))
        self.requests.clear()
        self.reader.buffer.clear()
        self.partial = None
        self.copy = None
        return Error(cause)

    def decode(self):
        """Handles received messages. Returns the type of the first one that has to wait, if any."""
        kind = None
        try:
            self.skip_aborted_request()
            while kind := self.reader.peek():
                if kind in ASYNCHRONOUS:
                    self.handle_asynchronous(kind, self.reader.take())
                elif self.results or self.copy:
                    return kind
                elif kind == b"D" and self.partial:
                    self.add_row(self.reader.take())
                elif self.requests:
                    self.handle_response(kind, self.reader.take())
                elif kind == b"E":
                    # The server explains why it is about to close an idle connection.
                    self.handle_asynchronous(b"N", self.reader.take())
                else:
                    raise ValueError("no command is in progress")
        except protocol.MALFORMED as error:
            raise self.fail(f"invalid message from the server: type {kind!r}: {error}") from None
        except Error as error:
            raise self.fail(error) from None
        return None

    def skip_aborted_request(self):
        """After an error in a pipeline, the server ignores every command until the next Sync."""
        if self.pipeline != Pipeline.ABORTED or self.results:
            return
        if self.requests and self.requests[0].command is not Command.SYNC:
            self.complete(Result(Status.PIPELINE_ABORTED))

    def handle_startup(self, kind, body):
        if kind == b"K":
            (self.pid,) = protocol.INT32.unpack_from(body)
            self.secret = body[protocol.INT32.size :]
        elif kind == b"Z":
            self.is_started = True
            self.reader.long_messages = protocol.LONG_MESSAGES
        elif kind in b"NS":
            self.handle_asynchronous(kind, body)
        else:
            raise ValueError("unexpected during startup")

    def handle_asynchronous(self, kind, body):
        if kind == b"S":
            name, value = protocol.decode_strings(body)
            self.parameters[name] = value
            if len(self.parameters) > PARAMETERS_MAX:
                raise Error(f"the server reported more than {PARAMETERS_MAX} parameters")
        elif kind == b"A":
            self.notifications.append(protocol.decode_notification(body))
        elif self.on_notice:
            self.on_notice(Result.from_fields(Status.NONFATAL_ERROR, protocol.decode_fields(body)))

    def handle_response(self, kind, body):
        command = self.requests[0].command
        match kind:
            case b"1" if command is Command.PREPARE:  # ParseComplete
                self.complete(Result(Status.COMMAND_OK))
            case b"3" if command is Command.CLOSE:  # CloseComplete
                self.complete(Result(Status.COMMAND_OK))
            case b"t" if command is Command.DESCRIBE:  # ParameterDescription
                self.partial = Result(Status.COMMAND_OK)
                self.partial.parameter_types = protocol.decode_array("I", body)
            case b"T" | b"n" if command is Command.DESCRIBE:  # RowDescription, NoData
                result = self.partial or Result(Status.COMMAND_OK)
                result.columns = protocol.decode_columns(body) if kind == b"T" else ()
                self.complete(result)
            case b"T":
                self.partial = Result(Status.TUPLES_OK, protocol.decode_columns(body))
            case b"C":  # CommandComplete
                (tag,) = protocol.decode_strings(body)
                self.complete_statement(tag)
            case b"I":  # EmptyQueryResponse
                self.complete(Result(Status.EMPTY_QUERY))
            case b"E":  # ErrorResponse
                self.complete_with_error(protocol.decode_fields(body))
            case b"Z" if body in TRANSACTION_STATUSES:  # ReadyForQuery
                self.transaction_status = TRANSACTION_STATUSES[body]
                self.synchronize()
            case b"G" | b"H" | b"W":
                self.copy = COPY_RESPONSES[kind]
                formats = protocol.decode_array("H", body[1:])
                self.results.append(Result(self.copy, [protocol.Column(format=code) for code in formats]))
            case b"1" | b"2" | b"n" | b"c" | b"d":
                # Steps of an extended query, and the rest of a COPY operation.
                pass
            case _:
                raise ValueError("unexpected in this state")

    def add_row(self, body):
        rows = self.partial.rows
        rows.append(protocol.decode_row(body, len(self.partial.columns)))
        if len(rows) == self.requests[0].chunk_rows:
            self.release_chunk()

    def release_chunk(self):
        self.partial.status = self.requests[0].chunk_status
        self.results.append(self.partial)
        self.partial = Result(Status.TUPLES_OK, self.partial.columns)

    def complete_statement(self, tag):
        if self.partial and self.partial.rows and self.requests[0].chunk_rows:
            self.partial.command_status = tag
            self.release_chunk()
        result = self.partial or Result(Status.COMMAND_OK)
        result.command_status = tag
        self.complete(result)

    def complete_with_error(self, fields):
        encoding = "utf-8" if self.parameters.get(b"client_encoding") == b"UTF8" else "latin-1"
        result = Result.from_fields(Status.FATAL_ERROR, fields, self.requests[0].statement, encoding)
        self.error_message = result.error_message
        if self.pipeline:
            self.pipeline = Pipeline.ABORTED
        self.complete(result)

    def complete(self, result):
        """Outside a pipeline, the request remains until ReadyForQuery. So does a Sync that failed to commit."""
        self.partial = None
        self.results.append(result)
        if self.pipeline:
            self.results.append(None)
            if self.requests[0].command is not Command.SYNC:
                self.requests.popleft()

    def synchronize(self):
        if self.partial or (self.pipeline and self.requests[0].command is not Command.SYNC):
            raise ValueError("the command is incomplete")
        self.requests.popleft()
        if self.pipeline:
            self.pipeline = Pipeline.ON
            self.results.append(Result(Status.PIPELINE_SYNC))
