"""Uses psycopg, psycopg-pool and SQLAlchemy inside a pod."""

import asyncio
import os
import unittest
from pathlib import Path

import psycopg
import sqlalchemy
from psycopg import sql
from psycopg_pool import AsyncConnectionPool, ConnectionPool, PoolTimeout
from sqlalchemy import orm
from sqlalchemy.dialects.postgresql import JSONB

URL = os.environ["DATABASE_URL"]
TLS = Path(__file__).parent / "tls"
# Larger than the buffers of a socket.
LARGE = bytes(range(256)) * 32768


def connect(**options):
    return psycopg.connect(URL, autocommit=True, **options)


def select(connection, query, *parameters):
    return connection.execute(query, parameters).fetchone()[0]


class Connecting(unittest.TestCase):
    def test_tls_modes(self):
        for mode in ("allow", "prefer", "require", "verify-ca", "verify-full"):
            roots = str(TLS / "ca.crt") if mode.startswith("verify") else ""
            with self.subTest(mode), connect(sslmode=mode, sslrootcert=roots) as connection:
                self.assertTrue(select(connection, "SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()"))

    def test_only_verify_full_checks_the_host_name(self):
        with connect() as connection:
            renamed = {"host": "other.example", "hostaddr": connection.info.hostaddr}
        connect(sslmode="verify-ca", **renamed).close()
        with self.assertRaisesRegex(psycopg.OperationalError, "SSL error"):
            connect(**renamed)

    def test_failures(self):
        for options, expected in [
            ({"password": "wrong"}, "password authentication failed"),
            ({"sslrootcert": "system"}, "SSL error"),
            ({"sslmode": "disable"}, "no pg_hba.conf entry"),
            ({"target_session_attrs": "standby"}, "target_session_attrs=standby"),
            ({"port": 1}, "port 1 failed"),
            ({"service": "db"}, "not supported"),
        ]:
            with self.subTest(options), self.assertRaisesRegex(psycopg.OperationalError, expected):
                connect(**options)

    def test_authentication_methods(self):
        with connect() as connection:
            connection.execute("CREATE USER certificate; CREATE USER cleartext PASSWORD 'hunter2'")
            connection.execute("SET password_encryption = md5; CREATE USER legacy PASSWORD 'hunter2'")

        for user, options in {
            "certificate": {"sslcert": str(TLS / "client.crt"), "sslkey": str(TLS / "client.key")},
            "cleartext": {"require_auth": "password"},
            # The server rejects this user's first attempt, which uses TLS.
            "legacy": {"require_auth": "md5", "sslmode": "prefer"},
        }.items():
            with self.subTest(user), connect(user=user, channel_binding="prefer", **options) as connection:
                self.assertEqual(select(connection, "SELECT current_user"), user)

    def test_tries_each_host(self):
        with connect() as connection:
            hosts = {"host": f"{connection.info.host},{connection.info.host}", "port": f"1,{connection.info.port}"}
        connect(target_session_attrs="read-write", **hosts).close()

    def test_keepalive_options(self):
        connect(keepalives=1, keepalives_idle=30, keepalives_interval=10, keepalives_count=5).close()


