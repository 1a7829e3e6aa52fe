//! Tests of `docs/reference/javascript.md`: frameworks, web APIs and Node.js modules.
//!
//! Each script in `javascript_apis/checks` runs on the interpreter, and checks a part of its bindings.

use std::fs;
use std::path::Path;
use std::process::Command;

use super::{Project, url};
use crate::harness::{expect_exit, stdout};

const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/e2e/languages/javascript_apis");
const REPOSITORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../..");
const PRINT_KEYS: &str = "const { privateKey, publicKey } = crypto.generateKeyPairSync('rsa', { modulusLength: 2048 });
    [privateKey.export({ type: 'pkcs8', format: 'pem' }), publicKey.export({ type: 'spki', format: 'pem' })].join()";

/// Replaces the sources of a JavaScript project whose cluster is running, so that the interpreter is compiled once.
pub(super) fn check(project: &Project) {
    let node = || {
        let mut command = Command::new("node");
        command.current_dir(project.file(""));
        command
    };
    fs::remove_dir_all(project.file("src")).unwrap();
    stdout(Command::new("cp").args(["-R", FIXTURES]).arg(project.file("src")));
    let certificate = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=test \
        -addext subjectAltName=DNS:localhost -keyout key.txt -out certificate.txt";
    stdout(Command::new("openssl").args(certificate.split(' ')).current_dir(project.file("src/checks")));

    let keys = stdout(node().args(["--print", PRINT_KEYS]));
    let (private, public) = keys.split_once(',').unwrap();
    let env = [
        ("GREETING", "hi"),
        ("JWT_SECRET", "secret"),
        ("JWT_PRIVATE_KEY", private),
        ("JWT_PUBLIC_KEY", public),
    ];
    let mut run = project.coracle(&["deploy", ".", "--memory", "512Mi", "--sqlite", "default"]);
    run.args(["--file", "src/checks/key.txt"]);
    let address = url(&stdout(run.args(env.map(|(name, value)| format!("--env={name}={value}")))));
    stdout(node().args(["src/client.mjs", &address, REPOSITORY]).envs(env));

    for file in fs::read_dir(Path::new(FIXTURES).join("checks")).unwrap() {
        let script = format!("src/checks/{}", file.unwrap().file_name().display());
        stdout(&mut project.coracle(&["app", "exec", "--", "node", &script]));
    }
    check_exits(project);
}

fn check_exits(project: &Project) {
    for (arguments, code, message) in [
        (["-e", "Promise.reject(new Error('ignored'))"], 1, "Error: ignored\n    at "),
        (["-e", "process.on('exit', console.error); process.exitCode = 3"], 3, "3"),
        (["-e", "require('assert')(false)"], 1, "AssertionError"),
        (["--inspect", "a.js"], 9, "the option --inspect is not supported"),
        (["-e", "Buffer.alloc(2 ** 31 - 2)"], 134, "FATAL ERROR: out of memory"),
        // The limit of the pod ends only this process.
        (["-e", "for (const all = []; ; ) all.push(new Array(1e6).fill(1))"], 137, ""),
    ] {
        let printed = expect_exit(code, project.coracle(&["app", "exec", "--", "node"]).args(arguments)).1;
        assert!(printed.contains(message), "{printed}");
    }

    let printed = expect_exit(127, &mut project.coracle(&["app", "exec", "--", "npm", "start"])).1;
    assert!(printed.contains("npm: command not found"), "{printed}");
}
