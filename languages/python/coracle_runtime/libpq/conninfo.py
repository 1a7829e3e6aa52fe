"""Parses connection strings, in the keyword/value format and as URIs.

Errors never quote a value, because it can be part of a password.
"""

import re
from typing import NamedTuple
from urllib.parse import unquote

from . import Error


class Option(NamedTuple):
    variable: str | None = None
    default: str | None = None
    # The permitted values, if they can be listed.
    choices: tuple[str, ...] = ()
    # An unsupported option is rejected unless it has its default value.
    is_supported: bool = True


TLS_VERSIONS = ("TLSv1", "TLSv1.1", "TLSv1.2", "TLSv1.3")
SSL_MODES = ("disable", "allow", "prefer", "require", "verify-ca", "verify-full")
SESSION_ATTRIBUTES = ("any", "read-write", "read-only", "primary", "standby", "prefer-standby")

# The options of libpq 17.
OPTIONS = {
    "user": Option("PGUSER"),
    "password": Option("PGPASSWORD"),
    "channel_binding": Option("PGCHANNELBINDING", "prefer", ("disable", "prefer", "require")),
    "connect_timeout": Option("PGCONNECT_TIMEOUT"),
    "dbname": Option("PGDATABASE"),
    "host": Option("PGHOST"),
    "hostaddr": Option("PGHOSTADDR"),
    "port": Option("PGPORT", "5432"),
    "client_encoding": Option("PGCLIENTENCODING"),
    "options": Option("PGOPTIONS", ""),
    "application_name": Option("PGAPPNAME"),
    "fallback_application_name": Option(),
    "keepalives": Option(),
    "keepalives_idle": Option(),
    "keepalives_interval": Option(),
    "keepalives_count": Option(),
    "tcp_user_timeout": Option(),
    "sslmode": Option("PGSSLMODE", "prefer", SSL_MODES),
    "sslnegotiation": Option("PGSSLNEGOTIATION", "postgres", ("postgres", "direct")),
    "sslcert": Option("PGSSLCERT"),
    "sslkey": Option("PGSSLKEY"),
    "sslcertmode": Option("PGSSLCERTMODE", None, ("disable", "allow")),
    "sslpassword": Option(),
    "sslrootcert": Option("PGSSLROOTCERT"),
    "sslsni": Option("PGSSLSNI", "1", ("0", "1")),
    "ssl_min_protocol_version": Option("PGSSLMINPROTOCOLVERSION", "TLSv1.2", TLS_VERSIONS),
    "ssl_max_protocol_version": Option("PGSSLMAXPROTOCOLVERSION", None, TLS_VERSIONS[2:]),
    "require_auth": Option("PGREQUIREAUTH"),
    "gssencmode": Option("PGGSSENCMODE", "disable", ("disable", "prefer")),
    "replication": Option(),
    "target_session_attrs": Option("PGTARGETSESSIONATTRS", "any", SESSION_ATTRIBUTES),
    "load_balance_hosts": Option("PGLOADBALANCEHOSTS", "disable", ("disable", "random")),
    "gssdelegation": Option("PGGSSDELEGATION", "0", is_supported=False),
    "gsslib": Option("PGGSSLIB", is_supported=False),
    "krbsrvname": Option("PGKRBSRVNAME", "postgres", is_supported=False),
    "passfile": Option("PGPASSFILE", is_supported=False),
    "requirepeer": Option("PGREQUIREPEER", is_supported=False),
    "service": Option("PGSERVICE", is_supported=False),
    "sslcompression": Option("PGSSLCOMPRESSION", "0", is_supported=False),
    "sslcrl": Option("PGSSLCRL", is_supported=False),
    "sslcrldir": Option("PGSSLCRLDIR", is_supported=False),
}

KEYWORD = re.compile(r"([^=\s]*)\s*(=?)\s*", re.ASCII)
VALUE = re.compile(r"(?:'((?:[^'\\]|\\.)*+)'|(?!')((?:[^\s\\]|\\.?)*+))\s*", re.ASCII | re.DOTALL)
URI = re.compile(
    r"postgres(?:ql)?://(?:(?P<user>[^:@/]*)(?::(?P<password>[^@/]*))?@)?"
    r"(?P<hosts>[^/?]*)(?:/(?P<dbname>[^?]*))?(?:\?(?P<query>.*))?",
    re.DOTALL,
)
URI_HOST = re.compile(r"(?:\[(?P<ipv6>[^\]]+)\]|(?!\[)(?P<name>[^:]*))(?::(?P<port>.*))?", re.DOTALL)


def parse(text):
    """Returns the options that the connection string specifies."""
    uri = URI.fullmatch(text)
    options = {}
    for keyword, value in uri_options(uri) if uri else keyword_options(text):
        if keyword not in OPTIONS:
            raise Error(f'invalid connection option "{keyword}"')
        if "\0" in value:
            raise Error(f"invalid {keyword}: the value contains a NUL character")
        options[keyword] = value
    return options


def defaults(environment):
    """Returns the value that each option has if the connection string omits it."""
    options = {}
    for keyword, option in OPTIONS.items():
        if option.variable and option.variable in environment:
            options[keyword] = environment[option.variable]
        elif option.default is not None:
            options[keyword] = option.default

    if "PGSSLMODE" not in environment and environment.get("PGREQUIRESSL") == "1":
        options["sslmode"] = "require"
    return options


def keyword_options(text):
    text = text.lstrip()
    position = 0
    while position < len(text):
        keyword = KEYWORD.match(text, position)
        if not keyword[2]:
            raise Error(f'invalid connection string: missing "=" at character {keyword.end(1) + 1}')

        value = VALUE.match(text, keyword.end())
        if not value:
            raise Error("invalid connection string: unterminated quoted string")
        position = value.end()
        yield keyword[1], re.sub(r"\\(.?)", r"\1", value[1] or value[2] or "", flags=re.DOTALL)


def uri_options(uri):
    hosts = []
    ports = []
    for entry in uri["hosts"].split(","):
        host = URI_HOST.fullmatch(entry)
        if not host:
            raise Error("invalid connection URI: expected an IPv6 address between [ and ]")
        hosts.append(host["ipv6"] or host["name"])
        ports.append(host["port"] or "")

    parts = {"host": ",".join(hosts), "port": ",".join(ports)}
    parts.update((keyword, uri[keyword]) for keyword in ("user", "password", "dbname"))
    for keyword, value in parts.items():
        if value:
            yield keyword, percent_decode(value)

    for parameter in filter(None, (uri["query"] or "").split("&")):
        if parameter.count("=") != 1:
            raise Error('invalid connection URI: expected one "=" in each query parameter')
        keyword, value = map(percent_decode, parameter.split("="))
        if keyword == "ssl" and value == "true":
            # The spelling of JDBC.
            yield "sslmode", "require"
        else:
            yield keyword, value


def percent_decode(text):
    if re.search(r"%(?![0-9a-fA-F]{2})", text):
        raise Error('invalid connection URI: expected two hexadecimal digits after "%"')
    return unquote(text, errors="surrogateescape")
