

# Appended to the Python template.
import asyncio
import functools
import os
import sqlite3
import time

from flask import render_template_string, request


@app.post("/echo")
def echo():
    return request.get_data()


@app.get("/env")
def env():
    return render_template_string("{{ value }}", value=os.environ["GREETING"])


@app.get("/scheme")
def scheme():
    return f"{request.scheme},{request.remote_addr}"


@app.get("/fail")
def fail():
    raise ValueError


GREETING_AT_IMPORT = os.environ["GREETING"]


@app.get("/checks/<module>")
def checks(module):
    assert GREETING_AT_IMPORT == "hi"
    return __import__(module + "_checks").check()


@functools.cache
def database():
    return sqlite3.connect("/data/locks.db", timeout=60, isolation_level=None)


@app.post("/sqlite/<ending>")
def increment(ending):
    db = database()
    db.execute("BEGIN")
    [(count,)] = db.execute("SELECT DISTINCT count FROM t")
    # The pool grows only while its instances are waiting.
    time.sleep(0.02)
    db.execute("UPDATE t SET count = ?", [count + 1])
    if ending == "commit":
        db.execute("COMMIT")
    return str(count + 1)


def with_protocol_cases(environ, start_response, flask_app=app.wsgi_app):
    def fail_later():
        yield b"partial"
        raise ValueError

    match environ["PATH_INFO"]:
        case "/wsgi/write":
            start_response("201 Created", [("Connection", "close")])(b"a")
            return [b"", b"b"]
        case "/wsgi/replaced":
            start_response("200 OK", [])
            start_response("503 Unavailable", [], (ValueError, ValueError(), None))
            return [b"later"]
        case "/wsgi/long":
            start_response("200 OK", [("Content-Length", "2")])
            return [b"abc", b"d"]
        case "/wsgi/large":
            start_response("200 OK", [("Content-Length", "300000000")])
            return [b"x" * 5000000] * 60
        case "/wsgi/endless":
            start_response("200 OK", [])
            return iter(lambda: b"x" * 1000, None)
        case "/wsgi/header":
            start_response("200 OK", [("A", "b\r\nC: d")])
            return [b"a"]
        case "/wsgi/text":
            start_response("200 OK", [])
            return ["text"]
        case "/wsgi/canceled":
            raise asyncio.CancelledError
        case "/wsgi/abort":
            start_response("200 OK", [])
            return fail_later()
    return flask_app(environ, start_response)


app.wsgi_app = with_protocol_cases
