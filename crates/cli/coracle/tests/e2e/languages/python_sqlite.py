"""The commands of python_sqlite.rs. A committed transaction adds 1 to every row, and each row has its own page."""

import os
import sqlite3
import sys
import time

action = sys.argv[1]
db = sqlite3.connect("/data/locks.db", timeout=60, isolation_level=None)


def increment():
    db.execute("BEGIN")
    [(count,)] = db.execute("SELECT DISTINCT count FROM t")
    db.execute("UPDATE t SET count = ?", [count + 1])


if action == "create":
    assert db.execute("PRAGMA journal_mode = WAL").fetchall() == [("delete",)]
    db.executescript(sys.stdin.read())
elif action == "write":
    commits = 0
    while not os.path.exists("/data/stop"):
        increment()
        db.execute("COMMIT")
        commits += 1
        if commits == 1:
            print("started", flush=True)
    print(commits)
elif action == "stop":
    open("/data/stop", "w").close()
elif action in ("trap", "hang"):
    # With a small cache, uncommitted pages reach the file.
    db.execute("PRAGMA cache_size = 1")
    increment()
    print("started", flush=True)
    if action == "hang":
        time.sleep(3600)
    os.abort()
elif action == "recover":
    assert os.path.getsize("/data/locks.db-journal") > 0
    assert db.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
    # This needs a temporary file.
    db.executescript("PRAGMA cache_size = 1; VACUUM")
    [(count,)] = db.execute("SELECT DISTINCT count FROM t")
    print(count)
