//! Checks how a Rust build treats tokio, with a simulated toolchain.

use std::fs;

use super::{HELLO, Project};
use crate::harness::{expect_exit, stdout};

#[test]
fn tokio_gets_its_flag_unless_lines_have_to_change() {
    let project = Project::simulated_rust();
    let dir = project.file("").canonicalize().unwrap();
    let tree = format!("|hello v0.1.0 ({})\nfs,net,rt-multi-thread|tokio v1.51.0\n", dir.display());
    fs::write(project.file("tree"), format!("{tree}|openssl-sys v0.9.0\n")).unwrap();
    fs::write(project.file("src/module"), HELLO).unwrap();
    fs::write(project.file("src/main.rs"), "use tokio::fs;\n#[tokio::main]\nasync fn main() {}\n").unwrap();
    let printed = expect_exit(1, &mut project.coracle(&["build"])).1;
    for expected in ["src/main.rs:1: tokio::fs", "src/main.rs:2: ", "package openssl-sys", "current_thread"] {
        assert!(printed.contains(expected), "{printed}");
    }

    fs::write(project.file("src/main.rs"), "#[tokio::main(flavor = \"current_thread\")]\n").unwrap();
    stdout(project.coracle(&["build"]).env("RUSTFLAGS", "-g"));
    let arguments = fs::read_to_string(project.file(".cargo-arguments")).unwrap();
    assert!(arguments.ends_with(" -g --cfg=tokio_unstable\n"), "{arguments}");
}
