//! Runs the packaged arm64 agent on a real kernel, in a virtual machine.
//!
//! `cargo xtask test` omits these tests, because they need a release build for another architecture. See "Test on
//! arm64" in `docs/contributing/testing.md`.

mod machine;
mod outages;
mod readings;
mod site;

use anyhow::{Result, ensure};
use coracle_test_support::{Go, skip, tool};

use self::site::{DEPLOY, Site, UPGRADE};
use crate::harness::exponential_component;

const HELLO: &[u8] = include_bytes!("../../../../../../wasm-samples/prebuilt/hello.wasm");

/// Each application's name and source, and the start of its response.
const APPLICATIONS: [(&str, &str, &str); 3] = [
    ("rust", "hello.wasm", "Hello from rust-"),
    ("go", "go", "Hello from Go"),
    ("python", "python", "Hello from Python"),
];

#[test]
fn applications_run_in_confined_workers_across_an_upgrade() -> Result<()> {
    let Some(mut site) = Site::new().and_then(with_go).and_then(with_python) else { return Ok(()) };
    site.join("--compile-on-server")?;
    let node = site.cluster.try_sh(
        r"kubectl get node device -o \
          'jsonpath={.status.nodeInfo.architecture} {.metadata.annotations.coracle\.dev/workload-confinement}'",
    )?;
    ensure!(node == "arm64 Full", "{node}");

    std::fs::write(site.cluster.path("hello.wasm"), HELLO)?;
    site.cluster.try_sh("coracle new go --language go && coracle new python --language python")?;
    for (name, source, _) in APPLICATIONS {
        site.cluster.try_sh(&format!("{DEPLOY} {name} {source}"))?;
    }
    check_applications(&site)?;

    site.write_release(1)?;
    site.cluster.try_sh(UPGRADE)?;
    site.wait_for_confirmation();
    site.wait_for_build("coracle-worker", 1)?;
    check_applications(&site)
}

#[test]
fn forbidden_system_call_fails_in_a_worker() -> Result<()> {
    /// `socket(AF_INET, SOCK_STREAM, 0)`, which Landlock does not restrict.
    const SOCKET: &str = "198 2 1 0";
    const GETPID: &str = "172";
    const ENOSYS: &str = "-38";

    let Some(mut site) = Site::new().and_then(with_go) else { return Ok(()) };
    site.cluster.write("inject.go", include_str!("inject.go"));
    site.cluster.try_sh("GOARCH=arm64 go build -o \"$DEVICE_FILES/inject\" inject.go")?;
    site.join("")?;
    std::fs::write(site.cluster.path("hello.wasm"), HELLO)?;
    site.cluster.try_sh(&format!("{DEPLOY} rust hello.wasm"))?;

    let worker = site.machine.run("pidof coracle-worker")?;
    let agent = site.machine.run(&format!("awk '/^PPid:/ {{ print $2 }}' /proc/{worker}/status"))?;
    let call = |pid: &str, call: &str| site.machine.run(&format!("/disk/inject {pid} {call}"));
    assert_eq!(call(&worker, SOCKET)?, ENOSYS);
    assert_eq!(call(&worker, GETPID)?, worker);
    let descriptor: i64 = call(&agent, SOCKET)?.parse()?;
    assert!(descriptor >= 0, "the call also fails without confinement: {descriptor}");
    Ok(())
}

#[test]
fn lack_of_memory_to_compile_names_the_remedy() -> Result<()> {
    let Some(mut site) = Site::new() else { return Ok(()) };
    site.join("")?;
    // Under emulation, an application of realistic size would take too long to exhaust the memory.
    std::fs::write(site.cluster.path("large.wasm"), exponential_component())?;
    site.cluster.try_sh(
        r#"coracle image push large.wasm default/large:v1
           kubectl run large --image coracle.local/default/large:v1 --overrides \
             '{"spec": {"nodeName": "device", "tolerations": [{"key": "coracle.dev/device", "operator": "Exists"}]}}'"#,
    )?;

    site.until("kubectl get pod large -o 'jsonpath={.status}'", "--compile-on-server");
    let console = site.machine.console();
    ensure!(!console.contains("machine: agent exited"), "{console}");
    Ok(())
}

fn check_applications(site: &Site) -> Result<()> {
    for (name, _, response) in APPLICATIONS {
        site.until(
            &format!("kubectl get --raw /api/v1/namespaces/default/services/{name}:80/proxy/"),
            response,
        );
    }
    let worker = site.machine.run("grep -E '^(Uid|Seccomp):' /proc/$(pidof coracle-worker)/status")?;
    ensure!(worker.starts_with("Uid:\t1000\t") && worker.ends_with("Seccomp:\t2"), "{worker}");
    Ok(())
}

/// Prepares the shell to build Go. Returns `None` if the test must be skipped.
fn with_go(mut site: Site) -> Option<Site> {
    for (name, value) in Go::find()?.environment {
        site.cluster.shell.export(name, value);
    }
    Some(site)
}

/// Prepares the shell to build Python projects offline. Returns `None` if the test must be skipped.
fn with_python(mut site: Site) -> Option<Site> {
    tool("componentize-py")?;
    let Some(wheels) = std::env::var_os("CORACLE_WHEELS") else {
        skip("wheels", "CORACLE_WHEELS is not set");
        return None;
    };
    site.cluster.shell.export("PIP_NO_INDEX", "1");
    site.cluster.shell.export("PIP_FIND_LINKS", wheels);
    Some(site)
}
