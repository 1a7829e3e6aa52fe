//! Tests of slow compilations and of remote compilation for devices.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use coracle_testkit::eventually;
use k8s_openapi::api::core::v1::Pod;
use kube::Api;
use kube::api::DeleteParams;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;

use crate::harness::{
    Cluster, IGNORE_DISK_USAGE, Process, TIMEOUT, agent_token, children_of, client_of, cold, coracle_binary,
    create_pod, exponential_component, output, stdout, url_of, wait_for_pod,
};

/// These tests must not find their modules in the shared code cache.
fn coracle(data: &Path, arguments: &[&str]) -> Command {
    cold(crate::harness::coracle(data, arguments))
}

/// `cargo xtask test` runs this first and alone, so that no test has to wait for these modules on a busy machine.
#[test]
fn built_in_images_compile_into_the_shared_cache() {
    let data = tempfile::tempdir().unwrap();
    let mut command = crate::harness::coracle(data.path(), &["image", "compile"]);
    command.args(coracle_images::builtin::ALL.iter().map(|module| module.reference()));
    stdout(&mut command);
}

/// Encodes a number as unsigned LEB128.
fn leb128(mut number: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    while number > 0x7f {
        bytes.push(0x80 | (number & 0x7f) as u8);
        number >>= 7;
    }
    bytes.push(number as u8);
    bytes
}

/// Builds a module of about 50 MB whose functions are never called.
fn large_module() -> Vec<u8> {
    const FUNCTIONS: usize = 15_000;
    let section = |id: u8, content: Vec<u8>| [vec![id], leb128(content.len()), content].concat();
    // A function that repeatedly adds to its argument and returns it.
    let function = [vec![0], [0x20, 0, 0x41, 7, 0x6a, 0x21, 0].repeat(500), vec![0x20, 0, 0x0b]].concat();
    let function = [leb128(function.len()), function].concat();
    let start = vec![2, 0, 0x0b];
    [
        b"\0asm\x01\0\0\0".to_vec(),
        section(1, vec![2, 0x60, 0, 0, 0x60, 1, 0x7f, 1, 0x7f]),
        section(3, [leb128(FUNCTIONS + 1), vec![0], vec![1; FUNCTIONS]].concat()),
        section(7, [vec![1, 6], b"_start".to_vec(), vec![0, 0]].concat()),
        section(10, [leb128(FUNCTIONS + 1), start, function.repeat(FUNCTIONS)].concat()),
    ]
    .concat()
}

fn has_compiler(node: &Process) -> bool {
    !children_of(node, "coracle-compiler").is_empty()
}

async fn wait_for(pods: &Api<Pod>, name: &str, holds: impl Fn(&Pod) -> bool) {
    let waited = tokio::time::timeout(TIMEOUT, async {
        while !holds(&pods.get(name).await.unwrap()) {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    });
    waited.await.unwrap_or_else(|_| panic!("timed out waiting for {name} to reach the expected state"));
}

fn is_compiling(pod: &Pod) -> bool {
    let statuses = pod.status.iter().flat_map(|status| status.container_statuses.iter().flatten());
    let mut waiting =
        statuses.filter_map(|status| status.state.as_ref()?.waiting.as_ref()?.reason.as_deref());
    waiting.any(|reason| reason == "Compiling")
}

#[test]
fn large_module_does_not_block_other_pods() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let file = dir.path().join("large.wasm");
    std::fs::write(&file, large_module()).unwrap();
    output(&data, &["image", "load", file.to_str().unwrap(), "large:v1"]);
    let up = Process::start(&mut coracle(&data, &["up", "--port", "0", "--node-ip", "auto"]));
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let pods: Api<Pod> = Api::default_namespaced(client_of(&data).await);
        let create = async |name: &str, image: &str| {
            let pod =
                json!({"metadata": {"name": name}, "spec": {"containers": [{"name": "c", "image": image}]}});
            create_pod(&data, pod).await;
        };
        create("large", "large:v1").await;
        wait_for(&pods, "large", is_compiling).await;
        create("small", "coracle.local/samples/hello:latest").await;
        let runs =
            |pod: &Pod| pod.status.as_ref().is_some_and(|status| status.phase.as_deref() == Some("Running"));
        wait_for(&pods, "small", runs).await;
        assert!(is_compiling(&pods.get("large").await.unwrap()), "the test needs a larger module");

        // Deleting the only pod that needs the module cancels the compilation.
        assert!(has_compiler(&up));
        pods.delete("large", &DeleteParams::default().grace_period(0)).await.unwrap();
        let ended = tokio::time::timeout(TIMEOUT, async {
            while has_compiler(&up) {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        });
        ended.await.expect("the compilation should be canceled");
    });
}

