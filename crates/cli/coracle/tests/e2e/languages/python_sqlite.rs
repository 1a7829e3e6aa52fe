//! Checks Python's `sqlite3` module on a volume. Each command is a separate instance.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};

use flate2::read::GzDecoder;
use rustix::process::{Pid, Signal, kill_process};

use super::{Project, curl};
use crate::harness::{Process, children_of, expect_exit, stdout};

const SCHEMA: &str = "CREATE TABLE t (count, pad);
    WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 30)
    INSERT INTO t SELECT 0, zeroblob(3000) FROM n";
const TRAPPED: i32 = 139;

/// Requires a deployed Python application with a volume, replaces its pod, and kills its worker.
pub(super) fn check(project: &Project, url: &str) {
    let schema = project.root.path().join("schema.sql");
    fs::write(&schema, SCHEMA).unwrap();
    stdout(command(project, "create").stdin(File::open(schema).unwrap()));
    let start = |action: &str| {
        let mut process = Process::spawn_piped(&mut command(project, action));
        let mut lines = BufReader::new(process.child.stdout.take().unwrap()).lines();
        assert_eq!(lines.next().unwrap().unwrap(), "started");
        (process, lines)
    };

    let writers = [start("write"), start("write")];
    let saved = [0, 1, 2].map(|_| back_up(project));
    assert!(saved[0] >= 2 && saved.is_sorted(), "{saved:?}");
    stdout(&mut command(project, "stop"));
    let commits = writers.map(|(_process, mut lines)| lines.next().unwrap().unwrap().parse::<i64>().unwrap());
    let commits = write_over_http(url, commits.iter().sum());
    let recover = || assert_eq!(stdout(&mut command(project, "recover")), format!("{commits}\n"));

    expect_exit(TRAPPED, &mut command(project, "trap"));
    assert_eq!(back_up(project), commits);
    recover();

    let (mut hanging, _output) = start("hang");
    stdout(&mut project.coracle(&["app", "env", "set", "REPLACED=1", "-a", "hello"]));
    assert!(!hanging.wait().success());
    recover();

    if cfg!(target_os = "linux") {
        let (mut hanging, _output) = start("hang");
        let worker = children_of(project.cluster().process(), "coracle-worker\0default\0")[0];
        kill_process(Pid::from_raw(worker).unwrap(), Signal::KILL).unwrap();
        assert!(!hanging.wait().success());
        curl(url, &["--fail", "--retry", "120", "--retry-delay", "1", "--retry-all-errors"]);
        recover();
    }
}

/// Commits from concurrent requests, around one that leaves its transaction open. Returns the new number of commits.
fn write_over_http(url: &str, before: i64) -> i64 {
    let post = |ending: &str| -> i64 {
        curl(&format!("{url}/sqlite/{ending}"), &["--fail", "-d", ""]).parse().unwrap()
    };
    let mut counts = std::thread::scope(|scope| {
        let clients = [(); 4].map(|()| scope.spawn(|| ["commit"; 10].map(post)));
        post("abandon");
        clients.map(|client| client.join().unwrap()).concat()
    });
    counts.sort_unstable();
    counts.push(post("commit"));
    let after = before + 41;
    assert_eq!(counts, (before + 1..=after).collect::<Vec<_>>());
    after
}

fn command(project: &Project, action: &str) -> Command {
    let script = include_str!("python_sqlite.py");
    let mut command = project.coracle(&["app", "exec", "-a", "hello", "--", "python", "-c", script, action]);
    command.stdin(Stdio::null());
    command
}

/// Checks a backup, and returns the number of transactions in it.
pub(super) fn back_up(project: &Project) -> i64 {
    let dir = tempfile::tempdir().unwrap();
    let archive = dir.path().join("data.tgz");
    stdout(project.coracle(&["backup", "volume", "create", "hello-data"]).arg(&archive));
    tar::Archive::new(GzDecoder::new(File::open(archive).unwrap())).unpack(dir.path()).unwrap();
    let copy = rusqlite::Connection::open(dir.path().join("locks.db")).unwrap();
    let check: String = copy.query_row("PRAGMA integrity_check", [], |row| row.get(0)).unwrap();
    assert_eq!(check, "ok");
    let query = "SELECT min(count) FROM t HAVING min(count) = max(count)";
    copy.query_row(query, [], |row| row.get(0)).expect("a backup should have no partial transaction")
}
