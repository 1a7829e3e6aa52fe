//! What to do about well-known distributions that need native code or threads. Names are normalized as in PEP 503.

use crate::obstacle::Obstacle;

/// Distributions that have no wheel to take Python files from, or whose wheel has none, and their modules. pip would
/// fail to compile them, before the build could report other obstacles.
const NOT_INSTALLED: [(&str, &str); 7] = [
    ("mysqlclient", "MySQLdb"),
    ("psycopg-binary", "psycopg_binary"),
    ("psycopg-c", "psycopg_c"),
    ("psycopg2", "psycopg2"),
    ("psycopg2-binary", "psycopg2"),
    ("python-ldap", "ldap"),
    ("uwsgi", "uwsgi"),
];

/// Distributions that only speed up or reload a server, or that the build replaces. They are reported only if the project
/// imports them.
const OPTIONAL: [&str; 9] = [
    "httptools",
    "psycopg-binary",
    "psycopg-c",
    "psycopg2",
    "psycopg2-binary",
    "uvloop",
    "uwsgi",
    "watchfiles",
    "zuvloop",
];

const ALTERNATIVES: [(&[&str], &str); 13] = [
    (&["argon2-cffi-bindings", "bcrypt"], "hash passwords with hashlib.scrypt or hashlib.pbkdf2_hmac"),
    (&["asyncpg", "psycopg2", "psycopg2-binary"], "use psycopg 3"),
    (&["cryptography"], "use the rsa or ecdsa package, or tokens that are signed with HMAC"),
    (&["gevent", "greenlet"], "use asyncio, or the synchronous API of SQLAlchemy"),
    (&["grpcio"], "use the service's REST transport, or grpclib"),
    (&["httptools", "uvloop", "zuvloop"], "remove the import, since Uvicorn works without it"),
    (&["lxml"], "use xml.etree.ElementTree, or html.parser with Beautiful Soup"),
    (&["mysqlclient"], "use PyMySQL"),
    (&["orjson", "ujson"], "use the json module"),
    (&["pillow"], "process images in another service, or use pypng"),
    (&["psutil"], "read the container's usage from /sys/fs/cgroup"),
    (&["pydantic-core"], "upgrade pydantic to its latest release"),
    (&["python-ldap"], "use ldap3"),
];

/// Distributions that can be imported, but whose usual use needs a thread or a process.
const CONCURRENT: [(&str, &str, &str); 5] = [
    (
        "apscheduler",
        "BackgroundScheduler needs a thread",
        "use AsyncIOScheduler, or `schedules` in coracle.toml",
    ),
    ("celery", "its worker needs processes and threads", "run a worker that reads the queue in a loop"),
    ("pymongo", "MongoClient needs threads", "use PostgreSQL or SQLite"),
    ("rq", "its default worker needs processes", "run a worker that reads the queue in a loop"),
    ("sentry-sdk", "it sends events from a thread", "log the errors, or pass a transport that sends at once"),
];

/// The reason why a distribution might not work although it has no native code.
pub(super) fn concurrency_obstacle(name: &str) -> Option<Obstacle> {
    let (name, reason, alternative) = CONCURRENT.into_iter().find(|(known, ..)| *known == name)?;
    Some(Obstacle::new(name, reason, alternative))
}

/// The module of a distribution that the build leaves out.
pub(super) fn omitted_module(name: &str) -> Option<&'static str> {
    NOT_INSTALLED.iter().find(|(omitted, _)| *omitted == name).map(|(_, module)| *module)
}

/// The argument of `install.py`.
pub(super) fn omitted_names() -> String {
    NOT_INSTALLED.map(|(name, _)| name).join(",")
}

pub(super) fn is_optional(name: &str) -> bool {
    OPTIONAL.contains(&name)
}

pub(super) fn alternative(name: &str) -> &'static str {
    let known = ALTERNATIVES.iter().find(|(names, _)| names.contains(&name));
    known.map_or("use a release that has a WebAssembly wheel, or a package written in Python", |(_, text)| {
        text
    })
}
