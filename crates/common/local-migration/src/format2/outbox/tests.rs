//! Tests the outbox with the schema and the statements of the earlier build.

use std::sync::atomic::{AtomicBool, Ordering};

use rusqlite::{Connection, params_from_iter};

use super::*;

const OLD_SCHEMA: &str = "
    CREATE TABLE messages_v1 (position INTEGER PRIMARY KEY AUTOINCREMENT, size INTEGER, topic TEXT, payload BLOB);
    CREATE TABLE usage_v1 AS SELECT 0 AS bytes;
    CREATE TRIGGER added_v1 AFTER INSERT ON messages_v1 BEGIN UPDATE usage_v1 SET bytes = bytes + new.size; END;
    CREATE TRIGGER deleted_v1 AFTER DELETE ON messages_v1 BEGIN UPDATE usage_v1 SET bytes = bytes - old.size; END;
    CREATE TABLE reserve_v1 AS SELECT zeroblob(131072) AS padding;";
const OLD_INSERT: &str = "INSERT INTO messages_v1 SELECT tail + ?1, ?1, ?2, ?3
    FROM (SELECT coalesce(max(seq), 0) AS tail FROM sqlite_sequence WHERE name = 'messages_v1')";

struct FakeDatabase {
    connection: Mutex<Connection>,
    is_removed: AtomicBool,
    /// Statements that start with this text fail.
    fault: Mutex<Option<(&'static str, ErrorKind)>>,
    log: Mutex<String>,
}

impl FakeDatabase {
    fn new(topics: &[&str]) -> Self {
        let database = Self {
            connection: Mutex::new(Connection::open_in_memory().unwrap()),
            is_removed: AtomicBool::new(false),
            fault: Mutex::default(),
            log: Mutex::default(),
        };
        database.run(OLD_SCHEMA);
        topics.iter().for_each(|topic| database.push_as_earlier_build(topic));
        database
    }

    fn run(&self, sql: &str) {
        self.connection.lock().execute_batch(sql).unwrap();
    }

    fn push_as_earlier_build(&self, topic: &str) {
        let size = (topic.len() + 1 + ROW_BYTES) as i64;
        self.query(OLD_INSERT, &[Value::Integer(size), Value::Text(topic.to_owned()), Value::Blob(vec![1])]);
    }

    fn query(&self, sql: &str, parameters: &[Value]) -> Rows {
        let connection = self.connection.lock();
        let mut statement = connection.prepare(sql).unwrap();
        let columns = statement.column_count();
        let mut cursor = statement.query(params_from_iter(parameters)).unwrap();
        let mut rows = Vec::new();
        while let Some(row) = cursor.next().unwrap() {
            rows.push((0..columns).map(|index| row.get::<_, Value>(index).unwrap()).collect());
        }
        rows
    }

    fn is_removed(&self) -> bool {
        self.is_removed.load(Ordering::Relaxed)
    }

    async fn open(&self) -> SqliteOutbox {
        SqliteOutbox::open(self).await.unwrap().unwrap()
    }
}

impl Database for FakeDatabase {
    fn exists(&self) -> BoxFuture<'_, io::Result<bool>> {
        Box::pin(std::future::ready(Ok(!self.is_removed())))
    }

    fn execute(&self, sql: &'static str, parameters: Vec<Value>) -> BoxFuture<'_, io::Result<Rows>> {
        assert!(!self.is_removed());
        let fault = *self.fault.lock();
        let result = match fault {
            Some((prefix, kind)) if sql.starts_with(prefix) => Err(io::Error::from(kind)),
            _ => Ok(self.query(sql, &parameters)),
        };
        Box::pin(std::future::ready(result))
    }

    fn remove(&self) -> BoxFuture<'_, io::Result<()>> {
        self.is_removed.store(true, Ordering::Relaxed);
        Box::pin(std::future::ready(Ok(())))
    }

    fn log(&self, line: String) {
        self.log.lock().push_str(&line);
    }
}

/// Delivers one batch without the topic `except`, and returns its concatenated topics.
async fn deliver(outbox: &SqliteOutbox, database: &FakeDatabase, count: usize, except: &str) -> String {
    let select = |message: &Message| message.topic != except;
    let Some((messages, span)) = outbox.read(database, count, &select).await.unwrap() else {
        return String::new();
    };
    outbox.remove(database, span).await;
    messages.into_iter().map(|message| message.topic).collect()
}

#[tokio::test]
async fn builds_can_take_turns_without_losing_repeating_or_reordering_messages() {
    let database = FakeDatabase::new(&["a", "b"]);
    let outbox = database.open().await;
    assert_eq!(deliver(&outbox, &database, 1, "").await, "a");
    assert!(outbox.push(&database, "c", &[1]).await.unwrap());
    assert_eq!(outbox.usage(), Usage { messages: 2, bytes: 68 });

    assert_eq!(database.query("SELECT bytes FROM usage_v1", &[]), [[Value::Integer(68)]]);
    database.push_as_earlier_build("d");

    let outbox = database.open().await;
    assert_eq!(outbox.usage().messages, 3);
    assert_eq!(deliver(&outbox, &database, 9, "").await, "bcd");
    assert!(!outbox.push(&database, "e", &[1]).await.unwrap());
    assert_eq!(deliver(&outbox, &database, 9, "").await, "");
    assert!(database.is_removed() && SqliteOutbox::open(&database).await.unwrap().is_none());
}

#[tokio::test]
async fn retains_the_messages_that_are_not_selected() {
    let database = FakeDatabase::new(&["x", "a", "b", "x", "c"]);
    let outbox = database.open().await;
    for expected in ["ab", "c", ""] {
        assert_eq!(deliver(&outbox, &database, 9, "x").await, expected);
    }
    assert!(!database.is_removed());
    assert_eq!(deliver(&outbox, &database, 9, "").await, "xx");
}

#[tokio::test]
async fn drains_a_full_disk() {
    let database = FakeDatabase::new(&["a"; 1500]);
    *database.fault.lock() = Some(("DELETE", ErrorKind::StorageFull));
    let outbox = database.open().await;
    assert_eq!(outbox.usage().messages, 1500);
    for _ in 0..15 {
        assert_eq!(deliver(&outbox, &database, 100, "").await.len(), 100);
    }
    assert_eq!(deliver(&outbox, &database, 100, "").await, "");
    assert!(database.is_removed());
}

#[tokio::test]
async fn reports_corruption_instead_of_blocking() {
    let database = FakeDatabase::new(&["a", "", "b", "c"]);
    let outbox = database.open().await;
    assert_eq!(deliver(&outbox, &database, 2, "").await, "ab");
    assert!(database.log.lock().contains("skipped 1 corrupt"));

    *database.fault.lock() = Some(("", ErrorKind::TimedOut));
    assert!(outbox.read(&database, 1, &|_| true).await.is_err());

    *database.fault.lock() = Some(("", ErrorKind::InvalidData));
    assert!(!outbox.push(&database, "d", &[1]).await.unwrap());
    assert_eq!(deliver(&outbox, &database, 1, "").await, "");
    assert!(database.log.lock().contains("skipped the rest") && !database.is_removed());
}

#[tokio::test]
async fn removes_only_a_database_that_has_nothing_else() {
    for (sql, is_removed) in
        [("", true), ("CREATE TABLE orders (id)", false), ("DROP TABLE messages_v1", false)]
    {
        let database = FakeDatabase::new(&[]);
        database.run(sql);
        assert!(SqliteOutbox::open(&database).await.unwrap().is_none());
        assert_eq!(database.is_removed(), is_removed, "{sql}");
    }
}
