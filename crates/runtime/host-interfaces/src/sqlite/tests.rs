//! Tests databases through the operations that guests use, without running a guest.

use tokio_util::sync::CancellationToken;

use super::*;
use crate::testing::FakeContainer;

const ENDLESS: &str = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n)";

fn container_with_volume(config: &str) -> (Arc<FakeContainer>, Arc<Context>) {
    let container = FakeContainer::new(config);
    std::fs::create_dir_all(container.root().join("data")).unwrap();
    let context = Context::new(Arc::<FakeContainer>::clone(&container));
    (container, context)
}

async fn open(context: &Arc<Context>, name: &str) -> Result<Connection, Error> {
    Connection::open(Arc::clone(context), &Grants::default(), name).await
}

async fn run(connection: &Connection, sql: &str) -> Result<Vec<Vec<Value>>, Error> {
    connection.execute(sql.to_owned(), Vec::new()).await.map(|result| result.rows)
}

#[tokio::test]
async fn stores_values_across_connections() {
    let (container, context) = container_with_volume("");
    let first = open(&context, "default").await.unwrap();
    run(&first, "CREATE TABLE t (a, b, c, d, e);").await.unwrap();
    let values = vec![
        Value::Integer(-1),
        Value::Real(0.5),
        Value::Text("ü".into()),
        Value::Blob(vec![0]),
        Value::Null,
    ];
    first.execute("INSERT INTO t VALUES (?, ?, ?, ?, ?)".into(), values.clone()).await.unwrap();
    assert_eq!((first.counters().last_insert_rowid, first.counters().changes), (1, 1));
    drop(first);
    assert_eq!(container.budget().used(Resource::Descriptors), 0);

    let second = open(&context, "default").await.unwrap();
    let result = second.execute("SELECT * FROM t".into(), Vec::new()).await.unwrap();
    assert_eq!(result.columns, ["a", "b", "c", "d", "e"]);
    assert_eq!(result.rows, [values]);
}

#[tokio::test]
async fn explains_why_a_database_cannot_be_opened() {
    let (_container, context) = container_with_volume(
        r#"[sqlite_database]
        named = { type = "spin", path = "/data/named.db" }
        unmounted = { type = "spin", path = "/missing/x.db" }
        memory = { type = "spin" }
        remote = { type = "libsql", url = "https://example.com", token = "secret" }"#,
    );
    open(&context, "named").await.unwrap();
    open(&context, "unconfigured").await.unwrap();
    for (name, expected) in [
        ("../other", "no such database"),
        ("unmounted", "hint: mount a PersistentVolumeClaim"),
        ("memory", "in-memory databases are not supported"),
        ("remote", "libSQL is not supported"),
    ] {
        let error = open(&context, name).await.err().unwrap().to_string();
        assert!(error.contains(expected), "{name}: {error}");
    }
    let grants = Grants { databases: Some(Vec::new()), ..Grants::default() };
    assert_eq!(Connection::open(context, &grants, "named").await.err(), Some(Error::AccessDenied));
}

// Threat model: SQL sandbox
#[tokio::test]
async fn sql_cannot_reach_other_files_or_lift_limits() {
    let (container, context) = container_with_volume("");
    let connection = open(&context, "default").await.unwrap();
    let outside = container.root().join("outside");
    for sql in [
        "CREATE TABLE t (a)",
        "ALTER TABLE t ADD COLUMN b NOT NULL DEFAULT 1 CHECK (b > 0)",
        "PRAGMA user_version = 3",
        "CREATE VIRTUAL TABLE search USING fts5(body)",
        "INSERT INTO search VALUES ('text')",
    ] {
        assert_eq!(run(&connection, sql).await.err(), None, "{sql}");
    }
    for sql in [
        format!("ATTACH '{}' AS other", outside.display()),
        format!("ATTACH '{}' || '' AS other", outside.display()),
        format!("VACUUM INTO '{}'", outside.display()),
        "SELECT load_extension('libc.so.6')".into(),
        "SELECT fts3_tokenizer('simple')".into(),
        "CREATE VIRTUAL TABLE pages USING dbstat".into(),
        "UPDATE sqlite_schema SET sql = ''".into(),
        "DELETE FROM search_data".into(),
        "PRAGMA writable_schema = ON".into(),
        "PRAGMA main.MAX_PAGE_COUNT = 1000000000".into(),
        "PRAGMA temp_store = FILE".into(),
        "PRAGMA synchronous = OFF".into(),
        "PRAGMA hard_heap_limit = 1".into(),
        "SELECT * FROM pragma_database_list".into(),
        "SELECT zeroblob(9000000)".into(),
        "SELECT 1;".repeat(100_000),
    ] {
        assert!(run(&connection, &sql).await.is_err(), "{sql:.80}");
    }
    assert!(!outside.exists());
    assert_eq!(run(&connection, "PRAGMA max_page_count").await.unwrap(), [[Value::Integer(1 << 18)]]);
}

