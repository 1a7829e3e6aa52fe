"""Replaces SQLite's functions for random values. Its own generator has no seed, so it repeats in every process."""

import functools
import os
import sqlite3
from collections.abc import Callable


def install() -> None:
    connect = with_random_functions(sqlite3.connect)
    for module in (sqlite3, sqlite3.dbapi2):
        vars(module)["connect"] = connect


def with_random_functions[**P](connect: Callable[P, sqlite3.Connection]) -> Callable[P, sqlite3.Connection]:
    @functools.wraps(connect)
    def wrapper(*args: P.args, **kwargs: P.kwargs) -> sqlite3.Connection:
        connection = connect(*args, **kwargs)
        connection.create_function("random", 0, random)
        connection.create_function("randomblob", 1, randomblob)
        return connection

    return wrapper


def random() -> int:
    return int.from_bytes(os.urandom(8), signed=True)


def randomblob(length: float | str | None) -> bytes:
    return os.urandom(max(1, int(length or 0)))
