"""The exceptions of the `ssl` module."""

SSL_ERROR_SSL, SSL_ERROR_WANT_READ, SSL_ERROR_WANT_WRITE = 1, 2, 3
SSL_ERROR_SYSCALL, SSL_ERROR_ZERO_RETURN, SSL_ERROR_EOF = 5, 6, 8


class SSLError(OSError):
    __module__ = "ssl"
    library = reason = None

    def __str__(self):
        return self.strerror or super().__str__()


class SSLCertVerificationError(SSLError, ValueError):
    __module__ = "ssl"
    library = "SSL"
    reason = "CERTIFICATE_VERIFY_FAILED"
    # OpenSSL's code for an unspecified cause.
    verify_code = 1


class SSLEOFError(SSLError):
    __module__ = "ssl"


class SSLSyscallError(SSLError):
    __module__ = "ssl"


class SSLWantReadError(SSLError):
    __module__ = "ssl"


class SSLWantWriteError(SSLError):
    __module__ = "ssl"


class SSLZeroReturnError(SSLError):
    __module__ = "ssl"


def unsupported(option):
    return SSLError(SSL_ERROR_SSL, f"unsupported TLS option: {option}")


def from_host(error):
    """Converts the `Err` of a call to `coracle:tls`."""
    cause = error.value.value
    if type(error.value).__name__ != "Error_Certificate":
        return SSLError(SSL_ERROR_SSL, f"[SSL] {cause}")
    # Libraries search for OpenSSL's wording.
    failure = SSLCertVerificationError(
        SSL_ERROR_SSL, f"[SSL: CERTIFICATE_VERIFY_FAILED] certificate verify failed: {cause}"
    )
    failure.verify_message = cause
    return failure