// Threat model: SQL sandbox
#[tokio::test]
async fn sql_stays_within_the_memory_limit() {
    let (container, context) = container_with_volume("");
    container.budget().set_limit(Resource::Memory, Some(8 << 20));
    let connection = open(&context, "default").await.unwrap();
    for (sql, expected) in [
        (format!("{ENDLESS} SELECT zeroblob(100000) FROM n"), "memory limit exceeded"),
        (format!("{ENDLESS} SELECT zeroblob(100000) || i AS x FROM n ORDER BY x"), "out of memory"),
        (format!("CREATE TEMP TABLE t AS {ENDLESS} SELECT zeroblob(100000) FROM n"), "out of memory"),
    ] {
        let error = run(&connection, &sql).await.unwrap_err().to_string();
        assert!(error.contains(expected), "{sql}: {error}");
    }
    assert_eq!(run(&connection, "SELECT 1").await.unwrap(), [[Value::Integer(1)]]);
    drop(connection);
    assert_eq!(container.budget().used(Resource::Memory), 0);
}

// Threat model: SQL sandbox
#[tokio::test]
async fn abandoned_statement_is_interrupted() {
    let (_container, context) = container_with_volume("");
    let connection = open(&context, "default").await.unwrap();
    let sql = format!("{ENDLESS} SELECT count(*) FROM n");
    assert!(tokio::time::timeout(Duration::from_millis(100), run(&connection, &sql)).await.is_err());
    assert_eq!(run(&connection, "SELECT 1").await.unwrap(), [[Value::Integer(1)]]);
}

#[tokio::test]
async fn statement_is_throttled_and_can_then_be_interrupted() {
    let (container, context) = container_with_volume("");
    let connection = open(&context, "default").await.unwrap();
    run(&connection, "CREATE TABLE t AS SELECT hex(zeroblob(2000000)) a").await.unwrap();
    let repeated = |term: &str| format!("SELECT {} FROM t", [term; 20].join(" + "));
    for sql in [format!("{ENDLESS} SELECT count(*) FROM n"), repeated("length(a)"), repeated("lower(a)")] {
        let throttled = CancellationToken::new();
        *container.throttled.lock() = Some(throttled.clone());
        assert_eq!(throttled.run_until_cancelled(run(&connection, &sql)).await, None, "{sql}");
        // The statement holds this lock until it ends.
        drop(connection.0.database.lock().await);
    }
}

#[tokio::test]
async fn sqlite_is_compiled_with_only_the_offered_modules() {
    let (_container, context) = container_with_volume("");
    let connection = open(&context, "default").await.unwrap();
    let sql = format!(
        "{ENDLESS} SELECT group_concat(name, ' ') FROM (SELECT sqlite_compileoption_get(i - 1) name FROM n LIMIT 200)
         WHERE name GLOB 'ENABLE_*' OR name GLOB 'OMIT_*'"
    );
    let expected =
        "ENABLE_API_ARMOR ENABLE_COLUMN_METADATA ENABLE_FTS5 ENABLE_RTREE ENABLE_STAT4 OMIT_LOAD_EXTENSION";
    assert_eq!(run(&connection, &sql).await.unwrap(), [[Value::Text(expected.into())]]);
}

// Threat model: SQL sandbox
#[tokio::test]
async fn quadratic_searches_are_bounded() {
    let (_container, context) = container_with_volume("");
    let connection = open(&context, "default").await.unwrap();
    let rows = run(&connection, "SELECT replace(1.5, '.', ','), instr('abc', 'c'), trim(NULL, 'x')").await;
    assert_eq!(rows.unwrap(), [[Value::Text("1,5".into()), Value::Integer(3), Value::Null]]);
    let error = run(&connection, "SELECT instr(zeroblob(100000), zeroblob(100000))").await.unwrap_err();
    assert_eq!(error.to_string(), "the arguments of instr() are too long");
    let rows = run(&connection, "SELECT 'Abc' LIKE 'a%', 'a%' LIKE 'a!%' ESCAPE '!', 'Abc' GLOB 'a*'").await;
    assert_eq!(rows.unwrap(), [[1, 1, 0].map(Value::Integer)]);
    let error = run(&connection, "SELECT hex(zeroblob(4000000)) LIKE hex(zeroblob(100))").await.unwrap_err();
    assert_eq!(error.to_string(), "the arguments of like() are too long");
    let rows = run(&connection, "SELECT length('üb'), length(x'000102'), length(x''), length(1.5)").await;
    assert_eq!(rows.unwrap(), [[2, 3, 0, 3].map(Value::Integer)]);
    assert!(run(&connection, "SELECT json_patch('{}', '{}')").await.is_err());
}

