//! Tests connections against a PostgreSQL server.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Command, Output};

use coracle_util::budget::Resource;
use tempfile::TempDir;

use super::types::Interval;
use super::types::RangeBoundKind::{Exclusive, Inclusive};
use super::*;
use crate::testing::FakeContainer;

/// PostgreSQL does not run as root.
const NOBODY: u32 = 65534;

struct Server {
    programs: PathBuf,
    directory: TempDir,
    is_root: bool,
    port: u16,
    certificate: String,
    context: Arc<Context>,
}

impl Server {
    /// Starts a server with TLS and password authentication. Returns `None` if PostgreSQL is not installed.
    fn start() -> Option<Self> {
        let programs = coracle_test_support::tool("initdb")?.canonicalize().unwrap().parent()?.to_owned();
        let directory = tempfile::tempdir().unwrap();
        let is_root = directory.path().metadata().unwrap().uid() == 0;
        let owner = is_root.then_some(NOBODY);
        let identity = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        let certificate = identity.cert.pem();
        let key = identity.signing_key.serialize_pem();
        for (name, content) in [("crt", certificate.as_str()), ("key", key.as_str()), ("password", "hunter2")]
        {
            let path = directory.path().join(name);
            fs::write(&path, content).unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
            chown(&path, owner, owner).unwrap();
        }
        chown(directory.path(), owner, owner).unwrap();
        let context = Context::new(FakeContainer::new(""));
        let mut server = Self { programs, directory, is_root, port: 0, certificate, context };
        let arguments = "-D data -U app -A scram-sha-256 --pwfile password -E UTF8 --no-locale --no-sync";
        let output = server.run("initdb", arguments.split(' '));
        assert!(output.status.success(), "{output:?}");
        server.port = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
        let options = format!(
            "-h 127.0.0.1 -p {} -k '' -F -c ssl=on -c ssl_cert_file=../crt -c ssl_key_file=../key",
            server.port
        );
        let output = server.run("pg_ctl", ["start", "-w", "-D", "data", "-l", "log", "-o", options.as_str()]);
        assert!(output.status.success(), "{:?}", fs::read_to_string(server.directory.path().join("log")));
        Some(server)
    }

    fn run<'a>(&self, program: &str, arguments: impl IntoIterator<Item = &'a str>) -> Output {
        let mut command = Command::new(self.programs.join(program));
        if self.is_root {
            command.uid(NOBODY).gid(NOBODY);
        }
        command.args(arguments).current_dir(self.directory.path()).output().unwrap()
    }

    async fn open_with(&self, options: &str, ca: Option<String>) -> Result<Connection, Error> {
        let address = format!("host=127.0.0.1 port={} user=app dbname=postgres {options}", self.port);
        Connection::open(Arc::clone(&self.context), &Grants::default(), address, ca).await
    }

    async fn open(&self) -> Connection {
        self.open_with("password=hunter2 sslmode=disable", None).await.unwrap()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.run("pg_ctl", ["stop", "-D", "data", "-m", "immediate"]);
    }
}

/// Returns the first value of a result, formatted.
async fn select(connection: &Connection, sql: &str, parameters: Vec<ParameterValue>) -> String {
    let result = connection.query(sql.to_owned(), parameters).await;
    let result = result.unwrap_or_else(|error| panic!("{sql}: {error:?}"));
    format!("{:?}", result.rows[0][0]).replace("DbValue::", "")
}

#[tokio::test]
async fn converts_values_and_errors() {
    let Some(server) = Server::start() else { return };
    let connection = server.open().await;
    let decimals = ["0", "-12.340", "100000000", "0.00000012", "NaN"].map(|text| Some(text.to_owned()));
    for (kind, value) in [
        ("bool", ParameterValue::Boolean(true)),
        ("int2", ParameterValue::Int16(-2)),
        ("int4", ParameterValue::Int32(-4)),
        ("int8", ParameterValue::Int64(i64::MAX)),
        ("float4", ParameterValue::Floating32(0.5)),
        ("float8", ParameterValue::Floating64(0.1)),
        ("varchar", ParameterValue::Str("ü".into())),
        ("bytea", ParameterValue::Binary(vec![0, 255])),
        ("date", ParameterValue::Date((1999, 12, 31))),
        ("time", ParameterValue::Time((23, 59, 58, 1000))),
        ("timestamp", ParameterValue::Datetime((2024, 2, 29, 1, 2, 3, 4000))),
        ("uuid", ParameterValue::Uuid("123e4567-e89b-12d3-a456-426614174000".into())),
        ("jsonb", ParameterValue::Jsonb(b"[true]".to_vec())),
        ("numeric", ParameterValue::Decimal("1234567890123456789012345678901234567890.5".into())),
        ("int4range", ParameterValue::RangeInt32((Some((1, Inclusive)), Some((5, Exclusive))))),
        ("int8range", ParameterValue::RangeInt64((None, Some((5, Exclusive))))),
        ("numrange", ParameterValue::RangeDecimal((Some(("1.5".into(), Exclusive)), None))),
        // PostgreSQL stores these as `empty`.
        ("int4range", ParameterValue::RangeInt32((Some((0, Inclusive)), Some((0, Exclusive))))),
        ("int8range", ParameterValue::RangeInt64((Some((0, Inclusive)), Some((0, Exclusive))))),
        (
            "numrange",
            ParameterValue::RangeDecimal((Some(("0".into(), Inclusive)), Some(("0".into(), Exclusive)))),
        ),
        ("int4range", ParameterValue::RangeInt32((None, None))),
        ("int4[]", ParameterValue::ArrayInt32(vec![Some(1), None])),
        ("int8[]", ParameterValue::ArrayInt64(Vec::new())),
        ("numeric[]", ParameterValue::ArrayDecimal(decimals.into_iter().chain([None]).collect())),
        ("text[]", ParameterValue::ArrayStr(vec![Some("a,b".into()), None])),
        ("interval", ParameterValue::Interval(Interval { micros: -1, days: 2, months: 3 })),
        ("point", ParameterValue::DbNull),
    ] {
        let expected = format!("{value:?}").replace("ParameterValue::", "");
        assert_eq!(select(&connection, &format!("SELECT $1::{kind}"), vec![value]).await, expected);
    }
    let moment = select(&connection, "SELECT $1::timestamptz", vec![ParameterValue::Timestamp(61)]).await;
    assert_eq!(moment, "Datetime((1970, 1, 1, 0, 1, 1, 0))");

    for (sql, count) in [
        ("CREATE TYPE mood AS ENUM ('a')", 0),
        ("CREATE TABLE t (id int PRIMARY KEY)", 0),
        ("INSERT INTO t VALUES (1), (2)", 2),
    ] {
        assert_eq!(connection.execute(sql.into(), Vec::new()).await.unwrap(), count);
    }
    let duplicate = connection.execute("INSERT INTO t VALUES (1)".into(), Vec::new()).await;
    let Err(Error::QueryFailed(QueryError::DbError(error))) = &duplicate else { panic!("{duplicate:?}") };
    assert_eq!(error.code, "23505");
    assert!(error.extras.contains(&("constraint".into(), "t_pkey".into())));
    assert_eq!(select(&connection, "SELECT 'a'::mood", Vec::new()).await, "Unsupported([97])");
    let invalid = vec![ParameterValue::ArrayDecimal(vec![Some("1,2".into())])];
    assert!(matches!(connection.execute("SELECT $1".into(), invalid).await, Err(Error::BadParameter(_))));
}

