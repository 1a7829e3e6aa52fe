"""psycopg's `PGconn`. Each method behaves like the libpq function of the same name."""

import functools
import logging
import os
import re
import weakref

from psycopg._encodings import pg2pyenc
from psycopg.errors import NotSupportedError, OperationalError
from psycopg.pq._enums import ConnStatus, Ping, PollingStatus, TransactionStatus
from psycopg.pq.misc import ConninfoOption, PGnotify, connection_summary

from . import Error, authentication, escaping, protocol
from .cancel import PGcancel, PGcancelConn
from .conninfo import OPTIONS
from .errors import FINISHED_MESSAGE, readable, translate_errors
from .protocol import PORTAL, STATEMENT, to_bytes, to_text
from .result import Result, Status
from .session import Command, Pipeline, Session
from .settings import Settings
from .startup import CANNOT_CONNECT_NOW, Canceler, Connector
from .transport import Transport

logger = logging.getLogger("psycopg")


def blocking(send):
    """Turns a method that sends a command into one that also waits for its last result."""

    @translate_errors
    def run(self, *args, **kwargs):
        if self.session.pipeline:
            raise Error("blocking commands are not allowed in pipeline mode")
        self.session.abandon_results()
        send(self, *args, **kwargs)
        return self.session.last_result()

    return run


def option(keyword):
    return property(lambda self: to_bytes(self.options_in_use().get(keyword, "")))


def host_field(name):
    def get(self):
        self.check_not_finished()
        return to_bytes(str(getattr(self.connector.host, name))) if self.connector else b""

    return property(get)


def unsupported(feature):
    def reject(self, *args):
        raise NotSupportedError(f"{feature} is not supported in Coracle")

    return reject


