//! Tests commands, migrations and backups on a container's default database.

use std::fs;

use serde_json::{Value, json};

use super::*;
use crate::testing::FakeContainer;
use crate::{Context, Grants, sqlite};

const FIRST: (&str, &str) = ("1.sql", "CREATE TABLE t (id INTEGER PRIMARY KEY); INSERT INTO t VALUES (1);");

struct Fixture {
    container: Arc<FakeContainer>,
    maintenance: Maintenance,
    file: PrivateFile,
}

impl Fixture {
    fn new() -> Self {
        let container = FakeContainer::new("");
        let data = container.root().join("data");
        fs::create_dir(&data).unwrap();
        let file = PrivateFile {
            path: data.join("default.db.sqlite"),
            directory: std::fs::File::open(data).unwrap(),
            quota: Default::default(),
        };
        Self { container, maintenance: Maintenance::new(Budget::default()), file }
    }

    fn execute(&self, sql: &str, parameters: &[Value]) -> Result<Value> {
        Ok(serde_json::from_str(&self.maintenance.execute(&self.file, sql, parameters.to_vec())?).unwrap())
    }

    fn rows(&self, sql: &str) -> Value {
        self.execute(sql, &[]).unwrap()["rows"].take()
    }

    async fn guest(&self) -> sqlite::Connection {
        let context = Context::new(Arc::<FakeContainer>::clone(&self.container));
        sqlite::Connection::open(context, &Grants::default(), "default").await.unwrap()
    }

    async fn start(&self, files: &[(&str, &str)]) -> Result<()> {
        let directory = tempfile::tempdir_in(self.container.root()).unwrap();
        for (name, sql) in files {
            fs::write(directory.path().join(name), sql).unwrap();
        }
        let path = format!("/{}", directory.path().file_name().unwrap().display());
        migrate(&Context::new(Arc::<FakeContainer>::clone(&self.container)), "default", &path).await
    }
}

// Threat model: SQL sandbox
#[test]
fn command_is_one_restricted_transaction() {
    let fixture = Fixture::new();
    let values = [json!(1), json!({"base64": "AA=="}), json!("text")];
    let sql = "CREATE TABLE t (a, b); INSERT INTO t VALUES (?, ?); SELECT *, ? AS c FROM t";
    let expected = json!({"columns": ["a", "b", "c"], "rows": [values], "rowsAffected": 1});
    assert_eq!(fixture.execute(sql, &values).unwrap(), expected);
    for (sql, expected) in [
        ("COMMIT", "not authorized"),
        ("ATTACH 'x' AS x", "not authorized"),
        ("SELECT ?", "fewer values"),
        ("SELECT zeroblob(7000000)", "larger than 8 MiB"),
        ("\0", "NUL"),
    ] {
        let error = fixture.execute(&format!("DELETE FROM t; {sql}"), &[]).unwrap_err().to_string();
        assert!(error.contains(expected), "{sql}: {error}");
    }
    assert_eq!(fixture.rows("SELECT a FROM t"), json!([[1]]));
}

#[tokio::test]
async fn migrations_apply_once_and_failures_retain_the_copy() {
    let fixture = Fixture::new();
    let second = ("2.sql", "INSERT INTO t VALUES (2)");
    tokio::try_join!(fixture.start(&[FIRST]), fixture.start(&[FIRST])).unwrap();
    fixture.start(&[FIRST, second, ("2.down.sql", "DROP TABLE t")]).await.unwrap();
    for sql in [
        "invalid",
        "COMMIT",
        "DROP TABLE _coracle_migrations",
        "INSERT OR ROLLBACK INTO t VALUES (1)",
        "CREATE TABLE child (id REFERENCES t); INSERT INTO child VALUES (9)",
    ] {
        let error =
            fixture.start(&[("3.sql", "INSERT INTO t VALUES (3)"), ("4.sql", sql)]).await.unwrap_err();
        assert!(error.to_string().contains("4.sql"), "{error}");
    }
    let corrected = ("2.sql", "INSERT INTO t VALUES (20)");
    assert!(fixture.start(&[FIRST, corrected]).await.unwrap_err().to_string().contains("modified"));
    assert_eq!(fixture.rows("SELECT * FROM t"), json!([[1], [2]]));

    fixture.maintenance.check_revert(&fixture.file).unwrap();
    fixture.maintenance.revert(&fixture.file).unwrap();
    fixture.maintenance.check_revert(&fixture.file).unwrap_err();
    fixture.maintenance.revert(&fixture.file).unwrap_err();
    fixture.start(&[FIRST, corrected]).await.unwrap();

    // Earlier releases still start, and need no write lock.
    let writer = fixture.maintenance.open(&fixture.file).unwrap();
    writer.connection.execute_batch("BEGIN IMMEDIATE").unwrap();
    fixture.start(&[FIRST]).await.unwrap();
    fixture.start(&[FIRST, second]).await.unwrap();
    assert_eq!(fixture.rows("SELECT * FROM t"), json!([[1], [20]]));
}

#[tokio::test]
async fn rebuilding_a_table_does_not_cascade() {
    let fixture = Fixture::new();
    let sql = "CREATE TABLE child (id REFERENCES t ON DELETE CASCADE); INSERT INTO child VALUES (1);
               CREATE TABLE u (id INTEGER PRIMARY KEY); INSERT INTO u SELECT * FROM t;
               DROP TABLE t; ALTER TABLE u RENAME TO t";
    fixture.start(&[FIRST, ("2.sql", sql)]).await.unwrap();
    assert_eq!(fixture.rows("SELECT * FROM child"), json!([[1]]));
}

#[tokio::test(start_paused = true)]
async fn guests_read_during_maintenance_and_wait_to_write() {
    let fixture = Fixture::new();
    fixture.rows("CREATE TABLE t (a)");
    let guest = fixture.guest().await;
    let run = |sql: &str| guest.execute(sql.to_owned(), Vec::new());
    run("BEGIN").await.unwrap();
    let writer = fixture.maintenance.open_restricted(&fixture.file).unwrap();
    assert!(writer.files.has_transactions());
    run("COMMIT").await.unwrap();
    fixture.maintenance.wait_for_transactions(&writer).unwrap();

    // This exceeds SQLite's default cache.
    writer.connection.execute_batch("BEGIN; INSERT INTO t VALUES (zeroblob(4000000))").unwrap();
    tokio::time::timeout(Duration::from_secs(1), run("SELECT * FROM t")).await.unwrap().unwrap();
    let mut begin = std::pin::pin!(run("BEGIN"));
    assert!(
        tokio::time::timeout(sqlite::STATEMENT_TIMEOUT + Duration::from_secs(1), &mut begin).await.is_err()
    );
    drop(writer);
    begin.await.unwrap();
}

#[test]
fn backup_reports_a_corrupt_database() {
    let from = Fixture::new();
    let to = Fixture::new();
    fs::write(&from.file.path, [7; 4096]).unwrap();
    assert!(matches!(from.maintenance.back_up(&from.file, &to.file), Err(MaintenanceError::Corrupt(_))));
}