#[tokio::test]
async fn descriptors_that_sqlite_retains_stay_charged() {
    let (container, context) = container_with_volume("");
    let writer = open(&context, "default").await.unwrap();
    run(&writer, "BEGIN IMMEDIATE").await.unwrap();
    for _ in 0..2 {
        drop(futures::future::try_join_all((0..10).map(|_| open(&context, "default"))).await.unwrap());
    }
    assert_eq!(container.budget().used(Resource::Descriptors), CONNECTION_FILES + 10);
}

#[tokio::test]
async fn dropped_connection_rolls_back_and_releases_its_lock() {
    let (_container, context) = container_with_volume("");
    let first = open(&context, "default").await.unwrap();
    let second = open(&context, "default").await.unwrap();
    for sql in ["CREATE TABLE t (a)", "BEGIN", "INSERT INTO t VALUES (1)"] {
        run(&first, sql).await.unwrap();
    }
    let (inserted, ()) = tokio::join!(run(&second, "INSERT INTO t VALUES (2)"), async { drop(first) });
    inserted.unwrap();
    assert_eq!(run(&second, "SELECT a FROM t").await.unwrap(), [[Value::Integer(2)]]);
}

// Threat model: SQLite files
#[cfg(target_os = "linux")]
#[test]
fn journal_stays_in_a_directory_that_is_replaced_by_a_link() {
    use std::os::fd::AsRawFd as _;

    let root = tempfile::tempdir().unwrap();
    let [own, moved, other] = ["own", "moved", "other"].map(|name| root.path().join(name));
    std::fs::create_dir(&own).unwrap();
    std::fs::create_dir(&other).unwrap();
    let directory = std::fs::File::open(&own).unwrap();
    let budget = coracle_util::budget::Budget::default();
    let path = format!("/proc/self/fd/{}/db.sqlite", directory.as_raw_fd());
    let file = PrivateFile { path: path.into(), directory, quota: Default::default() };
    let mut database = Database::open(file, budget.empty(Resource::Descriptors)).unwrap();
    std::fs::rename(&own, &moved).unwrap();
    std::os::unix::fs::symlink(&other, &own).unwrap();
    database.execute("CREATE TABLE t (a)", &[], ResultMemory::new(&budget), Arc::default()).unwrap();
    assert!(moved.join("db.sqlite-journal").exists());
    assert_eq!(std::fs::read_dir(&other).unwrap().count(), 0);
}

// Threat model: Databases
#[test]
fn databases_and_journals_count_against_the_volumes_quota() {
    use coracle_file_quota::{Quota, VolumeLimit, VolumeQuota};
    use coracle_util::budget::Budget;
    use coracle_util::disk_usage::DiskUsage;

    let temp = tempfile::tempdir().unwrap();
    let root = temp.path().canonicalize().unwrap();
    let parent = Quota::default();
    let limit = VolumeLimit { root: root.clone(), bytes: Some(1 << 20), ..VolumeLimit::default() };
    let quota = VolumeQuota::shared(limit, &parent);
    let budget = Budget::default();
    let directory = std::fs::File::open(&root).unwrap();
    let file = PrivateFile { path: root.join("db"), directory, quota: quota.clone() };
    let mut database = Database::open(file, budget.empty(Resource::Descriptors)).unwrap();
    let mut execute =
        |sql: &str| database.execute(sql, &[], ResultMemory::new(&budget), Arc::default()).map(drop);

    execute("CREATE TABLE t AS SELECT zeroblob(600000) AS value").unwrap();
    assert_eq!(execute("INSERT INTO t VALUES (zeroblob(600000))"), Err(Error::Full));
    assert_eq!(execute("UPDATE t SET value = randomblob(600000)"), Err(Error::Full), "the journal counts");
    execute("BEGIN").unwrap();
    execute("INSERT INTO t VALUES (1)").unwrap();
    drop(database);

    // On some file systems, the directory itself grows by a few bytes with each file.
    let measured = DiskUsage::at(&root, u64::MAX).unwrap().bytes;
    let counted = quota.current().unwrap().unwrap().used();
    assert!(counted.abs_diff(measured) < 100, "{counted} {measured}");
}
