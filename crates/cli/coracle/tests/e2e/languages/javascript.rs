//! Tests of `docs/guides/applications/javascript.md`. They share one cluster and one interpreter, which is slow to build.

use std::fs;
use std::path::Path;
use std::process::Command;

use coracle_test_support::tool;

use super::{Project, curl, url};
use super::{javascript_apis, javascript_express, postgres};
use crate::harness::{Process, expect_exit, stdout};

const WORKER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/e2e/languages/javascript_workers/.");
/// A project with another world would need another interpreter.
const WORLD: (&str, &str) = ("wit/world.wit", include_str!("javascript/world.wit"));

/// A workspace whose packages need no registry.
const SERVER: [(&str, &str); 12] = [
    (
        "package.json",
        r#"{
            "version": "1.2.3",
            "workspaces": ["packages/*"],
            "scripts": {"build": "node build.js", "start": "cross-env MODE=live tsx src/main.ts --port $PORT"},
            "dependencies": {"greeter": "*"},
            "devDependencies": {"tool": "*"}
        }"#,
    ),
    ("Procfile", "web: npm start\nrelease: npx greet\nworker: node worker.js"),
    (".gitignore", "dist\nkey.pem"),
    (".env", "SECRET=1"),
    ("key.pem", ""),
    ("sql/1.sql", "CREATE TABLE notes (text)"),
    ("build.js", "require('tool'); require('fs').cpSync('Procfile', 'dist/built');"),
    ("worker.js", "console.log(require('greeter'), 'from the worker'); setInterval(() => {}, 1000);"),
    ("src/main.ts", include_str!("javascript/server.ts")),
    (
        "packages/greeter/package.json",
        r#"{"name": "greeter", "version": "1.0.0", "bin": {"greet": "index.js"}}"#,
    ),
    ("packages/greeter/index.js", "module.exports = 'hello';"),
    ("packages/tool/package.json", r#"{"name": "tool", "version": "1.0.0", "main": "package.json"}"#),
];

#[test]
fn applications_serve_requests() {
    let (Some(mut project), Some(_)) = (Project::javascript(), tool("curl")) else { return };
    let (Some(initdb), Some(_)) = (tool("initdb"), tool("openssl")) else { return };
    let postgres = postgres::Server::start(&initdb);
    project.up(&[&format!("--expose-host-ports={}", postgres.port)]);

    check_handler(&project);
    check_server(&project);
    check_worker(&project);
    javascript_apis::check(&project);
    javascript_express::check(&project, &postgres);
}

fn check_handler(project: &Project) {
    project.append("src/index.js", include_str!("javascript/runtime-routes.js"));
    let files = [
        ("src/crypto-checks.js", include_str!("javascript/crypto-checks.js")),
        ("src/crypto-answers.js", include_str!("javascript/crypto-answers.js")),
        ("src/runtime.ts", include_str!("javascript/runtime.ts")),
        WORLD,
    ];
    write(&project.file(""), &files);
    let url = project.run();
    assert_eq!(curl(&format!("{url}/runtime"), &[]), r#"["hi",3,"src/runtime.ts:7"]"#);
    assert_eq!(curl(&format!("{url}/crypto"), &[]), "ok");
    super::load::check(project, &url);

    fs::write(project.file("src/index.js"), "export { default } from 'missing-package';").unwrap();
    let printed = expect_exit(1, &mut project.coracle(&["build"])).1;
    assert!(printed.contains("missing-package"), "{printed}");

    fs::write(project.file("src/index.js"), include_str!("javascript/listener.js")).unwrap();
    assert_eq!(curl(&project.run(), &[]), "ready");
}

fn check_server(project: &Project) {
    let dir = project.root.path().join("server");
    write(&dir, &SERVER);
    write(&dir, &[WORLD]);
    let printed = stdout(project.coracle(&["deploy", ".", "--migrations=sql"]).current_dir(&dir));
    let address = printed.lines().next().unwrap().split_whitespace().last().unwrap();
    assert_eq!(curl(address, &[]), "hello live 1.2.3 /app/src dist/built node_modules/greeter");
    assert!(dir.join("node_modules/tool").exists());

    let mut logs = project.coracle(&["app", "logs", "-a", "server-worker", "--follow"]);
    Process::spawn(&mut logs).wait_for_output("hello from the worker").unwrap();
}

fn check_worker(project: &Project) {
    let dir = project.root.path().join("worker");
    stdout(Command::new("cp").args(["-R", WORKER]).arg(&dir));
    write(&dir, &[WORLD]);
    let deploy = || {
        let mut command = project.coracle(&["deploy", "."]);
        command.current_dir(&dir);
        command
    };
    let printed = expect_exit(1, deploy().args(["--scale-to-zero", "1m"])).1;
    assert!(printed.contains("cron triggers need a running pod"), "{printed}");

    let address = url(&stdout(&mut deploy()).replacen("worker", "hello", 1));
    assert_eq!(curl(&format!("{address}/check"), &[]), "ok");
    assert_eq!(
        curl(&format!("{address}/about"), &[]),
        fs::read_to_string(dir.join("public/about.html")).unwrap()
    );
}

pub(super) fn write(dir: &Path, files: &[(&str, &str)]) {
    for (name, text) in files {
        let path = dir.join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }
}
