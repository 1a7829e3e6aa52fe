//! Tests of slow compilations and of remote compilation for devices.

use anyhow::{Result, ensure};
use coracle_test_support::CODE_CACHE_VARIABLE;
use coracle_testkit::eventually;
use k8s_openapi::api::core::v1::Pod;
use kube::Api;
use kube::api::DeleteParams;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use crate::harness::{
    Builder, Cluster, Process, children_of, cold, coracle, exponential_component, output, stdout,
};

const PODS: &str = "/api/v1/namespaces/default/pods";

/// These tests must not find their modules in the shared code cache.
fn cold_cluster() -> Builder {
    Cluster::start().persistent().cold()
}

/// `cargo xtask test` runs this first and alone, so that no test has to wait for these modules on a busy machine.
#[test]
fn built_in_images_compile_into_the_shared_cache() {
    let data = tempfile::tempdir().unwrap();
    let mut command = coracle(data.path(), &["image", "compile"]);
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

fn has_compiler(cluster: &Cluster) -> bool {
    !children_of(cluster.process(), "coracle-compiler").is_empty()
}

fn pod(name: &str, image: &str) -> Value {
    json!({"metadata": {"name": name}, "spec": {"containers": [{"name": "c", "image": image}]}})
}

fn is_compiling(pod: &Value) -> bool {
    pod["status"]["containerStatuses"][0]["state"]["waiting"]["reason"] == "Compiling"
}

// Threat model: Hostile compilation
#[tokio::test]
async fn large_module_does_not_block_other_pods() -> Result<()> {
    let cluster = cold_cluster().await?;
    cluster.load_image(&large_module(), "large:v1")?;
    cluster.create_pod(pod("large", "large:v1")).await?;
    cluster.until_object(&format!("{PODS}/large"), is_compiling).await?;

    cluster.create_pod(pod("small", "coracle.local/samples/hello:latest")).await?;
    cluster.until_object(&format!("{PODS}/small"), |pod| pod["status"]["phase"] == "Running").await?;
    let pods: Api<Pod> = Api::default_namespaced(cluster.client());
    assert!(is_compiling(&json!(pods.get("large").await?)), "the test needs a larger module");

    // Deleting the only pod that needs the module cancels the compilation.
    assert!(has_compiler(&cluster));
    pods.delete("large", &DeleteParams::default().grace_period(0)).await?;
    eventually("the compilation to be canceled", || async {
        ensure!(!has_compiler(&cluster));
        Ok(())
    })
    .await
}

#[tokio::test]
async fn device_that_runs_out_of_memory_suggests_a_server() -> Result<()> {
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
    let names_the_flag = |pod: &Value| {
        kill_compilers();
        let status = pod["status"].to_string();
        status.contains("not enough memory") && status.contains("--compile-on-server")
    };
    cluster.until_object("/api/v1/namespaces/default/pods/large", names_the_flag).await.map(drop)
}

#[tokio::test]
async fn node_flags_disable_wasi_p3_and_limit_the_module_size() -> Result<()> {
    let cluster = cold_cluster().flags(&["--disable-wasi-p3", "--max-module-size=1Mi"]).await?;
    for (name, file, expected) in [
        ("p2", "crates/runtime/cri-server/tests/serving/serving-p2.wasm", "Running"),
        ("p3", "crates/runtime/cri-server/tests/serving/serving-p3.wasm", "--disable-wasi-p3"),
        ("large", "images/prebuilt/coreutils.wasm", "limit of 1 MiB (--max-module-size)"),
    ] {
        output(cluster.data_dir(), &["image", "push", &format!("{}{file}", env!("CORACLE_ROOT")), name]);
        cluster.create_pod(pod(name, &format!("coracle.local/{name}"))).await?;
        cluster
            .until_object(&format!("{PODS}/{name}"), |pod| pod["status"].to_string().contains(expected))
            .await?;
    }
    Ok(())
}

#[tokio::test]
async fn code_from_winch_is_throttled_and_is_not_used_by_default() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let data = dir.path().join("data");
    let cluster = cold_cluster().data_dir(&data).flag("--compiler=winch").await?;
    // Winch does not support the tail call.
    for (name, body) in [("loop", "(loop (br 0))"), ("tail-call", "(return_call 0)")] {
        let module = format!(r#"(module (memory (export "memory") 1) (func (export "_start") {body}))"#);
        let image = format!("{name}:v1");
        cluster.load_image(&wat::parse_str(module)?, &image)?;
        let container = json!({"name": name, "image": image, "resources": {"limits": {"cpu": "50m"}}});
        let spec = json!({"containers": [container], "terminationGracePeriodSeconds": 0});
        cluster.create_pod(json!({"metadata": {"name": name}, "spec": spec})).await?;
        cluster.ready_pod("default", name).await?;
    }

    let is_throttled = |line: &str| {
        line.starts_with("container_cpu_cfs_throttled_periods_total")
            && line.contains(r#"pod="loop""#)
            && line.split(' ').nth(1) != Some("0")
    };
    eventually("the container to be throttled", || async {
        let request = http::Request::get("/api/v1/nodes/node-1/proxy/metrics/cadvisor").body(Vec::new())?;
        let metrics = cluster.client().request_text(request).await?;
        ensure!(metrics.lines().any(is_throttled), "{metrics}");
        Ok(())
    })
    .await?;
    cluster.stop().await;

    let cached = || std::fs::read_dir(data.join("images/code")).unwrap().count();
    let before = cached();
    for (image, added) in [("tail-call:v1", 0), ("loop:v1", 1)] {
        stdout(&mut cold(coracle(&data, &["image", "compile", image])));
        assert_eq!(cached(), before + added, "{image}");
    }
    Ok(())
}

// Threat model: Hostile compilation
#[tokio::test]
async fn tiny_component_cannot_exhaust_the_node_and_is_not_retried() -> Result<()> {
    let cluster = cold_cluster().await?;
    cluster.load_image(&exponential_component(), "bomb:v1")?;
    for name in ["first", "second"] {
        cluster.create_pod(pod(name, "bomb:v1")).await?;
        let has_failed = |pod: &Value| {
            assert!(name == "first" || !has_compiler(&cluster), "the module is compiled again");
            pod["status"].to_string().contains("failed to compile module")
        };
        cluster.until_object(&format!("{PODS}/{name}"), has_failed).await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_persistent_cluster_uses_the_configured_code_cache() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let cache = dir.path().join("cache");
    let cluster = Cluster::start().persistent().env(CODE_CACHE_VARIABLE, &cache).await?;
    cluster.create_pod(pod("p", "coracle.local/samples/pause:latest")).await?;
    cluster.ready_pod("default", "p").await?;
    assert!(std::fs::read_dir(cache)?.any(|file| file.unwrap().file_name() != "key"));
    assert!(!cluster.data_dir().join("images/code").exists());
    Ok(())
}

#[tokio::test]
async fn a_server_compiles_for_a_device() -> Result<()> {
    let cluster = cold_cluster().await?;
    let mut command =
        cluster.outbound_agent_command("device", &["-v", "--compile-on-server", "--disable-gateway"]);
    command.args(["--server", &cluster.url(), "--token", &cluster.token()]).env_remove("RUST_LOG");
    let agent = Process::try_start(&mut command)?;

    for node in ["device", "node-1"] {
        let mut pod = pod(node, "coracle.local/samples/hello:latest");
        pod["spec"]["nodeName"] = node.into();
        cluster.create_pod(pod).await?;
        cluster.ready_pod("default", node).await?;
        let request = http::Request::get(format!("{PODS}/{node}:8080/proxy/")).body(Vec::new())?;
        assert!(cluster.client().request_text(request).await?.contains(node));
    }

    agent.wait_for_output("downloaded compiled module from server")?;
    let log = agent.output();
    assert!(!log.contains("compiling locally"), "{log}");
    let processor = format!("-{}", std::env::consts::ARCH);
    let mut kept = std::fs::read_dir(cluster.data_dir().join("compiled"))?;
    assert!(kept.any(|file| file.unwrap().file_name().to_string_lossy().contains(&processor)));
    Ok(())
}
