"""SCRAM, and servers that try to weaken or skip authentication."""

import hashlib
import struct

import pytest
from coracle_runtime.libpq import Error, scram
from coracle_runtime.libpq.authentication import CLEARTEXT, MD5, OK, SASL, SASL_CONTINUE, SASL_FINAL, Authentication
from coracle_runtime.libpq.settings import Settings

# The example of RFC 7677, section 3.
CLIENT_NONCE = b"rOprNGfwEbeRWgbNEkqO"
NONCE = CLIENT_NONCE + b"%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0"
SERVER_FIRST = b"r=" + NONCE + b",s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096"

PLAIN_ONLY = b"SCRAM-SHA-256\0\0"
WITH_PLUS = b"SCRAM-SHA-256-PLUS\0" + PLAIN_ONLY
GSS = 7


def der(tag, content):
    length = bytes([len(content)]) if len(content) < 128 else b"\x82" + len(content).to_bytes(2)
    return bytes([tag]) + length + content


def certificate(algorithm="2a864886f70d01010b", parameters=b""):
    return der(0x30, der(0x30, bytes(300)) + der(0x30, der(6, bytes.fromhex(algorithm)) + parameters))


def authentication(options="", server_certificate=None):
    return Authentication(Settings(f"host=db user=app password=pencil {options}", {}), server_certificate)


def request(code, data=b""):
    return struct.pack("!i", code) + data


def exchange():
    return scram.Exchange(b"pencil", scram.BINDING_UNUSED, user=b"user", nonce=CLIENT_NONCE)


def test_rfc_7677_example():
    client = exchange()
    assert client.client_first() == b"n,,n=user,r=" + CLIENT_NONCE
    proof = b"dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ="
    assert client.client_final(SERVER_FIRST) == b"c=biws,r=" + NONCE + b",p=" + proof
    client.verify(b"v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=")
    with pytest.raises(Error, match="signature"):
        client.verify(b"v=7rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=")


@pytest.mark.parametrize(
    "old, new, expected",
    [(b"r=r", b"r=x", "nonce"), (b"4096", b"0", "count"), (b"4096", b"2000000000", "count"), (b",s=", b",", "message")],
)
def test_rejects_invalid_challenges(old, new, expected):
    with pytest.raises(Error, match=expected):
        exchange().client_final(SERVER_FIRST.replace(old, new))


@pytest.mark.parametrize(
    "password, expected",
    [
        # RFC 4013, section 3.
        ("I\u00adX", "IX"),
        ("\u00aa", "a"),
        ("\u2168", "IX"),
        # Prohibited input stays as it is.
        ("\u2168\u0007", "\u2168\u0007"),
        ("\u0627\u00aa", "\u0627\u00aa"),
        ("\u00ad", "\u00ad"),
    ],
)
def test_saslprep(password, expected):
    assert scram.saslprep(password.encode()) == expected.encode()


@pytest.mark.parametrize(
    "data, name",
    [
        (certificate("2a864886f70d010105"), "sha256"),
        (certificate("2a8648ce3d040303"), "sha384"),
        (certificate(scram.RSA_PSS, bytes.fromhex("300f a00d 300b 0609 608648016503040203")), "sha512"),
    ],
    ids=["RSA with SHA-1", "ECDSA", "RSA-PSS"],
)
def test_channel_binding_uses_the_hash_of_the_signature(data, name):
    assert scram.server_end_point(data) == hashlib.new(name, data).digest()


@pytest.mark.parametrize(
    "options, has_tls, mechanisms, header",
    [
        ("", False, PLAIN_ONLY, b"n,,"),
        ("", True, PLAIN_ONLY, b"y,,"),
        ("", True, WITH_PLUS, b"p=tls-server-end-point,,"),
        ("channel_binding=disable", True, WITH_PLUS, b"n,,"),
    ],
)
def test_announces_channel_binding(options, has_tls, mechanisms, header):
    client = authentication(options, certificate() if has_tls else None)
    assert header + b"n=,r=" in client.respond(request(SASL, mechanisms))


@pytest.mark.parametrize(
    "options, requests, expected",
    [
        ("", [request(SASL, PLAIN_ONLY), request(OK)], "did not complete"),
        ("", [request(SASL, PLAIN_ONLY), request(CLEARTEXT)], "did not complete"),
        ("", [request(SASL, PLAIN_ONLY), request(SASL_FINAL, b"v=")], "signature"),
        ("", [request(SASL_CONTINUE, SERVER_FIRST)], "not supported"),
        ("", [request(MD5, b"salt"), request(CLEARTEXT)], "unexpected"),
        ("", [request(OK), request(CLEARTEXT)], "unexpected"),
        ("", [request(GSS)], "not supported"),
        ("password=", [request(CLEARTEXT)], "no password"),
        ("channel_binding=require", [request(OK)], "channel binding"),
        ("channel_binding=require", [request(CLEARTEXT)], "channel binding"),
        ("channel_binding=require", [request(SASL, PLAIN_ONLY)], "channel binding"),
        ("require_auth=scram-sha-256", [request(OK)], "require_auth"),
        ("require_auth=!password", [request(CLEARTEXT)], "require_auth"),
    ],
)
def test_rejects_downgrades(options, requests, expected):
    client = authentication(options, certificate())
    for accepted in requests[:-1]:
        client.respond(accepted)
    with pytest.raises(Error, match=expected):
        client.respond(requests[-1])


def test_detects_a_proxy_that_removes_tls():
    with pytest.raises(Error, match="non-SSL connection"):
        authentication().respond(request(SASL, WITH_PLUS))
