//! Runs the program in `go_dependencies`, which imports the real SQLite drivers and other packages that need Unix.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

use coracle_test_support::{Go, tool};
use rustix::process::{Pid, Signal, kill_process};

use super::python_sqlite::back_up;
use super::{Project, curl, url};
use crate::harness::{Cluster, Process, children_of, expect_exit, stdout};

const PROGRAM: &str = "crates/cli/coracle/tests/e2e/languages/go_dependencies";

#[test]
fn sqlite_drivers_are_substituted_and_lock_their_databases() {
    let (Some(go), Some(_)) = (Go::find(), tool("curl")) else { return };
    let (Some(_), Some(_)) = (go.in_module(PROGRAM), go.in_module("languages/go/sqlite/engine")) else {
        return;
    };
    let Some(mut project) = Project::go() else { return };
    let sources = Path::new(env!("CORACLE_ROOT")).join(PROGRAM);
    for entry in sources.read_dir().unwrap().map(Result::unwrap) {
        fs::write(project.file("").join(entry.file_name()), fs::read(entry.path()).unwrap()).unwrap();
    }

    // Cranelift needs minutes for SQLite in a debug build.
    project.use_cluster(Cluster::start().local().flag("--compiler=winch").launch().unwrap());
    let mut deploy = project.deploy(&["--volume", "100Mi", "--timeout", "20m"]);
    deploy.env("XDG_CACHE_HOME", project.root.path().join("cache"));
    let (printed, messages) = expect_exit(0, &mut deploy);
    for driver in ["github.com/mattn/go-sqlite3", "modernc.org/sqlite"] {
        assert!(messages.contains(&format!("in place of {driver}")), "{messages}");
    }
    for name in ["go.mod", "go.sum"] {
        assert_eq!(fs::read(project.file(name)).unwrap(), fs::read(sources.join(name)).unwrap());
    }

    stdout(&mut command(&project, &["drivers"]));
    stdout(&mut command(&project, &["system"]));
    // Each command is a separate process, and only one process can open a database in WAL mode.
    check_locks(&project, &url(&printed), "delete", &["sqlite3", "sqlite"]);
    check_locks(&project, &url(&printed), "wal", &["sqlite3"]);
}

#[test]
fn build_reports_all_packages_that_do_not_compile() {
    let Some(project) = Project::go() else { return };
    for (name, source) in [
        ("go.mod", "module hello\ngo 1.27\n"),
        ("main.go", "package main\nimport _ \"hello/a\"\nimport _ \"hello/b\"\nfunc main() {}\n"),
        ("a/a.go", "package a\nimport \"C\"\n"),
        ("b/b.go", "package b\nimport \"syscall\"\nvar _ = syscall.Mount\n"),
    ] {
        fs::create_dir_all(project.file(name).parent().unwrap()).unwrap();
        fs::write(project.file(name), source).unwrap();
    }

    let printed = expect_exit(1, &mut project.coracle(&["build"])).1;
    for expected in [
        "package hello/a: requires cgo",
        "package hello/b: undefined: syscall.Mount",
        "alternative: use a package that is written only in Go",
    ] {
        assert!(printed.contains(expected), "{printed}");
    }
}

/// Backs up a database while each of `drivers` writes to it, and then kills a process that holds its lock.
fn check_locks(project: &Project, url: &str, journal_mode: &str, drivers: &[&str]) {
    let run = |action: &str| stdout(&mut command(project, &[action, "sqlite3", journal_mode]));
    let start = |action: &str, driver: &str| {
        let mut process = Process::spawn_piped(&mut command(project, &[action, driver, journal_mode]));
        let mut lines = BufReader::new(process.child.stdout.take().unwrap()).lines();
        assert_eq!(lines.next().unwrap().unwrap(), "started");
        (process, lines)
    };
    run("create");

    let writers: Vec<_> = drivers.iter().map(|driver| start("write", driver)).collect();
    let saved = [0, 1, 2].map(|_| back_up(project));
    assert!(saved[0] >= 1 && saved.is_sorted(), "{saved:?}");
    run("stop");
    let mut commits = 0;
    for (mut writer, mut lines) in writers {
        commits += lines.next().unwrap().unwrap().parse::<i64>().unwrap();
        assert!(writer.wait().success());
    }

    let (mut hanging, _output) = start("hang", "sqlite3");
    run("probe");
    assert_eq!(back_up(project), commits);
    if cfg!(target_os = "linux") {
        let worker = children_of(project.cluster().process(), "coracle-worker\0default\0")[0];
        kill_process(Pid::from_raw(worker).unwrap(), Signal::KILL).unwrap();
    } else {
        stdout(&mut project.coracle(&["app", "env", "set", &format!("MODE={journal_mode}"), "-a", "hello"]));
    }
    assert!(!hanging.wait().success());
    curl(url, &["--fail", "--retry", "120", "--retry-delay", "1", "--retry-all-errors"]);
    assert_eq!(run("recover"), format!("{commits}\n"));
}

fn command(project: &Project, arguments: &[&str]) -> Command {
    let mut command = project.coracle(&["app", "exec", "-a", "hello", "--", "/app.wasm"]);
    command.args(arguments).stdin(Stdio::null());
    command
}
