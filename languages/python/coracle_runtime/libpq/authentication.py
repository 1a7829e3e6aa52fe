"""Responds to the server's authentication requests, and enforces `channel_binding` and `require_auth`."""

import hashlib

from . import Error, protocol, scram

OK = 0
CLEARTEXT = 3
MD5 = 5
SASL = 10
SASL_CONTINUE = 11
SASL_FINAL = 12
# The names that `require_auth` uses.
METHODS = {OK: "none", CLEARTEXT: "password", MD5: "md5", SASL: "scram-sha-256"}

SCRAM = b"SCRAM-SHA-256"
SCRAM_PLUS = b"SCRAM-SHA-256-PLUS"


class Authentication:
    def __init__(self, settings, certificate):
        """`certificate` is the server's, or None without TLS."""
        self.settings = settings
        self.certificate = certificate
        self.password = protocol.to_bytes(settings["password"])
        self.is_password_requested = False
        self.is_complete = False
        # A SCRAM exchange in which the server has not yet proved that it knows the password.
        self.exchange = None

    def respond(self, body):
        """Returns the message to send, which can be empty."""
        (request,) = protocol.INT32.unpack_from(body)
        data = body[protocol.INT32.size :]
        if self.exchange:
            return self.continue_scram(request, data)
        if self.is_complete or (self.is_password_requested and request != OK):
            raise Error("unexpected authentication request from the server")

        if not self.is_password_requested:
            self.check_method(request)
        if request == OK:
            self.is_complete = True
            return b""

        self.is_password_requested = True
        if not self.password:
            raise Error("fe_sendauth: no password supplied")
        if request == SASL:
            return self.start_scram(protocol.decode_strings(data))
        if request == MD5:
            stored = md5(self.password + protocol.to_bytes(self.settings["user"]))
            return protocol.message(b"p", protocol.string(b"md5" + md5(stored + data)))
        return protocol.message(b"p", protocol.string(self.password))

    def check_method(self, request):
        method = METHODS.get(request)
        if not method:
            raise Error(f"authentication method {request} is not supported in Coracle: expected SCRAM, MD5 or password")
        if method not in self.settings.authentication_methods:
            raise Error(f'the server chose authentication method "{method}", which require_auth does not allow')
        if request != SASL and self.settings["channel_binding"] == "require":
            raise Error(f'channel binding is required, but the server chose authentication method "{method}"')

    def start_scram(self, mechanisms):
        # The server offers this only over TLS, so a proxy has removed the encryption.
        if SCRAM_PLUS in mechanisms and not self.certificate:
            raise Error("server offered SCRAM-SHA-256-PLUS authentication over a non-SSL connection")

        can_bind = self.certificate and self.settings["channel_binding"] != "disable"
        if can_bind and SCRAM_PLUS in mechanisms:
            mechanism = SCRAM_PLUS
            self.exchange = scram.Exchange(self.password, scram.BINDING_USED, scram.server_end_point(self.certificate))
        elif self.settings["channel_binding"] == "require":
            raise Error("channel binding is required, but the server did not offer it over TLS")
        elif SCRAM in mechanisms:
            mechanism = SCRAM
            header = scram.BINDING_NOT_OFFERED if can_bind else scram.BINDING_UNUSED
            self.exchange = scram.Exchange(self.password, header)
        else:
            raise Error("the server's SASL mechanisms are not supported in Coracle: expected SCRAM-SHA-256")

        first = self.exchange.client_first()
        return protocol.message(b"p", protocol.string(mechanism), protocol.INT32.pack(len(first)), first)

    def continue_scram(self, request, data):
        if request == SASL_CONTINUE:
            return protocol.message(b"p", self.exchange.client_final(data))
        if request != SASL_FINAL:
            raise Error("the server did not complete SCRAM authentication")

        self.exchange.verify(data)
        self.exchange = None
        return b""


def encrypt_password(password, user, algorithm):
    if algorithm == b"scram-sha-256":
        return scram.verifier(password)
    if algorithm == b"md5":
        return b"md5" + md5(password + user)
    raise Error(f'invalid password encryption algorithm "{protocol.to_text(algorithm)}": expected scram-sha-256 or md5')


def md5(data):
    return hashlib.md5(data).hexdigest().encode()