// Threat model: Reused connections
#[tokio::test]
async fn reused_connection_has_no_session_state() {
    let Some(server) = Server::start() else { return };
    let mut reuses = 0;
    for (change, check, may_reuse) in [
        ("SET search_path = x", "SELECT current_setting('search_path') <> 'x'", true),
        ("SET ROLE pg_monitor", "SELECT current_user = 'app'", true),
        ("CREATE TEMP TABLE t ()", "SELECT to_regclass('t') IS NULL", true),
        ("SELECT pg_advisory_lock(1)", "SELECT count(*) = 0 FROM pg_locks WHERE locktype = 'advisory'", true),
        ("PREPARE p AS SELECT 1", "SELECT count(*) = 0 FROM pg_prepared_statements WHERE from_sql", false),
        ("BEGIN READ ONLY", "SELECT current_setting('transaction_read_only') = 'off'", false),
    ] {
        let first = server.open().await;
        let process = select(&first, "SELECT pg_backend_pid()", Vec::new()).await;
        first.execute(change.into(), Vec::new()).await.unwrap();
        drop(first);
        let second = server.open().await;
        assert_eq!(select(&second, check, Vec::new()).await, "Boolean(true)", "{change}");
        let is_reused = select(&second, "SELECT pg_backend_pid()", Vec::new()).await == process;
        assert!(may_reuse || !is_reused, "{change}");
        reuses += usize::from(is_reused);
    }
    // On a loaded machine, some resets can time out.
    assert!(reuses > 0);
    let error = server.open_with("password=wrong-one sslmode=disable", None).await.err().unwrap().to_string();
    assert!(error.contains("authentication failed") && !error.contains("wrong-one"), "{error}");
}

#[tokio::test]
async fn verifies_the_server_certificate() {
    let Some(server) = Server::start() else { return };
    let options = "password=hunter2 sslmode=verify-full channel_binding=require";
    let connection = server.open_with(options, Some(server.certificate.clone())).await.unwrap();
    let sql = "SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()";
    assert_eq!(select(&connection, sql, Vec::new()).await, "Boolean(true)");
    drop(connection);
    let other = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap().cert.pem();
    let error = server.open_with(options, Some(other)).await.err().unwrap().to_string();
    assert!(error.contains("certificate"), "{error}");
}

// Threat model: Hostile servers
#[tokio::test]
async fn results_stay_within_the_memory_limit() {
    let Some(server) = Server::start() else { return };
    server.context.budget().set_limit(Resource::Memory, Some(4 << 20));
    for sql in [
        "SELECT repeat('x', 10000), generate_series(1, 1000000000)",
        "SELECT repeat('x', 8000000)",
        "SELECT array_fill(1e100000, ARRAY[1000])",
    ] {
        let error = server.open().await.query(sql.into(), Vec::new()).await.err().unwrap().to_string();
        assert!(error.contains("memory limit exceeded"), "{sql}: {error}");
    }
}

#[test]
fn validates_connection_strings() {
    let parse = |text: &str| Address::parse(text.to_owned(), None, &Grants::default());
    let servers = parse("postgres://app:secret@a,b:6000/db?sslmode=verify-full").unwrap().servers;
    assert_eq!(servers, [("a".to_owned(), 5432), ("b".to_owned(), 6000)]);
    for text in [
        "host=a",
        "user=app",
        "host=/run user=app",
        "host=a hostaddr=10.0.0.1 user=app",
        "password=a secret=b",
    ] {
        let error = parse(text).err().unwrap();
        assert!(error.starts_with("invalid connection string") && !error.contains("secret"), "{error}");
    }
}