class Queries(unittest.TestCase):
    def setUp(self):
        self.connection = self.enterContext(connect())

    def test_large_values(self):
        cursor = self.connection.execute("SELECT %b", [LARGE], binary=True, prepare=True)
        self.assertTrue(cursor.fetchone()[0] == LARGE)

    def test_quoting(self):
        text = "é'\\\""
        cursor = self.connection.execute(sql.SQL("SELECT {} AS {}").format(text, sql.Identifier(text)))
        self.assertEqual((cursor.description[0].name, *cursor.fetchone()), (text, text))

    def test_copy_and_stream(self):
        rows = [(number, "x" * 500) for number in range(10_000)]
        cursor = self.connection.execute("CREATE TEMP TABLE copied (number int, padding text)")
        with cursor.copy("COPY copied FROM STDIN") as copy:
            for row in rows:
                copy.write_row(row)

        with cursor.copy("COPY copied TO STDOUT") as copy:
            copy.set_types(["int4", "text"])
            self.assertTrue(list(copy.rows()) == rows)
        self.assertTrue(list(cursor.stream("TABLE copied", size=64)) == rows)

    def test_pipeline_recovers_from_an_error(self):
        with self.assertRaises(psycopg.errors.DivisionByZero):
            self.connection.cursor().executemany("SELECT 1 / %s", [(1,), (0,), (2,)])
        self.assertEqual(select(self.connection, "SELECT 1"), 1)

    def test_notices_and_notifications(self):
        notices = []
        self.connection.add_notice_handler(lambda notice: notices.append(notice.message_primary))
        self.connection.execute("LISTEN events; DO $$BEGIN RAISE NOTICE 'hello'; END$$")
        self.assertEqual(notices, ["hello"])

        with connect() as other:
            other.execute("NOTIFY events, 'ahoy'")
        self.assertEqual([event.payload for event in self.connection.notifies(timeout=60, stop_after=1)], ["ahoy"])

    def test_terminated_session(self):
        with self.assertRaises(psycopg.errors.AdminShutdown):
            self.connection.execute("SELECT pg_terminate_backend(pg_backend_pid())")
        self.assertTrue(self.connection.broken)


class Pools(unittest.TestCase):
    def test_grows_and_replaces_connections(self):
        with ConnectionPool(URL, min_size=1, max_size=2, check=ConnectionPool.check_connection) as pool:
            pool.wait()
            with pool.connection() as first, pool.connection() as second:
                with self.assertRaises(PoolTimeout):
                    pool.getconn(timeout=0.1)
                pids = [first.info.backend_pid, second.info.backend_pid]

            with connect() as other:
                other.execute("SELECT pg_terminate_backend(unnest(%s::int[]), 60000)", [pids])
            with pool.connection() as replacement:
                self.assertNotIn(replacement.info.backend_pid, pids)

    def test_retries_while_a_client_waits(self):
        passwords = iter(["wrong", "hunter2"])
        pool = ConnectionPool(URL, kwargs=lambda: {"password": next(passwords)}, min_size=1, open=False)
        with self.assertLogs("psycopg.pool", "WARNING"), pool, pool.connection() as connection:
            self.assertEqual(select(connection, "SELECT 1"), 1)

    def test_asyncio_overlaps_and_cancels_queries(self):
        async def check():
            pool = AsyncConnectionPool(URL, min_size=2, open=False)
            async with pool, pool.connection() as sleeper, pool.connection() as observer:
                await observer.set_autocommit(True)
                sleep = asyncio.create_task(sleeper.execute("SELECT pg_sleep(600)"))
                sleeping = "SELECT FROM pg_stat_activity WHERE wait_event = 'PgSleep'"
                while not (await observer.execute(sleeping)).rowcount:
                    await asyncio.sleep(0.01)

                await sleeper.cancel_safe()
                with self.assertRaises(psycopg.errors.QueryCanceled):
                    await sleep

        asyncio.run(check())


class Base(orm.DeclarativeBase):
    pass


class Note(Base):
    __tablename__ = "notes"
    id: orm.Mapped[int] = orm.mapped_column(primary_key=True)
    content = orm.mapped_column(JSONB)


class SQLAlchemy(unittest.TestCase):
    def test_orm_and_reflection(self):
        engine = sqlalchemy.create_engine(URL.replace("postgresql:", "postgresql+psycopg:"), pool_pre_ping=True)
        self.addCleanup(engine.dispose)
        Base.metadata.create_all(engine)
        with orm.Session(engine) as session:
            session.add_all(Note(content={"number": number}) for number in range(100))
            session.commit()
            note = session.scalars(sqlalchemy.select(Note).where(Note.content["number"].as_integer() == 41)).one()
            self.assertEqual(note.id, 42)

        columns = sqlalchemy.inspect(engine).get_columns("notes")
        self.assertEqual([column["name"] for column in columns], ["id", "content"])
