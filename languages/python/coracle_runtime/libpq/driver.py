"""The names that `psycopg.pq` expects of an implementation. psycopg imports this in place of its binding to libpq."""

import os

from psycopg.errors import OperationalError

from . import conninfo, escaping
from .cancel import PGcancel, PGcancelConn
from .connection import PGconn, decode_conninfo, describe_options
from .errors import translate_errors
from .result import Result as PGresult

__all__ = ["Conninfo", "Escaping", "PGcancel", "PGcancelConn", "PGconn", "PGresult", "version"]

# With any other value, psycopg imports a native extension.
__impl__ = "python"
# psycopg enables features by libpq version.
__build_version__ = 170000

PGresult.set_attributes = translate_errors(PGresult.set_attributes)


def version():
    return __build_version__


class Conninfo:
    @classmethod
    def get_defaults(cls):
        return describe_options(conninfo.defaults(os.environ))

    @classmethod
    @translate_errors
    def parse(cls, text):
        return describe_options(conninfo.parse(decode_conninfo(text)))


class Escaping:
    def __init__(self, conn=None):
        self.conn = conn

    def escape_literal(self, data):
        self.require_connection()
        return self.escape(escaping.literal, data)

    def escape_identifier(self, data):
        self.require_connection()
        return self.escape(escaping.identifier, data)

    def escape_string(self, data):
        return self.escape(escaping.string, data)

    def escape_bytea(self, data):
        return self.escape(escaping.bytea, data)

    def unescape_bytea(self, data):
        if self.conn:
            self.conn.check_not_finished()
        return escaping.unescape_bytea(bytes(data))

    def require_connection(self):
        if not self.conn:
            raise OperationalError("failed to escape a string: no connection provided")

    @translate_errors
    def escape(self, function, data):
        return function(bytes(data), self.conn.session.parameters if self.conn else {})