#[tokio::test]
async fn device_that_runs_out_of_memory_suggests_a_server() -> anyhow::Result<()> {
    let cluster = Cluster::machines().with_cold_caches();
    let _server = cluster.launch_server(&[]);
    let file = cluster.path("large.wasm");
    std::fs::write(&file, large_module())?;
    output(&cluster.data("edge"), &["image", "load", file.to_str().unwrap(), "large:v1"]);
    let agent = cluster.launch_agent("edge", &cluster.token(), &[]);
    let pod = "{apiVersion: v1, kind: Pod, metadata: {name: large}, spec: {containers: [{name: c, image: 'large:v1'}]}}";
    cluster.apply_eventually(pod).await?;

    let kill_compilers = || {
        for pid in children_of(&agent, "coracle-compiler\0compilation").into_iter().filter_map(Pid::from_raw)
        {
            // As the kernel's OOM killer does. The process may have exited.
            let _ = kill_process(pid, Signal::KILL);
        }
    };
    let names_the_flag = |pod: &serde_json::Value| {
        kill_compilers();
        let status = pod["status"].to_string();
        status.contains("not enough memory") && status.contains("--compile-on-server")
    };
    cluster.until_object("/api/v1/namespaces/default/pods/large", names_the_flag).await.map(drop)
}

#[test]
fn node_flags_disable_wasi_p3_and_limit_the_module_size() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let up = ["up", "--port", "0", "--node-ip", "auto", "--disable-wasi-p3", "--max-module-size=1Mi"];
    let _up = Process::start(&mut coracle(&data, &up));
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let pods: Api<Pod> = Api::default_namespaced(client_of(&data).await);
        for (name, file, expected) in [
            ("p2", "crates/runtime/cri-server/tests/serving/serving-p2.wasm", "Running"),
            ("p3", "crates/runtime/cri-server/tests/serving/serving-p3.wasm", "--disable-wasi-p3"),
            ("large", "images/prebuilt/coreutils.wasm", "limit of 1 MiB (--max-module-size)"),
        ] {
            output(&data, &["image", "push", &format!("{}{file}", env!("CORACLE_ROOT")), name]);
            let container = json!({"name": "c", "image": format!("coracle.local/{name}")});
            let pod = json!({"metadata": {"name": name}, "spec": {"containers": [container]}});
            create_pod(&data, pod).await;
            wait_for(&pods, name, |pod| json!(pod.status).to_string().contains(expected)).await;
        }
    });
}

