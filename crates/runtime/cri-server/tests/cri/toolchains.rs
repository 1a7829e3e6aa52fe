//! Programs built from `tests/guests` by non-Rust toolchains. They have their own allocators and WASI 0.1
//! bindings, and must behave as they do under wasmtime.

use std::io::Read as _;

use coracle_cri::runtime::v1::*;
use flate2::read::GzDecoder;

use crate::support::{Node, TIMEOUT, container};

const GO: &[u8] = include_bytes!("../guests/go.wasm.gz");

/// The expected output lines of the C program.
const C_OUTPUT: [&str; 5] = ["heap ok", "links ok", "files ok", "devices ok", "time ok"];

fn go() -> Vec<u8> {
    let mut module = Vec::new();
    GzDecoder::new(GO).read_to_end(&mut module).unwrap();
    module
}

fn guest(name: &str, args: &[&str]) -> ContainerConfig {
    let image = Some(ImageSpec { image: format!("guests/{name}"), ..Default::default() });
    ContainerConfig { image, ..container(name, args) }
}

/// Each guest gets a 1 MB environment, as in a namespace with thousands of Services.
#[tokio::test(flavor = "multi_thread")]
async fn runs_modules_from_other_toolchains() {
    let node = Node::start().await;
    let guests = [
        ("go", go(), 0, &["heap ok", "files ok", "time ok"][..]),
        ("c", include_bytes!("../guests/c.wasm").to_vec(), 3, &C_OUTPUT),
        ("zig", include_bytes!("../guests/zig.wasm").to_vec(), 0, &["heap ok"]),
        ("assemblyscript", include_bytes!("../guests/assemblyscript.wasm").to_vec(), 4, &["heap ok"]),
    ];
    let pod = node.sandbox("p").await;
    for (name, module, code, expected_output) in guests {
        node.store.load(&module, &format!("guests/{name}")).unwrap();
        let mut config = guest(name, &["3"]);
        config.envs = (0..64)
            .map(|number| KeyValue { key: format!("NUMBER_{number}"), value: "x".repeat(16 << 10) })
            .collect();
        let status = pod.complete(config).await;
        let log = pod.log(name);
        assert_eq!(status.exit_code, code, "{name}: {status:?} {log:?}");
        for line in expected_output {
            assert!(log.contains(&format!("stdout F {line}")), "{name}: {log:?}");
        }
        let reported = log.iter().find_map(|line| line.strip_prefix("stdout F arguments 2 environment "));
        assert!(name == "zig" || reported.unwrap().parse::<usize>().unwrap() > 1 << 20, "{name}: {log:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn core_modules_spawn_processes_and_read_file_modes() {
    let node = Node::start().await;
    node.store.load(include_bytes!("../guests/processes.wasm"), "guests/processes").unwrap();
    let pod = node.sandbox("p").await;
    let security = LinuxContainerSecurityContext {
        run_as_user: Some(Int64Value { value: 1000 }),
        supplemental_groups: vec![7],
        ..Default::default()
    };
    let linux = LinuxContainerConfig { security_context: Some(security), ..Default::default() };
    let status = pod.complete(ContainerConfig { linux: Some(linux), ..guest("processes", &[]) }).await;
    let log = pod.log("processes");
    assert_eq!(status.exit_code, 0, "{log:?}");
    let expected_output = [
        "stdout F child said child green hello",
        "stdout F processes ok",
        "stdout F user 1000 group 0 other 7 mode 640 owner 1000",
    ];
    assert_eq!(log, expected_output);
}

#[tokio::test(flavor = "multi_thread")]
async fn go_serves_http_at_its_containers_port() {
    let node = Node::start().await;
    node.store.load(&go(), "guests/go").unwrap();
    let pod = node.sandbox("p").await;
    let mut config = guest("go", &["serve"]);
    let ports = r#"[{"containerPort":8080,"protocol":"TCP"}]"#;
    config.annotations.insert("io.kubernetes.container.ports".to_owned(), ports.to_owned());
    pod.run(config).await;
    let ip = pod.ip().await;
    let serves = async {
        // Connections are refused until the guest listens.
        while node.fabric.dial(ip, 8080).await.is_err() {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(TIMEOUT, serves).await.unwrap();
    for _ in 0..3 {
        let response = pod.get(8080, "/some/path").await;
        assert!(
            response.starts_with("HTTP/1.1 200 ") && response.ends_with("GET /some/path, answered by Go\n"),
            "{response}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn go_connects_to_servers() {
    let node = Node::start().await;
    node.store.load(&go(), "guests/go").unwrap();
    let hello = node.sandbox("hello").await;
    hello.run(container("hello", &[])).await;
    let pod = node.sandbox("p").await;
    let ip = hello.ip().await;
    let status = pod.complete(guest("go", &["get", &format!("http://{ip}:8080/from/go")])).await;
    let log = pod.log("go");
    assert_eq!(status.exit_code, 0, "{log:?}");
    assert_eq!(log, ["stdout F 200 Hello from hello", "stdout F GET /from/go"]);
    // A closed port, and a name that does not resolve.
    for (attempt, url, reason) in [
        (1, format!("http://{ip}:81/"), "refused"),
        (2, "http://nobody.invalid:80/".to_owned(), "No such file"),
    ] {
        let mut config = guest("go", &["get", &url]);
        let metadata = config.metadata.as_mut().unwrap();
        metadata.attempt = attempt;
        config.log_path = format!("go-{attempt}/0.log");
        assert_eq!(pod.complete(config).await.exit_code, 1);
        let log = pod.log(&format!("go-{attempt}")).join("\n");
        assert!(log.contains(reason), "{log}");
    }
}
