//! Tests of `docs/reference/javascript.md`: frameworks, web APIs, Node.js modules, storage and type definitions.

use std::fs;
use std::path::Path;
use std::process::Command;

use coracle_test_support::skip;

use super::{Project, curl, url};
use crate::harness::{expect_exit, stdout};

const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/processes/languages/javascript_apis");
const REPOSITORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../..");
const PRINT_KEYS: &str = "const { privateKey, publicKey } = crypto.generateKeyPairSync('rsa', { modulusLength: 2048 });
    [privateKey.export({ type: 'pkcs8', format: 'pem' }), publicKey.export({ type: 'spki', format: 'pem' })].join()";

/// Replaces the sources of a JavaScript project whose cluster is running, so that the interpreter is compiled once.
pub(super) fn check(project: &Project) {
    if !project.file("node_modules/@modelcontextprotocol/sdk").is_dir() {
        return skip("jco", "the frameworks that .ci/run lists are not installed alongside jco");
    }
    let node = || {
        let mut command = Command::new("node");
        command.current_dir(project.file(""));
        command
    };
    fs::remove_dir_all(project.file("src")).unwrap();
    fs::create_dir(project.file("src")).unwrap();
    fs::copy(Path::new(FIXTURES).join("storage.ts"), project.file("src/storage.ts")).unwrap();
    stdout(node().arg("node_modules/typescript/bin/tsc"));

    fs::write(project.file("src/index.js"), "export { default } from 'express';").unwrap();
    let printed = expect_exit(1, &mut project.coracle(&["build"])).1;
    assert!(printed.contains("the module node:http is not supported, but "), "{printed}");

    fs::copy(Path::new(FIXTURES).join("context.js"), project.file("src/index.js")).unwrap();
    assert_eq!(curl(&project.run(&[]), &[]), r#"["a","b",null]"#);

    for file in fs::read_dir(FIXTURES).unwrap().map(Result::unwrap) {
        fs::copy(file.path(), project.file("src").join(file.file_name())).unwrap();
    }
    let keys = stdout(node().args(["--print", PRINT_KEYS]));
    let (private, public) = keys.split_once(',').unwrap();
    let env = [
        ("GREETING", "hi"),
        ("JWT_SECRET", "secret"),
        ("JWT_PRIVATE_KEY", private),
        ("JWT_PUBLIC_KEY", public),
    ];
    let mut run = project.coracle(&["deploy", ".", "--sqlite", "default"]);
    let address = url(&stdout(run.args(env.map(|(name, value)| format!("--env={name}={value}")))));
    stdout(node().args(["src/client.mjs", &address, REPOSITORY]).envs(env));
}
