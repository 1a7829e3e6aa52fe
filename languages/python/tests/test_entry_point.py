"""Tests how an entry point is parsed, and how its application is classified."""

import pytest
from coracle_runtime import entry_point


@pytest.mark.parametrize(
    ("entry", "expected"),
    [
        ("shop", ("shop", "", None)),
        ("my-shop.web:site.app", ("my-shop.web", "site.app", None)),
        ("shop:build('eu', workers=2)", ("shop", "build", (["eu"], {"workers": 2}))),
    ],
)
def test_parses_entry_point(entry, expected):
    assert entry_point.parse(entry) == expected


@pytest.mark.parametrize("entry", ["", "shop/web.py", "shop:build(", "shop:build(region)", "shop:build()()"])
def test_rejects_invalid_entry_point(entry):
    with pytest.raises(ValueError, match="invalid entry point"):
        entry_point.parse(entry)


def test_wrapper_is_not_mistaken_for_a_factory():
    def create_app(*args): ...

    assert entry_point.is_factory(create_app)
    assert entry_point.is_factory(lambda config=None: None)
    assert not entry_point.is_factory(lambda *args: None)


def test_distinguishes_asgi_from_wsgi():
    class Middleware:
        async def __call__(self, *args): ...

    assert entry_point.is_asgi(Middleware())
    assert entry_point.is_asgi(lambda scope, receive, send: None)
    assert not entry_point.is_asgi(lambda environ, start_response, extra=None: None)
