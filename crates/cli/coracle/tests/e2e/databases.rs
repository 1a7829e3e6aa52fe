//! Backups and SQL commands for SQLite databases, with worker processes.

use std::fs;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use serde_json::{Value, json};

use crate::harness::{Cluster, GUEST_P2};

/// Makes each visit change many pages, so that a plain copy of the file would be inconsistent.
const SEED: &str = "CREATE TABLE visits (note TEXT); CREATE TABLE t (id INTEGER PRIMARY KEY, v, pad);
    WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 500)
    INSERT INTO t SELECT i, random(), zeroblob(900) FROM n; CREATE INDEX i ON t (v);
    CREATE TRIGGER touch AFTER INSERT ON visits BEGIN UPDATE t SET v = random() WHERE id % 20 = 0; END";

/// Leaves CPU time to the backups.
const VISIT_PAUSE: Duration = Duration::from_millis(15);

#[test]
fn backups_during_writes_are_consistent_and_complete() {
    let Some(machine) = Cluster::local(&[], &[]) else { return };
    fs::write(machine.path("web.wasm"), GUEST_P2).unwrap();
    let url = format!("{}/?sqlite,default", machine.deploy("coracle deploy web.wasm --volume 10Mi"));
    let sql = |sql: &str| {
        fs::write(machine.path("request.json"), json!({ "sql": sql }).to_string()).unwrap();
        let printed =
            machine.sh("kubectl create --raw /coracle/v1/namespaces/default/apps/web/sql -f request.json");
        serde_json::from_str::<Value>(&printed).unwrap()
    };
    assert_eq!(sql(SEED)["rowsAffected"], 500);

    let committed = AtomicI64::new(0);
    let shell = &machine.shell;
    let committed = &committed;
    let back_up = move || {
        let before = committed.load(Ordering::SeqCst);
        let files =
            shell.sh("coracle backup volume create web-data data.tgz --overwrite >&2; tar xzf data.tgz; ls .coracle-db");
        assert_eq!(files, "default.db.sqlite");
        let copy = rusqlite::Connection::open(shell.path(".coracle-db/default.db.sqlite")).unwrap();
        let check: String = copy.query_row("PRAGMA integrity_check", [], |row| row.get(0)).unwrap();
        let visits: i64 = copy.query_row("SELECT count(*) FROM visits", [], |row| row.get(0)).unwrap();
        assert!(check == "ok" && visits >= before, "{check}: {visits} of {before} visits");
    };
    std::thread::scope(|scope| {
        let backups = scope.spawn(move || (0..50).for_each(|_| back_up()));
        while !backups.is_finished() {
            let response = machine.get(&url);
            assert_eq!(response, (committed.fetch_add(1, Ordering::SeqCst) + 1).to_string());
            std::thread::sleep(VISIT_PAUSE);
        }
    });

    machine.sh("coracle app stop web");
    back_up();
    assert_eq!(sql("SELECT count(*) FROM visits")["rows"], json!([[committed.load(Ordering::SeqCst)]]));
}
