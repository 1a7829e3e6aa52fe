"""Reports the client's errors in the forms that psycopg expects."""

import functools

from psycopg.errors import OperationalError
from psycopg.pq.misc import strip_severity

from . import Error

# libpq's message for a connection that has been freed.
FINISHED_MESSAGE = b"connection pointer is NULL\n"


def translate_errors(function):
    @functools.wraps(function)
    def call(*args, **kwargs):
        try:
            return function(*args, **kwargs)
        except Error as error:
            raise OperationalError(str(error)) from None

    return call


def readable(message, encoding):
    return strip_severity(message.decode(encoding, "replace")) or "no error details available"
