"""Connection strings, environment variables, and the options that are rejected."""

import pytest
from coracle_runtime.libpq import Error, conninfo
from coracle_runtime.libpq.settings import Host, Settings


@pytest.mark.parametrize(
    "text, expected",
    [
        ("", {}),
        ("  host = db  port=1 ", {"host": "db", "port": "1"}),
        (r"password='a \'b\' \\' user=c\ d", {"password": "a 'b' \\", "user": "c d"}),
        ("password='' user=", {"password": "", "user": ""}),
        ("user=a user=b", {"user": "b"}),
        ("postgresql://", {}),
        (
            "postgres://u:p%40%2F:?#@db:1/d",
            {"user": "u", "password": "p@/:?#", "host": "db", "port": "1", "dbname": "d"},
        ),
        ("postgresql://[::1]:1,db/", {"host": "::1,db", "port": "1,"}),
        ("postgresql://db?host=other&options=-c%20a%3Db+c", {"host": "other", "options": "-c a=b+c"}),
        ("postgresql:///caf%C3%A9?ssl=true", {"dbname": "café", "sslmode": "require"}),
    ],
)
def test_parses(text, expected):
    assert conninfo.parse(text) == expected


@pytest.mark.parametrize(
    "text, expected",
    [
        ("password=a secret", 'missing "="'),
        ("password='secret", "unterminated"),
        ("color=secret", 'invalid connection option "color"'),
        ("postgresql://u:secret%zz@db", "hexadecimal"),
        ("postgresql://secret%00options%00x@db", "NUL"),
        ("postgresql://u:secret@[::1", "IPv6"),
        ("postgresql://db?secret", 'one "="'),
        ("postgresql://u:secret/x@db", "invalid port"),
        ("", "Unix sockets"),
        ("host=/run/postgresql", "Unix sockets"),
        ("host=a,b port=1,2,3", "3 port numbers"),
        ("host=a,b hostaddr=192.0.2.1", "2 host names"),
        ("host=db port=65536", "invalid port"),
        ("host=db connect_timeout=soon", "expected an integer"),
        ("host=db sslmode=", "invalid sslmode"),
        ("host=db sslmode=required", "invalid sslmode"),
        ("host=db sslmode=require sslrootcert=system", "requires verify-full"),
        ("host=db sslnegotiation=direct", "requires TLS"),
        ("host=db ssl_min_protocol_version=TLSv1.3 ssl_max_protocol_version=TLSv1.2", "version range"),
        ("host=db require_auth=md5,!password", "invalid require_auth"),
        ("host=db gssencmode=require", "invalid gssencmode"),
        ("host=db service=a", '"service" is not supported'),
        ("host=db sslcrl=a", '"sslcrl" is not supported'),
    ],
)
def test_rejects_without_revealing_passwords(text, expected):
    with pytest.raises(Error, match=expected) as raised:
        Settings(text, {"PGUSER": "app"})
    assert "secret" not in str(raised.value)


def test_the_string_overrides_the_environment():
    settings = Settings("host=a,b user=app", {"PGHOST": "c", "PGPORT": "1", "PGAPPNAME": "shop", "PGTZ": "UTC"})
    assert settings.hosts == [Host("a", "", 1), Host("b", "", 1)]
    assert settings.startup_parameters == {
        "user": "app",
        "database": "app",
        "application_name": "shop",
        "timezone": "UTC",
    }


@pytest.mark.parametrize(
    "environment, expected",
    [({}, "prefer"), ({"PGSSLROOTCERT": "system"}, "verify-full"), ({"PGREQUIRESSL": "1"}, "require")],
)
def test_default_sslmode(environment, expected):
    assert Settings("host=db user=app", environment)["sslmode"] == expected


@pytest.mark.parametrize("value, expected", [("5", 5), ("5.0", 5), ("2.5", 2)])
def test_connect_timeout_can_have_a_fraction(value, expected):
    assert Settings(f"host=db user=app connect_timeout={value}", {}).integer("connect_timeout") == expected