#[tokio::test]
async fn code_from_winch_is_throttled_and_is_not_used_by_default() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let file = dir.path().join("module.wasm");
    // Winch does not support the tail call.
    let programs = [("loop", "(loop (br 0))"), ("tail-call", "(return_call 0)")];
    let up = ["up", "--port", "0", "--node-ip", "auto"];
    let node = Process::start(coracle(&data, &up).arg("--compiler=winch"));
    for (name, body) in programs {
        let module = format!(r#"(module (memory (export "memory") 1) (func (export "_start") {body}))"#);
        std::fs::write(&file, wat::parse_str(module).unwrap()).unwrap();
        let image = format!("{name}:v1");
        output(&data, &["image", "load", file.to_str().unwrap(), &image]);
        let container = json!({"name": name, "image": image, "resources": {"limits": {"cpu": "50m"}}});
        let spec = json!({"containers": [container], "terminationGracePeriodSeconds": 0});
        create_pod(&data, json!({"metadata": {"name": name}, "spec": spec})).await;
        wait_for_pod(&data, name).await;
    }
    let client = client_of(&data).await;
    let pod = Api::<Pod>::default_namespaced(client.clone()).get("loop").await.unwrap();
    let path = format!("/api/v1/nodes/{}/proxy/metrics/cadvisor", pod.spec.unwrap().node_name.unwrap());
    let is_throttled = |line: &str| {
        line.starts_with("container_cpu_cfs_throttled_periods_total")
            && line.contains(r#"pod="loop""#)
            && line.split(' ').nth(1) != Some("0")
    };
    eventually("the container to be throttled", || async {
        let metrics = client.request_text(http::Request::get(&path).body(Vec::new())?).await?;
        anyhow::ensure!(metrics.lines().any(is_throttled), "{metrics}");
        Ok(())
    })
    .await
    .unwrap();
    assert!(node.stop().success());

    let cached = || std::fs::read_dir(data.join("images/code")).unwrap().count();
    let before = cached();
    for (image, added) in [("tail-call:v1", 0), ("loop:v1", 1)] {
        stdout(&mut coracle(&data, &["image", "compile", image]));
        assert_eq!(cached(), before + added, "{image}");
    }
}

#[tokio::test]
async fn tiny_component_cannot_exhaust_the_node_and_is_not_retried() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let file = dir.path().join("bomb.wasm");
    std::fs::write(&file, exponential_component()).unwrap();
    output(&data, &["image", "load", file.to_str().unwrap(), "bomb:v1"]);
    let up = Process::start(&mut coracle(&data, &["up", "--port", "0", "--node-ip", "auto"]));
    let pods: Api<Pod> = Api::default_namespaced(client_of(&data).await);
    for name in ["first", "second"] {
        let pod =
            json!({"metadata": {"name": name}, "spec": {"containers": [{"name": "c", "image": "bomb:v1"}]}});
        create_pod(&data, pod).await;
        wait_for(&pods, name, |pod| {
            assert!(name == "first" || !has_compiler(&up), "the module is compiled again");
            json!(pod.status).to_string().contains("failed to compile module")
        })
        .await;
    }
}

#[tokio::test]
async fn a_persistent_cluster_uses_the_configured_code_cache() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let cache = dir.path().join("cache");
    let mut up = coracle(&data, &["up", "--port", "0", "--node-ip", "auto"]);
    up.env(coracle_test_support::CODE_CACHE_VARIABLE, &cache);
    let _up = Process::start(&mut up);
    let container = json!({"name": "c", "image": "coracle.local/samples/pause:latest"});
    let pod = json!({"metadata": {"name": "p"}, "spec": {"containers": [container]}});
    create_pod(&data, pod).await;
    wait_for_pod(&data, "p").await;
    assert!(std::fs::read_dir(cache).unwrap().any(|file| file.unwrap().file_name() != "key"));
    assert!(!data.join("images/code").exists());
}

#[tokio::test]
async fn a_server_compiles_for_a_device() {
    let dir = tempfile::tempdir().unwrap();
    let server_dir = dir.path().join("server");
    let log = dir.path().join("device.log");
    let _up = Process::start(&mut coracle(&server_dir, &["up", "--port", "0", "--node-ip", "auto"]));
    let mut agent = cold(Command::new(coracle_binary()));
    agent.args([
        "agent",
        "-v",
        "--node-name",
        "device",
        "--compile-on-server",
        "--server",
        &url_of(&server_dir),
    ]);
    agent.args(IGNORE_DISK_USAGE);
    agent.args(["--disable-gateway", "--token", &agent_token(&server_dir)]);
    agent.env("CORACLE_DATA_DIR", dir.path().join("device")).env_remove("RUST_LOG");
    agent.stderr(std::fs::File::create(&log).unwrap());
    let _agent = Process::start(&mut agent);

    let client = client_of(&server_dir).await;
    for node in ["device", "node-1"] {
        let container = json!({"name": "c", "image": "coracle.local/samples/hello:latest"});
        let pod = json!({"metadata": {"name": node}, "spec": {"nodeName": node, "containers": [container]}});
        create_pod(&server_dir, pod).await;
        wait_for_pod(&server_dir, node).await;
        let request = http::Request::get(format!("/api/v1/namespaces/default/pods/{node}:8080/proxy/"));
        assert!(client.request_text(request.body(Vec::new()).unwrap()).await.unwrap().contains(node));
    }
    let log = std::fs::read_to_string(log).unwrap();
    assert!(
        log.contains("downloaded compiled module from server") && !log.contains("compiling locally"),
        "{log}"
    );
    let processor = format!("-{}", std::env::consts::ARCH);
    let mut kept = std::fs::read_dir(server_dir.join("compiled")).unwrap();
    assert!(kept.any(|file| file.unwrap().file_name().to_string_lossy().contains(&processor)));
}
