"""Quotes values for use in SQL text. `parameters` are those that the server has reported for the session."""

import re

from . import Error

# In these client encodings, the second byte of a character can look like a backslash, and must not be doubled. The
# four-byte characters of GB18030 have the form of two such pairs.
SHIFT_JIS = re.compile(rb"([\xa1-\xdf]|[\x80-\xff][\x30-\xff])|[\x80-\xff'\"\\]")
DOUBLE_BYTE = re.compile(rb"([\x80-\xff][\x30-\xff])|[\x80-\xff'\"\\]")
ASCII_UNSAFE = {
    b"SJIS": SHIFT_JIS,
    b"SHIFT_JIS_2004": SHIFT_JIS,
    b"BIG5": DOUBLE_BYTE,
    b"GB18030": DOUBLE_BYTE,
    b"GBK": DOUBLE_BYTE,
    b"JOHAB": DOUBLE_BYTE,
    b"UHC": DOUBLE_BYTE,
}
INVALID_CHARACTER = "failed to escape a string: invalid multibyte character"


def literal(data, parameters):
    escaped = double(data, b"'\\", parameters)
    has_backslash = len(escaped) > len(data) + data.count(b"'")
    # The E prefix makes the literal independent of standard_conforming_strings.
    return b" E'%s'" % escaped if has_backslash else b"'%s'" % escaped


def identifier(data, parameters):
    return b'"%s"' % double(data, b'"', parameters)


def string(data, parameters):
    return double(data, b"'" if has_standard_strings(parameters) else b"'\\", parameters)


def bytea(data, parameters):
    if not parameters:
        # Without a connection, psycopg expects the octal format. It is free of quotes, whatever the server's settings.
        return re.sub(rb"[^ -~]|['\\]", lambda match: b"\\%03o" % match[0][0], data)

    prefix = b"\\x" if has_standard_strings(parameters) else b"\\\\x"
    return prefix + data.hex().encode()


def unescape_bytea(data):
    if data.startswith(b"\\x"):
        return bytes.fromhex(data[2:].decode())
    return re.sub(rb"\\(?:([0-3][0-7]{2})|\\)", lambda match: bytes([int(match[1], 8)]) if match[1] else b"\\", data)


def has_standard_strings(parameters):
    return parameters.get(b"standard_conforming_strings") == b"on"


def double(data, special, parameters):
    """Doubles each character that is in `special`."""
    if b"\0" in data:
        raise Error("failed to escape a string: NUL characters are not allowed")

    def replace(match):
        if match[1]:
            return match[1]
        if not match[0].isascii():
            raise Error(INVALID_CHARACTER)
        return match[0] * 2 if match[0] in special else match[0]

    encoding = parameters.get(b"client_encoding")
    if encoding in ASCII_UNSAFE:
        return ASCII_UNSAFE[encoding].sub(replace, data)

    if encoding == b"UTF8":
        try:
            data.decode()
        except UnicodeDecodeError:
            raise Error(INVALID_CHARACTER) from None
    for code in special:
        data = data.replace(bytes([code]), bytes([code, code]))
    return data
