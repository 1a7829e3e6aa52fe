"""Tests the translation between wasi:http and WSGI."""

import itertools

import pytest
from coracle_runtime import wsgi
from fake_wasi import IncomingRequest, ResponseOutparam


def serve(respond, status="200 OK", response_headers=(), **request):
    def app(environ, start_response):
        start_response(status, response_headers)
        return respond(environ)

    out = ResponseOutparam()
    wsgi.adapt(app)(IncomingRequest(**request), out)
    return out.response


def environ(**request):
    return wsgi.environ(IncomingRequest(**request), wsgi.RequestBody())


def test_decodes_the_path_but_not_the_query():
    variables = environ(target="/caf%C3%A9?q=a%20b")
    assert variables["PATH_INFO"].encode("latin-1").decode() == "/café"
    assert variables["QUERY_STRING"] == "q=a%20b"


def test_joins_repeated_headers_and_drops_names_with_underscores():
    variables = environ(headers=[("cookie", b"a=1"), ("cookie", b"b=2"), ("x-role", b"guest"), ("x_role", b"admin")])
    assert variables["HTTP_COOKIE"] == "a=1; b=2"
    assert variables["HTTP_X_ROLE"] == "guest"


@pytest.mark.parametrize(("scheme", "address"), [("Https", "192.0.2.9"), ("Http", "")])
def test_trusts_only_the_address_that_the_gateway_adds(scheme, address):
    headers = [("x-forwarded-proto", b"https"), ("x-forwarded-for", b"10.0.0.1, 192.0.2.9")]
    assert environ(scheme=scheme, headers=headers)["REMOTE_ADDR"] == address


@pytest.mark.parametrize(("authority", "expected"), [("shop.test:81", ("shop.test", "81")), ("[::1]", ("[::1]", "80"))])
def test_splits_the_authority(authority, expected):
    variables = environ(authority=authority)
    assert (variables["SERVER_NAME"], variables["SERVER_PORT"]) == expected


def test_transfers_bodies_in_chunks():
    response = serve(lambda variables: variables["wsgi.input"], "201 Created", method="Post", body=b"first\nsecond")
    assert (response.status, response.content) == (201, b"first\nsecond")
    assert response.body().is_finished


def test_truncates_the_body_at_its_content_length():
    assert serve(lambda _: [b"abc", b"defg"], response_headers=[("Content-Length", "5")]).content == b"abcde"


def test_head_request_stops_reading_the_body():
    chunks = itertools.repeat(b"tick", 3)
    assert serve(lambda _: chunks, method="Head").content == b""
    assert list(chunks)


@pytest.mark.parametrize(("name", "value", "status"), [("Connection", "close", 200), ("X-Note", "a\nb", 500)])
def test_omits_forbidden_headers_and_rejects_invalid_ones(name, value, status):
    response = serve(lambda _: [], response_headers=[(name, value)])
    assert response.status == status
    assert name not in response.headers


@pytest.mark.parametrize(("sent", "status", "is_finished"), [([], 500, True), ([b"partial"], 200, False)])
def test_exception_never_looks_like_a_complete_success(sent, status, is_finished):
    def respond(_):
        yield from sent
        raise KeyError

    response = serve(respond)
    assert (response.status, response.body().is_finished) == (status, is_finished)
