"""Quoting, which Django relies on for every parameter."""

import pytest
from coracle_runtime.libpq import Error, escaping


@pytest.mark.parametrize(
    "encoding, data, expected",
    [
        (b"UTF8", "é'".encode(), "'é'''".encode()),
        (b"UTF8", b"\\'", b" E'\\\\'''"),
        # The second byte of this character is that of a backslash.
        (b"GBK", b"\xbf\\'", b"'\xbf\\'''"),
        (b"SJIS", b"\x95\\\\", b" E'\x95\\\\\\'"),
        # A character of one byte, and then a real backslash.
        (b"SJIS", b"\xb1\\", b" E'\xb1\\\\'"),
    ],
)
def test_literal(encoding, data, expected):
    assert escaping.literal(data, {b"client_encoding": encoding}) == expected


@pytest.mark.parametrize("encoding, data", [(b"UTF8", b"\xc0'"), (b"GBK", b"\xbf'"), (b"BIG5", b"\xbf"), (b"", b"\0")])
def test_rejects_invalid_characters(encoding, data):
    with pytest.raises(Error):
        escaping.literal(data, {b"client_encoding": encoding})


@pytest.mark.parametrize("setting, expected", [(b"on", b"''\\"), (b"off", b"''\\\\")])
def test_string_follows_standard_conforming_strings(setting, expected):
    assert escaping.string(b"'\\", {b"standard_conforming_strings": setting}) == expected


@pytest.mark.parametrize("parameters", [{}, {b"standard_conforming_strings": b"on"}])
def test_bytea_round_trip(parameters):
    data = bytes(range(256))
    escaped = escaping.bytea(data, parameters)
    assert b"'" not in escaped
    assert escaping.unescape_bytea(escaped) == data
