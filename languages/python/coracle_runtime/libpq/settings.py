"""Combines a connection string with the environment, and rejects options that are invalid or unsupported."""

import getpass
import re
from typing import NamedTuple

from . import Error, conninfo

INTEGER_OPTIONS = (
    "connect_timeout",
    "keepalives",
    "keepalives_idle",
    "keepalives_interval",
    "keepalives_count",
    "tcp_user_timeout",
)
AUTHENTICATION_METHODS = {"none", "password", "md5", "scram-sha-256", "gss", "sspi"}
# Environment variables that set a run-time parameter of the session.
SESSION_VARIABLES = {"PGDATESTYLE": "datestyle", "PGTZ": "timezone", "PGGEQO": "geqo"}


class Host(NamedTuple):
    # The name that the server's certificate must have.
    name: str
    # The numeric address, or an empty string if the name must be resolved.
    address: str
    port: int


class Settings:
    def __init__(self, text, environment):
        specified = conninfo.parse(text)
        self.options = conninfo.defaults(environment) | specified
        self.options["user"] = self["user"] or default_user()
        self.options["dbname"] = self["dbname"] or self["user"]
        if self["sslrootcert"] == "system" and "sslmode" not in specified and "PGSSLMODE" not in environment:
            self.options["sslmode"] = "verify-full"

        self.validate()
        self.hosts = parse_hosts(self["host"], self["hostaddr"], self["port"])
        self.authentication_methods = parse_require_auth(self["require_auth"])
        self.startup_parameters = self.collect_startup_parameters(environment)

    def __getitem__(self, keyword):
        """Returns an empty string for an option that is not set."""
        return self.options.get(keyword, "")

    def integer(self, keyword, default=0):
        return int(float(self[keyword] or default))

    @property
    def requires_tls(self):
        return self["sslmode"] in ("require", "verify-ca", "verify-full")

    def validate(self):
        for keyword, value in self.options.items():
            option = conninfo.OPTIONS[keyword]
            if not value and keyword != "sslmode":
                continue
            if not option.is_supported and value != option.default:
                raise Error(f'connection option "{keyword}" is not supported in Coracle')
            if option.choices and value not in option.choices:
                raise Error(f'invalid {keyword} value "{value}": expected one of {", ".join(option.choices)}')
            if keyword == "connect_timeout":
                # psycopg applies this option itself, and ignores a fraction.
                value = re.sub(r"\.[0-9]*\Z", "", value)
            if keyword in INTEGER_OPTIONS and not re.fullmatch(r"\s*[-+]?[0-9]{1,9}\s*", value):
                raise Error(f'invalid {keyword} value "{value}": expected an integer')

        if self["sslrootcert"] == "system" and self["sslmode"] != "verify-full":
            raise Error(f'invalid sslmode value "{self["sslmode"]}": sslrootcert=system requires verify-full')
        if self["sslnegotiation"] == "direct" and not self.requires_tls:
            raise Error(f'invalid sslmode value "{self["sslmode"]}": sslnegotiation=direct requires TLS')
        # Otherwise the handshake would fail, and sslmode=prefer would continue without TLS.
        if self["ssl_min_protocol_version"] == "TLSv1.3" and self["ssl_max_protocol_version"] == "TLSv1.2":
            raise Error("invalid SSL protocol version range: the minimum is above the maximum")
        if self["sslsni"] == "0" and self["sslmode"] == "verify-full":
            raise Error("sslsni=0 with sslmode=verify-full is not supported in Coracle")

    def collect_startup_parameters(self, environment):
        parameters = {
            "user": self["user"],
            "database": self["dbname"],
            "replication": self["replication"],
            "options": self["options"],
            "application_name": self["application_name"] or self["fallback_application_name"],
            "client_encoding": "UTF8" if self["client_encoding"] == "auto" else self["client_encoding"],
        }
        for variable, name in SESSION_VARIABLES.items():
            if environment.get(variable, "").lower() != "default":
                parameters[name] = environment.get(variable)
        return {name: value for name, value in parameters.items() if value}


def default_user():
    try:
        return getpass.getuser()
    except ImportError, KeyError, OSError:
        raise Error("no user specified\nhint: add a user to the connection string, or set PGUSER") from None


def parse_hosts(host, hostaddr, port):
    count = (hostaddr or host).count(",") + 1
    names = host.split(",") if host else [""] * count
    addresses = hostaddr.split(",") if hostaddr else [""] * count
    ports = port.split(",") if "," in port else [port] * count
    if len(names) != count:
        raise Error(f"could not match {len(names)} host names to {count} hostaddr values")
    if len(ports) != count:
        raise Error(f"could not match {len(ports)} port numbers to {count} hosts")

    hosts = []
    for name, address, number in zip(names, addresses, ports, strict=True):
        if not address and (not name or name.startswith(("/", "@"))):
            raise Error("Unix sockets are not supported in Coracle\nhint: specify a host name or an IP address")
        hosts.append(Host(name or address, address, parse_port(number)))
    return hosts


def parse_port(text):
    text = text.strip() or conninfo.OPTIONS["port"].default
    if not re.fullmatch(r"[0-9]{1,5}", text) or not 0 < int(text) < 65536:
        raise Error("invalid port: expected a number from 1 to 65535")
    return int(text)


def parse_require_auth(text):
    """Returns the authentication methods that the server may choose."""
    if not text:
        return AUTHENTICATION_METHODS

    entries = text.split(",")
    if set(entries) <= AUTHENTICATION_METHODS:
        return set(entries)

    excluded = {entry[1:] for entry in entries}
    if excluded <= AUTHENTICATION_METHODS and all(entry.startswith("!") for entry in entries):
        return AUTHENTICATION_METHODS - excluded
    raise Error(f'invalid require_auth value "{text}": expected a list of methods, with "!" before all or none')