class PGconn:
    def __init__(self, conninfo):
        self.notice_handler = None
        self.notify_handler = None
        self.is_finished = False
        # A closed session takes the place of the real one until the connection is established.
        self._session = Session(Transport())
        # None if the settings are invalid.
        self.connector = None
        # The generator that establishes the connection, while it runs.
        self.steps = None
        try:
            self.connector = Connector(Settings(decode_conninfo(conninfo), os.environ))
        except Error as error:
            self._session.fail(error)

    def __del__(self):
        self.finish()

    def __repr__(self):
        return f"<PGconn {connection_summary(self)} at {id(self):#x}>"

    # Connecting

    @classmethod
    def connect(cls, conninfo):
        connection = cls(conninfo)
        connection.reset()
        return connection

    @classmethod
    def connect_start(cls, conninfo):
        connection = cls(conninfo)
        connection.reset_start()
        return connection

    @classmethod
    def ping(cls, conninfo):
        connection = cls.connect(conninfo)
        connector = connection.connector
        is_connected = connection.status == ConnStatus.OK
        connection.finish()
        if not connector:
            return Ping.NO_ATTEMPT
        if is_connected or connector.authentication.is_password_requested:
            return Ping.OK
        if not connector.sqlstate:
            return Ping.NO_RESPONSE
        return Ping.REJECT if connector.sqlstate == CANNOT_CONNECT_NOW else Ping.OK

    def reset(self):
        if self.disconnect():
            try:
                self.adopt(self.connector.run(self.connector.connect()))
            except Error as error:
                self._session.fail(error)

    def reset_start(self):
        if self.disconnect():
            self.steps = self.connector.connect()
            self.connect_poll()

    def connect_poll(self):
        self.check_not_finished()
        if self.steps:
            try:
                return next(self.steps)
            except StopIteration as stop:
                self.adopt(stop.value)
            except Error as error:
                self._session.fail(error)
            self.steps = None
        return PollingStatus.OK if self._session.is_open else PollingStatus.FAILED

    reset_poll = connect_poll

    def adopt(self, session):
        session.is_blocking = self._session.is_blocking
        # A strong reference would delay the closing of a dropped connection until the next garbage collection.
        session.on_notice = functools.partial(deliver_notice, weakref.ref(self))
        self._session = session

    def disconnect(self):
        """Returns whether another attempt to connect is possible."""
        self.session.close()
        self.steps = None
        if self.connector:
            self.connector.transport.close()
        return self.connector is not None

    def finish(self):
        if not self.is_finished:
            self.disconnect()
        self.is_finished = True

    def check_not_finished(self):
        if self.is_finished:
            raise OperationalError("the connection is closed")

    @property
    def session(self):
        self.check_not_finished()
        return self._session

    # Status

    db = option("dbname")
    user = option("user")
    password = option("password")
    options = option("options")
    tty = option("tty")
    host = host_field("name")
    hostaddr = host_field("address")
    port = host_field("port")
    pgconn_ptr = None
    used_gssapi = False
    full_protocol_version = property(unsupported("full_protocol_version"))
    trace = set_trace_flags = untrace = unsupported("protocol tracing")

    def options_in_use(self):
        self.check_not_finished()
        return self.connector.settings.options if self.connector else {}

    @property
    def info(self):
        return describe_options(self.options_in_use())

    @property
    def status(self):
        if self._session.is_open:
            return ConnStatus.OK
        return ConnStatus.STARTED if self.steps else ConnStatus.BAD

    @property
    def transaction_status(self):
        if not self._session.is_open:
            return TransactionStatus.UNKNOWN
        return TransactionStatus.ACTIVE if self._session.is_active else self._session.transaction_status

    def parameter_status(self, name):
        return self.session.parameters.get(name)

    @property
    def error_message(self):
        return FINISHED_MESSAGE if self.is_finished else self._session.error_message

    def get_error_message(self, encoding=""):
        return readable(self.error_message, encoding or self._encoding)

    @property
    def _encoding(self):
        if not self._session.is_open:
            return "utf-8"
        return pg2pyenc(self._session.parameters.get(b"client_encoding", b"UTF8"))

    @property
    def protocol_version(self):
        return 3 if self.session.is_open else 0

    @property
    def server_version(self):
        match = re.match(rb"(\d+)(?:\.(\d+))?(?:\.(\d+))?", self.parameter_status(b"server_version") or b"")
        if not match:
            return 0
        major, minor, patch = map(int, match.groups(b"0"))
        has_three_parts = major < 10 or match[3]
        return major * 10000 + (minor * 100 + patch if has_three_parts else minor)

    @property
    def socket(self):
        transport = self.connector.transport if self.steps else self.session.transport
        if not transport.socket:
            raise OperationalError("the connection is lost")
        return transport.socket.fileno()

    @property
    def backend_pid(self):
        return self.session.pid

    @property
    def used_password(self):
        return bool(self.connector) and self.connector.authentication.is_password_requested

    @property
    def needs_password(self):
        return self.used_password and not self.connector.settings["password"]

    @property
    def ssl_in_use(self):
        return self.session.transport.tls is not None

    @property
    def nonblocking(self):
        return int(not self._session.is_blocking)

    @nonblocking.setter
    def nonblocking(self, value):
        self.session.is_blocking = not value

    # Commands

    @translate_errors
    def send_query(self, command):
        self.session.send(Command.SIMPLE, protocol.query(command), command)

    @translate_errors
    def send_query_params(self, command, param_values, param_types=None, param_formats=None, result_format=0):
        check_lengths(param_values, param_types, param_formats)
        parse = protocol.parse(b"", command, param_types or ())
        bind = protocol.bind(b"", param_values or (), param_formats, result_format)
        self.session.send(Command.EXECUTE, parse + bind + protocol.EXECUTE, command)

    @translate_errors
    def send_prepare(self, name, command, param_types=None):
        self.session.send(Command.PREPARE, protocol.parse(name, command, param_types or ()), command)

    @translate_errors
    def send_query_prepared(self, name, param_values, param_formats=None, result_format=0):
        check_lengths(param_values, param_formats)
        bind = protocol.bind(name, param_values or (), param_formats, result_format)
        self.session.send(Command.EXECUTE, bind + protocol.EXECUTE)

    @translate_errors
    def send_describe_prepared(self, name):
        self.session.send(Command.DESCRIBE, protocol.describe(STATEMENT, name))

    @translate_errors
    def send_describe_portal(self, name):
        self.session.send(Command.DESCRIBE, protocol.describe(PORTAL, name))

    @translate_errors
    def send_close_prepared(self, name):
        self.session.send(Command.CLOSE, protocol.close(STATEMENT, name))

    @translate_errors
    def send_close_portal(self, name):
        self.session.send(Command.CLOSE, protocol.close(PORTAL, name))

    exec_ = blocking(send_query)
    exec_params = blocking(send_query_params)
    prepare = blocking(send_prepare)
    exec_prepared = blocking(send_query_prepared)
    describe_prepared = blocking(send_describe_prepared)
    describe_portal = blocking(send_describe_portal)
    close_prepared = blocking(send_close_prepared)
    close_portal = blocking(send_close_portal)

    # Results

    @translate_errors
    def flush(self):
        return 0 if self.session.flush() else 1

    @translate_errors
    def consume_input(self):
        self.session.consume_input()

    @translate_errors
    def is_busy(self):
        return int(not self.is_finished and self._session.is_busy())

    def get_result(self):
        return None if self.is_finished else self._session.get_result()

    @translate_errors
    def set_single_row_mode(self):
        self.session.set_chunk_size(Status.SINGLE_TUPLE, 1)

    @translate_errors
    def set_chunked_rows_mode(self, size):
        self.session.set_chunk_size(Status.TUPLES_CHUNK, size)

    @translate_errors
    def notifies(self):
        if self.is_finished:
            return None
        self._session.decode()
        notifications = self._session.notifications
        return PGnotify(*notifications.popleft()) if notifications else None

    def make_empty_result(self, exec_status):
        has_message = exec_status == Status.FATAL_ERROR and not self.is_finished
        return Result(exec_status, error_message=self.error_message if has_message else b"")

    # COPY

    @translate_errors
    def put_copy_data(self, buffer):
        return int(self.session.put_copy_data(buffer))

    @translate_errors
    def put_copy_end(self, error=None):
        self.session.put_copy_end(error)
        return 1

    @translate_errors
    def get_copy_data(self, async_):
        while (data := self.session.get_copy_data()) == b"" and not async_:
            self.session.wait_for_input()
        return (-1, memoryview(b"")) if data is None else (len(data), memoryview(data))

    # Pipeline mode

    @property
    def pipeline_status(self):
        return Pipeline.OFF if self.is_finished else self._session.pipeline

    def enter_pipeline_mode(self):
        if self.session.pipeline:
            return
        if self.session.is_active:
            raise OperationalError("cannot enter pipeline mode while a command is in progress")
        self.session.pipeline = Pipeline.ON

    def exit_pipeline_mode(self):
        if not self.pipeline_status:
            return
        if self.session.requests or any(self.session.results):
            raise OperationalError("cannot exit pipeline mode with uncollected results")
        self.session.results.clear()
        self.session.pipeline = Pipeline.OFF
        self.flush()

    @translate_errors
    def pipeline_sync(self):
        if not self.session.pipeline:
            raise Error("cannot send a pipeline sync outside pipeline mode")
        self.session.send(Command.SYNC, protocol.SYNC)

    @translate_errors
    def send_flush_request(self):
        self.session.check_open()
        self.session.transport.output += protocol.FLUSH

    # Cancellation and passwords

    def get_cancel(self):
        return PGcancel(self.canceler())

    def cancel_conn(self):
        return PGcancelConn(self.canceler())

    @translate_errors
    def canceler(self):
        self.session.check_open()
        return Canceler(self.connector, self.session)

    @translate_errors
    def encrypt_password(self, passwd, user, algorithm=None):
        self.check_not_finished()
        algorithm = algorithm or self.execute_or_raise(b"SHOW password_encryption").get_value(0, 0)
        return authentication.encrypt_password(passwd, user, algorithm)

    @translate_errors
    def change_password(self, user, passwd):
        role = escaping.identifier(user, self.session.parameters)
        encrypted = escaping.literal(self.encrypt_password(passwd, user), self.session.parameters)
        self.execute_or_raise(b"ALTER USER %s PASSWORD %s" % (role, encrypted))

    def execute_or_raise(self, statement):
        result = self.exec_(statement)
        if result.status == Status.FATAL_ERROR:
            raise OperationalError(self.get_error_message())
        return result


def deliver_notice(reference, notice):
    connection = reference()
    if not connection or not connection.notice_handler:
        return
    try:
        connection.notice_handler(notice)
    except Exception as error:
        logger.exception("notice handler failed: %s", error)


def check_lengths(values, *descriptions):
    for description in descriptions:
        if description and len(description) != len(values or ()):
            raise ValueError(f"got {len(values or ())} parameters, but {len(description)} types or formats")


def decode_conninfo(conninfo):
    if not isinstance(conninfo, bytes):
        raise TypeError(f"bytes expected, got {type(conninfo).__name__}")
    return to_text(conninfo)


def describe_options(values):
    """The label and the size, which are meant for connection dialogs, have no useful values."""
    described = []
    for keyword, definition in OPTIONS.items():
        texts = (keyword, definition.variable, definition.default, values.get(keyword))
        encoded = [None if text is None else to_bytes(text) for text in texts]
        display = b"*" if keyword.endswith("password") else b""
        described.append(ConninfoOption(*encoded, label=encoded[0], dispchar=display, dispsize=0))
    return described
