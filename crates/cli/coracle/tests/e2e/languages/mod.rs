//! Tests of `coracle new`, `coracle build` and `coracle deploy DIR`, with the commands of
//! `docs/guides/applications/languages.md`. Those in this file simulate Rust's toolchain, since their subject is the
//! commands.

mod go;
mod go_dependencies;
mod javascript;
mod javascript_apis;
mod javascript_build;
mod javascript_express;
mod load;
mod postgres;
mod project;
mod python;
mod python_asgi;
mod python_extensions;
mod python_postgres;
mod python_sqlite;
mod rust;
mod sandbox;
mod templates;

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};

use coracle_test_support::tool;

use self::project::Project;
use crate::harness::{GUEST_P2, Process, expect_exit, stdout};

const HELLO: &[u8] = include_bytes!("../../../../../../wasm-samples/prebuilt/hello.wasm");

fn url(printed: &str) -> String {
    assert!(printed.starts_with("hello is available at "), "{printed}");
    printed.split_whitespace().last().unwrap().trim_end_matches('/').to_owned()
}

fn curl(url: &str, flags: &[&str]) -> String {
    stdout(Command::new("curl").args(["-ksS", "--noproxy", "*", url]).args(flags))
}

fn check_template(url: &str, language: &str) {
    assert_eq!(curl(url, &[]), format!("Hello from {language}\n"));
    assert_eq!(
        curl(&format!("{url}/hello/Zo%C3%AB%20X?a=b"), &[]).replace("\\u00eb", "ë").trim(),
        r#"{"hello":"Zoë X"}"#
    );
}

#[test]
fn watch_rebuilds_and_survives_failed_builds() {
    let Some(_) = tool("curl") else { return };
    let mut project = Project::simulated_rust();
    project.use_shared_cluster();
    let mut run = project.deploy(&["--watch"]);
    let mut watching = Process::spawn_unrecorded(run.stdout(Stdio::piped()).stderr(Stdio::piped()));
    let mut results = BufReader::new(watching.child.stdout.take().unwrap()).lines();
    let mut messages = BufReader::new(watching.child.stderr.take().unwrap()).lines();
    let mut await_failure = || assert!(messages.any(|line| line.unwrap().contains("cargo failed")));

    await_failure();
    fs::write(project.file("src/module"), HELLO).unwrap();
    let first = url(&results.next().unwrap().unwrap());
    let before = curl(&first, &[]);
    assert!(before.starts_with("Hello from hello-"), "{before}");

    fs::remove_file(project.file("src/module")).unwrap();
    await_failure();
    assert_eq!(curl(&first, &[]), before);

    // Change the module by appending a custom section.
    fs::write(project.file("src/module"), [HELLO, b"\0\x02\x01x"].concat()).unwrap();
    let after = curl(&url(&results.next().unwrap().unwrap()), &[]);
    assert!(after.starts_with("Hello from hello-") && after != before, "{before} {after}");
}

#[test]
fn watch_rebuilds_a_spin_application() {
    let Some(_) = tool("curl") else { return };
    let mut project = Project::simulated_rust();
    let manifest = r#"
        spin_manifest_version = 2
        application = { name = "hello" }
        trigger.http = [{ route = "/...", component = "web" }]
        component.web = { source = "built.wasm", build = { command = "cp src/module built.wasm" } }"#;
    fs::write(project.file("spin.toml"), manifest).unwrap();
    fs::write(project.file("src/module"), HELLO).unwrap();
    project.use_shared_cluster();
    let mut run = project.deploy(&["--watch"]);
    let mut watching = Process::spawn_piped(&mut run);
    let mut results = BufReader::new(watching.child.stdout.take().unwrap()).lines();
    let mut visit_next_version = || curl(&url(&results.next().unwrap().unwrap()), &[]);
    assert!(visit_next_version().starts_with("Hello from"));

    fs::write(project.file("src/module"), GUEST_P2).unwrap();
    assert_eq!(visit_next_version(), "ok");
}

#[test]
fn build_writes_the_module_and_keeps_it_after_a_failure() {
    let project = Project::simulated_rust();
    fs::write(project.file("src/module"), HELLO).unwrap();
    assert_eq!(stdout(&mut project.coracle(&["build"])), "./app.wasm\n");
    stdout(project.coracle(&["build", "hello", "-o", "other.wasm"]).current_dir(&project.root));
    assert!(fs::read(project.root.path().join("other.wasm")).unwrap().starts_with(HELLO));

    fs::write(project.file("no-target"), "").unwrap();
    let printed = expect_exit(1, &mut project.coracle(&["build"])).1;
    assert!(printed.contains("hint: run `rustup target add wasm32-wasip2`"), "{printed}");
    assert!(fs::read(project.file("app.wasm")).unwrap().starts_with(HELLO));
}

#[test]
fn build_without_a_tag_ignores_image_variables_but_rejects_their_flags() {
    let project = Project::simulated_rust();
    fs::write(project.file("src/module"), HELLO).unwrap();
    for (variable, flag) in [("CORACLE_BUILD_COPY", "--copy"), ("CORACLE_BUILD_ENTRYPOINT", "--entrypoint")] {
        stdout(project.coracle(&["build", "-o", "a.wasm"]).env(variable, "a"));
        let printed = expect_exit(1, &mut project.coracle(&["build", "-o", "a.wasm", flag, "a"])).1;
        assert!(printed.contains("requires --tag"), "{printed}");
    }
}

#[test]
fn other_languages_ignore_go_variables_but_reject_their_flags() {
    let project = Project::simulated_rust();
    fs::write(project.file("src/module"), HELLO).unwrap();
    for name in ["package", "ldflags", "tags"] {
        let variable = format!("CORACLE_BUILD_{}", name.to_uppercase());
        let flag = format!("--{name}=a");
        stdout(project.coracle(&["build"]).env(variable, "a"));
        let printed = expect_exit(1, &mut project.coracle(&["build", &flag])).1;
        assert!(printed.contains("apply only to Go projects"), "{printed}");
    }
}

#[test]
fn build_names_the_missing_tool() {
    for (language, missing) in
        [("rust", "rustc"), ("go", "go"), ("javascript", "npm"), ("python", "componentize-py")]
    {
        let project = Project::new(language);
        let printed = expect_exit(1, project.coracle(&["build"]).env("PATH", "/nonexistent")).1;
        assert!(
            printed.contains(&format!(": {missing} is not installed or not on PATH\nhint: ")),
            "{printed}"
        );
    }
}

#[test]
fn rejects_unsuitable_directories() {
    let project = Project::new("rust");
    for (arguments, expected) in [
        (&["new", ".", "-l", "go"][..], "the directory is not empty"),
        (&["new", "My App", "-l", "go"], "invalid project name"),
        (&["build", "src"], "failed to detect the language"),
        (&["deploy", "./src"], "failed to detect the language"),
    ] {
        let printed = expect_exit(1, &mut project.coracle(arguments)).1;
        assert!(printed.contains(expected), "{printed}");
    }
}
