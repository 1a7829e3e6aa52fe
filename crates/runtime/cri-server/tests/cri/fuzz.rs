//! Fuzzes CRI requests and modules: each is rejected or executed, nothing panics, and later requests are
//! unaffected.
//!
//! `FUZZ_SECONDS=60 cargo test -p coracle-cri-server --test cri fuzz` runs each target for a minute.

use std::collections::HashMap;
use std::future::Future;
use std::path::Path;
use std::sync::Once;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use std::{fs, panic, thread};

use arbitrary::Unstructured;
use coracle_cri::runtime::v1::*;
use coracle_test_support::core_imports::{FUNCTIONS, imports};
use coracle_test_support::corpus::Random;
use prost::Message;
use tokio::runtime::Runtime;
use tokio::time::timeout;
use tonic::{Code, Status};
use wasm_smith::{Config, Module};

use crate::support::{Node, Pod, TIMEOUT, container, exec, idle_container, with_memory_limit};

/// Bytes that are significant to some parser.
const SPECIAL_BYTES: &[u8] = b"\0\x01\x7f\x80\xff09-+./:#{}[]\",=eE";
/// Placeholders in the seeds for ids assigned at run time, with the same length.
const SANDBOX: [u8; 64] = [b's'; 64];
const CONTAINER: [u8; 64] = [b'c'; 64];
/// How long a guest may run before it is stopped.
const RUN_TIME: Duration = Duration::from_millis(20);
const ATTEMPT_IMAGE: &str = "coracle.local/attempt:latest";
/// See [`count_panics`].
static PANICS: AtomicUsize = AtomicUsize::new(0);

/// Counts panics on the nodes' threads, which would otherwise go unnoticed. Panics on test threads, which are
/// named after their test, are not counted.
fn count_panics() {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let before = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            if !thread::current().name().is_some_and(|name| name.contains("::")) {
                PANICS.fetch_add(1, Ordering::Relaxed);
            }
            before(info);
        }));
    });
}

/// Runs a fuzz function with a dedicated node.
fn run(
    name: &str,
    seeds: &[Vec<u8>],
    change: fn(&mut Vec<u8>, &[Vec<u8>], &mut Random),
    fuzz: impl AsyncFn(&Node, &[u8]),
) {
    count_panics();
    let runtime = Runtime::new().unwrap();
    // The compiler is under test, and generated modules would fill the shared cache.
    let node = runtime.block_on(Node::start_with_code_cache(None));
    // This container exits if an input makes the worker panic, crash, or violate the protocol.
    let witness =
        runtime.block_on(async { node.sandbox("witness").await.run(container("pause", &[])).await });
    coracle_test_support::corpus::run_over(name, seeds, change, |data| {
        let panics = PANICS.load(Ordering::Relaxed);
        runtime.block_on(fuzz(&node, data));
        assert_eq!(PANICS.load(Ordering::Relaxed), panics, "a runtime thread panicked");
        let status = runtime.block_on(node.status(&witness));
        assert_eq!(status.state(), ContainerState::ContainerRunning, "{}", status.message);
    });
    runtime.block_on(node.stop());
}

/// Mutates a message so that it usually still decodes: bytes keep their offsets, and appended data is merged.
fn mutate_message(data: &mut Vec<u8>, seeds: &[Vec<u8>], random: &mut Random) {
    if random.next(3) == 0 {
        let other = &seeds[random.next(seeds.len())];
        if other.first() == data.first() {
            data.extend(&other[1..]);
        }
    }
    for _ in 0..random.next(6) {
        let at = 1 + random.next(data.len() - 1);
        match data.get_mut(at) {
            Some(byte) if random.next(2) == 0 => *byte = SPECIAL_BYTES[random.next(SPECIAL_BYTES.len())],
            Some(byte) => *byte ^= 1 << random.next(8),
            None => {}
        }
    }
}

/// Awaits a response, and panics on a timeout or transport error.
async fn expect_response<T>(call: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    // Tests share one compiler thread pool, so a call can wait for another test's large module.
    let response = timeout(4 * TIMEOUT, call).await.expect("no response");
    if let Err(status) = &response {
        let is_refusal = !matches!(status.code(), Code::Unknown | Code::Unavailable | Code::Cancelled);
        assert!(is_refusal, "{status}");
    }
    response
}

/// Confines a request's host path to the test's directory.
fn confine(path: &mut String, within: &Path) {
    let inner = path.split('/').filter(|part| !matches!(*part, "" | "." | ".."));
    *path = inner.fold(within.to_owned(), |path, part| path.join(part)).display().to_string();
}

/// Asserts that an unmodified valid seed succeeds.
fn must_succeed(sound: &[Vec<u8>], data: &[u8], outcome: Result<(), Status>) {
    if sound.iter().any(|seed| seed == data) {
        outcome.expect("a valid seed should succeed");
    }
}

async fn remove(node: &Node, pod_sandbox_id: String) {
    let request = RemovePodSandboxRequest { pod_sandbox_id };
    expect_response(node.runtime.clone().remove_pod_sandbox(request))
        .await
        .expect("failed to remove the sandbox");
}

/// Creates, starts and stops a container, unless it is rejected.
async fn run_lifecycle(pod: &Pod<'_>, config: ContainerConfig) -> Result<(), Status> {
    let runtime = || pod.node.runtime.clone();
    let node = pod.node;
    let container_id = expect_response(pod.create(config)).await?;
    let start = StartContainerRequest { container_id: container_id.clone() };
    let started = expect_response(runtime().start_container(start)).await;
    if started.is_ok() {
        let _ = timeout(RUN_TIME, node.exited(&container_id)).await;
        node.stop_container(&container_id, 0).await;
        node.exited(&container_id).await;
    }
    let remove = RemoveContainerRequest { container_id };
    expect_response(runtime().remove_container(remove)).await.expect("failed to remove the container");
    started.map(drop)
}

fn pairs(pairs: &[(&str, &str)]) -> HashMap<String, String> {
    pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
}

fn resources() -> LinuxContainerResources {
    LinuxContainerResources {
        cpu_period: 100_000,
        cpu_quota: 10_000,
        cpu_shares: 100,
        memory_limit_in_bytes: 64 << 20,
        unified: pairs(&[("memory.max", "67108864")]),
        ..Default::default()
    }
}

fn seed(number: u8, message: &impl Message) -> Vec<u8> {
    [vec![number], message.encode_to_vec()].concat()
}

#[test]
fn sandbox() {
    let metadata = |name: &str| PodSandboxMetadata {
        name: name.to_owned(),
        uid: "uid".to_owned(),
        namespace: "default".to_owned(),
        attempt: 1,
    };
    let annotations = pairs(&[
        ("http.coracle.dev/concurrency", "10"),
        ("http.coracle.dev/requests-per-instance", "5"),
        ("runtime.coracle.dev/entry", "http"),
    ]);
    let mapping = |protocol, container_port| PortMapping {
        protocol,
        container_port,
        host_port: 0,
        host_ip: "127.0.0.1".to_owned(),
    };
    let options = |network: NamespaceMode| LinuxSandboxSecurityContext {
        namespace_options: Some(NamespaceOption { network: network.into(), ..Default::default() }),
        ..Default::default()
    };
    let linux = |network| LinuxPodSandboxConfig {
        sysctls: pairs(&[("net.ipv4.ip_unprivileged_port_start", "0")]),
        resources: Some(resources()),
        security_context: Some(options(network)),
        ..Default::default()
    };
    let dns = DnsConfig {
        servers: vec!["10.96.0.10".to_owned()],
        searches: vec!["svc.cluster.local".to_owned()],
        options: vec!["ndots:5".to_owned()],
    };
    let configs = [
        PodSandboxConfig::default(),
        PodSandboxConfig { metadata: Some(metadata("plain")), ..Default::default() },
        PodSandboxConfig {
            metadata: Some(metadata("full")),
            hostname: "full".to_owned(),
            log_directory: "logs".to_owned(),
            dns_config: Some(dns),
            port_mappings: vec![mapping(0, 80), mapping(1, 53), mapping(2, -1)],
            labels: pairs(&[("app", "full")]),
            annotations,
            linux: Some(linux(NamespaceMode::Pod)),
            windows: None,
        },
        PodSandboxConfig {
            metadata: Some(metadata("host")),
            linux: Some(linux(NamespaceMode::Node)),
            ..Default::default()
        },
    ];
    let request = |config| RunPodSandboxRequest { config: Some(config), runtime_handler: "wasm".to_owned() };
    let seeds = configs.map(|config| seed(0, &request(config)));
    run("sandbox requests", &seeds, mutate_message, async |node, data| {
        let Ok(mut request) = RunPodSandboxRequest::decode(&data[1..]) else { return };
        let mut config = request.config.take().unwrap_or_default();
        confine(&mut config.log_directory, &node.path("logs"));
        request.config = Some(config.clone());
        let Ok(reply) = expect_response(node.runtime.clone().run_pod_sandbox(request)).await else { return };
        let pod = Pod { node, id: reply.into_inner().pod_sandbox_id, config };
        let outcome = run_lifecycle(&pod, container("hello", &[])).await;
        must_succeed(&seeds[1..], data, outcome);
        remove(node, pod.id).await;
    });
}

#[test]
fn creation() {
    let mount = |host_path: &str, container_path: &str| Mount {
        host_path: host_path.to_owned(),
        container_path: container_path.to_owned(),
        readonly: true,
        recursive_read_only: true,
        ..Default::default()
    };
    let image = ImageSpec { image: "coracle.local/samples/cli:latest".to_owned(), ..Default::default() };
    let image_mount = Mount { container_path: "/image".to_owned(), image: Some(image), ..Default::default() };
    let capabilities = Capability { drop_capabilities: vec!["ALL".to_owned()], ..Default::default() };
    let security = LinuxContainerSecurityContext {
        capabilities: Some(capabilities),
        readonly_rootfs: true,
        run_as_user: Some(Int64Value { value: 1000 }),
        ..Default::default()
    };
    let full = ContainerConfig {
        working_dir: "/tmp".to_owned(),
        envs: vec![KeyValue { key: "PATH".to_owned(), value: "/bin:/".to_owned() }],
        mounts: vec![mount("data", "/data"), mount("data/file", "/etc/file"), mount("", "/cache")],
        labels: pairs(&[("app", "full")]),
        annotations: pairs(&[
            ("io.kubernetes.container.ports", r#"[{"containerPort":8080,"protocol":"TCP"}]"#),
            ("runtime.coracle.dev/ephemeral-storage-bytes", "100000"),
            ("runtime.coracle.dev/memory-volumes", r#"{"/cache":{"volume":"c","bytes":1000}}"#),
        ]),
        linux: Some(LinuxContainerConfig { resources: Some(resources()), security_context: Some(security) }),
        stdin: true,
        stdin_once: true,
        tty: true,
        ..container("toolbox", &["sh", "-c", "ls /; cat /etc/file > /tmp/x"])
    };
    // The first seed is rejected: the image has no files.
    let odd = ContainerConfig { mounts: vec![image_mount], ..container("cli", &[]) };
    let seeds =
        [odd, container("hello", &[]), container("cli", &["args"]), full].map(|config| seed(0, &config));
    run("container requests", &seeds, mutate_message, async |node, data| {
        let Ok(mut config) = ContainerConfig::decode(&data[1..]) else { return };
        confine(&mut config.log_path, Path::new(""));
        config.mounts.iter_mut().for_each(|mount| confine(&mut mount.host_path, &node.path("mounts")));
        fs::create_dir_all(node.path("mounts/data")).unwrap();
        fs::write(node.path("mounts/data/file"), "text").unwrap();
        let pod = node.sandbox("changed").await;
        let outcome = run_lifecycle(&pod, config).await;
        must_succeed(&seeds[1..], data, outcome);
        remove(node, pod.id).await;
    });
}

/// The methods that query or modify existing objects. Pulls are tested in `coracle-images`, and the event
/// stream never ends.
macro_rules! methods {
    ($($number:literal $client:ident $method:ident $request:ident),* $(,)?) => {
        async fn call(node: &Node, data: &[u8]) {
            match data[0] {
                $($number => {
                    let Ok(request) = $request::decode(&data[1..]) else { return };
                    let _ = expect_response(node.$client.clone().$method(request)).await;
                })*
                number => panic!("no method {number}"),
            }
        }
    };
}

methods! {
    1 runtime version VersionRequest,
    2 runtime status StatusRequest,
    3 runtime update_runtime_config UpdateRuntimeConfigRequest,
    4 runtime list_pod_sandbox ListPodSandboxRequest,
    5 runtime pod_sandbox_status PodSandboxStatusRequest,
    6 runtime update_pod_sandbox_resources UpdatePodSandboxResourcesRequest,
    7 runtime list_containers ListContainersRequest,
    8 runtime container_status ContainerStatusRequest,
    9 runtime update_container_resources UpdateContainerResourcesRequest,
    10 runtime reopen_container_log ReopenContainerLogRequest,
    11 runtime exec_sync ExecSyncRequest,
    12 runtime exec ExecRequest,
    13 runtime attach AttachRequest,
    14 runtime port_forward PortForwardRequest,
    15 runtime list_container_stats ListContainerStatsRequest,
    16 runtime list_pod_sandbox_stats ListPodSandboxStatsRequest,
    17 images image_status ImageStatusRequest,
    18 images list_images ListImagesRequest,
    19 images remove_image RemoveImageRequest,
    20 runtime checkpoint_container CheckpointContainerRequest,
}

#[test]
fn request() {
    let pod = || String::from_utf8_lossy(&SANDBOX).into();
    let id = || String::from_utf8_lossy(&CONTAINER).into();
    let words = |words: &[&str]| words.iter().map(|word| (*word).to_owned()).collect::<Vec<_>>();
    let image =
        || Some(ImageSpec { image: "coracle.local/samples/spin:latest".into(), ..Default::default() });
    let labels = || pairs(&[("app", "one")]);
    let network = NetworkConfig { pod_cidr: "10.128.0.0/18,fd00::/64".to_owned() };
    let config = RuntimeConfig { network_config: Some(network) };
    let sandboxes = PodSandboxFilter {
        id: pod(),
        state: Some(PodSandboxStateValue { state: 0 }),
        label_selector: labels(),
    };
    let containers = ContainerFilter {
        id: id(),
        state: Some(ContainerStateValue { state: 1 }),
        pod_sandbox_id: pod(),
        label_selector: labels(),
    };
    let statistics = ContainerStatsFilter { id: id(), pod_sandbox_id: pod(), label_selector: labels() };
    let of_pods = PodSandboxStatsFilter { id: pod(), label_selector: labels() };
    let update = UpdateContainerResourcesRequest {
        container_id: id(),
        linux: Some(resources()),
        ..Default::default()
    };
    let of_pod = UpdatePodSandboxResourcesRequest {
        pod_sandbox_id: pod(),
        overhead: None,
        resources: Some(resources()),
    };
    let exec = ExecRequest {
        container_id: id(),
        cmd: words(&["ls", "/"]),
        tty: false,
        stdin: true,
        stdout: true,
        stderr: true,
        ..Default::default()
    };
    let attach = AttachRequest { container_id: id(), stdout: true, stderr: true, ..Default::default() };
    let seeds = [
        seed(1, &VersionRequest { version: "v1".to_owned() }),
        seed(2, &StatusRequest { verbose: true }),
        seed(3, &UpdateRuntimeConfigRequest { runtime_config: Some(config) }),
        seed(4, &ListPodSandboxRequest { filter: Some(sandboxes) }),
        seed(5, &PodSandboxStatusRequest { pod_sandbox_id: pod(), verbose: true }),
        seed(6, &of_pod),
        seed(7, &ListContainersRequest { filter: Some(containers) }),
        seed(8, &ContainerStatusRequest { container_id: id(), verbose: true }),
        seed(9, &update),
        seed(10, &ReopenContainerLogRequest { container_id: id() }),
        seed(11, &ExecSyncRequest { container_id: id(), cmd: words(&["seq", "3"]), timeout: 1 }),
        seed(12, &exec),
        seed(13, &attach),
        seed(14, &PortForwardRequest { pod_sandbox_id: pod(), port: vec![80, -1, 70_000] }),
        seed(15, &ListContainerStatsRequest { filter: Some(statistics) }),
        seed(16, &ListPodSandboxStatsRequest { filter: Some(of_pods) }),
        seed(17, &ImageStatusRequest { image: image(), verbose: true }),
        seed(18, &ListImagesRequest { filter: Some(ImageFilter { image: image() }) }),
        seed(19, &RemoveImageRequest { image: image() }),
        seed(20, &CheckpointContainerRequest { container_id: id(), ..Default::default() }),
    ];
    run("requests", &seeds, mutate_message, async |node, data| {
        let pod = node.sandbox("asked").await;
        let container = pod.run(idle_container("toolbox")).await;
        let mut data = data.to_vec();
        for (name, id) in [(SANDBOX, &pod.id), (CONTAINER, &container)] {
            while let Some(at) = data.windows(name.len()).position(|window| window == name) {
                data[at..at + name.len()].copy_from_slice(id.as_bytes());
            }
        }
        call(node, &data).await;
        remove(node, pod.id).await;
    });
}

/// Loads `wasm` as an image and tries to run it in a container.
async fn try_run(node: &Node, wasm: &[u8]) -> Result<(), Status> {
    let config = ContainerConfig { args: vec!["args".to_owned()], ..load_attempt(node, wasm)? };
    let pod = node.sandbox("attempt").await;
    let outcome = run_lifecycle(&pod, config).await;
    remove(node, pod.id).await;
    node.store.remove(ATTEMPT_IMAGE).unwrap();
    outcome
}

/// Loads `wasm` as [`ATTEMPT_IMAGE`], and returns a container that runs it.
fn load_attempt(node: &Node, wasm: &[u8]) -> Result<ContainerConfig, Status> {
    node.store.load(wasm, ATTEMPT_IMAGE).map_err(|error| Status::invalid_argument(error.to_string()))?;
    let mut config = with_memory_limit(container("cli", &[]), 64 << 20);
    config.image = Some(ImageSpec { image: ATTEMPT_IMAGE.to_owned(), ..Default::default() });
    Ok(config)
}

fn change_bytes(data: &mut Vec<u8>, _: &[Vec<u8>], random: &mut Random) {
    for _ in 0..=random.next(3) {
        let at = random.next(data.len());
        match random.next(5) {
            0 => data.truncate(at),
            1 => data.insert(at, SPECIAL_BYTES[random.next(SPECIAL_BYTES.len())]),
            2 if !data.is_empty() => drop(data.remove(at)),
            _ if !data.is_empty() => data[at] ^= 1 << random.next(8),
            _ => {}
        }
    }
}

/// Corrupted modules and components.
// Threat model: Malformed modules
#[test]
fn component() {
    let command = r#"
        (import "wasi_snapshot_preview1" "proc_exit" (func $exit (param i32)))
        (memory (export "memory") 1)
        (table 2 funcref)
        (elem (i32.const 0) $exit)
        (data (i32.const 8) "text")
        (func (export "_start") (call_indirect (param i32) (i32.const 3) (i32.const 0)))"#;
    let component = r#"
        (import "wasi:cli/stdout@0.2.0" (instance))
        (core module $m (func (export "run") (result i32) (i32.const 0)))
        (core instance $i (instantiate $m))
        (func $run (result (result)) (canon lift (core func $i "run")))
        (instance $cli (export "run" (func $run)))
        (export "wasi:cli/run@0.2.0" (instance $cli))"#;
    let seeds = [format!("(module {command})"), format!("(component {component})")]
        .map(|text| wat::parse_str(text).unwrap());
    run("components", &seeds, change_bytes, async |node, data| {
        must_succeed(&seeds, data, try_run(node, data).await);
    });
}

/// Boundary values: descriptors, flags, addresses in and at the end of a one-page memory, and values that
/// overflow.
const EDGES: [i64; 24] = [
    0,
    1,
    2,
    3,
    4,
    5,
    7,
    8,
    16,
    24,
    64,
    1024,
    4096,
    65_472,
    65_520,
    65_528,
    65_532,
    65_535,
    65_536,
    65_537,
    0x7fff_ffff,
    -65_536,
    -8,
    -1,
];

/// The bytes of input for one sequence of calls.
const SEQUENCE_BYTES: usize = 40;

/// Calls every WASI 0.1 function with boundary pointers, lengths and descriptors. An input is one module with many
/// sequences of calls. Each runs in a separate instance, because a trap ends it.
// Threat model: Malformed modules
#[test]
fn calls() {
    let seed: Vec<u8> = (0..FUNCTIONS.len() as u8).flat_map(|function| [function; SEQUENCE_BYTES]).collect();
    let change = |data: &mut Vec<u8>, _: &[Vec<u8>], random: &mut Random| {
        data.iter_mut().for_each(|byte| *byte = random.next(256) as u8);
    };
    run("calls", &[seed], change, async |node, data| {
        let sequences: Vec<String> = data.chunks(SEQUENCE_BYTES).map(call_sequence).collect();
        let config = load_attempt(node, &module_of(&sequences)).expect("a valid module was rejected");
        let pod = node.sandbox("attempt").await;
        let id = pod.run(config).await;

        let commands = (1..=sequences.len()).map(|index| vec!["x"; index + 1]);
        let id = &id;
        let runs = commands.map(async |command| expect_response(exec(node, id, &command, 1)).await);
        for outcome in futures::future::join_all(runs).await {
            // Some calls block.
            assert!(
                outcome.as_ref().err().is_none_or(|status| status.code() == Code::DeadlineExceeded),
                "{outcome:?}"
            );
        }

        remove(node, pod.id).await;
        node.store.remove(ATTEMPT_IMAGE).unwrap();
    });
}

/// Each call takes one byte for its function, and one for each parameter.
fn call_sequence(data: &[u8]) -> String {
    let mut bytes = data.iter().map(|byte| usize::from(*byte));
    let mut body = String::new();
    while let Some(function) = bytes.next() {
        let (name, parameters) = FUNCTIONS[function % FUNCTIONS.len()];
        for kind in parameters.split_whitespace() {
            let value = EDGES[bytes.next().unwrap_or_default() % EDGES.len()];
            body.push_str(&format!("({kind}.const {value})"));
        }
        body.push_str(&format!("(call ${name}) drop "));
    }
    body
}

/// A module that runs the Nth sequence if it has N arguments, and sleeps if it has none.
fn module_of(sequences: &[String]) -> Vec<u8> {
    let imports = imports();
    let functions: String =
        sequences.iter().enumerate().map(|(index, body)| format!("(func $f{index} {body})")).collect();
    let names: String = (0..sequences.len()).map(|index| format!("$f{index} ")).collect();
    let text = format!(
        r#"(module {imports}
            (memory (export "memory") 1)
            ;; Two buffers and two paths at low addresses, for calls to use.
            (data (i32.const 0) "\10\00\00\00\08\00\00\00a/b\00\01\00\00\00tmp/file")
            (table funcref (elem $sleep $sleep {names}))
            {functions}
            (func $sleep
                (i64.store (i32.const 2072) (i64.const 3_600_000_000_000))
                (drop (call $poll_oneoff (i32.const 2048) (i32.const 2112) (i32.const 1) (i32.const 2160))))
            (func (export "_start")
                (drop (call $args_sizes_get (i32.const 2168) (i32.const 2172)))
                (call_indirect (i32.load (i32.const 2168)))))"#
    );
    wat::parse_str(text).unwrap()
}

/// Valid modules that call WASI with arbitrary arguments.
// Threat model: Malformed modules
#[test]
fn module() {
    let imports = wat::parse_str(format!("(module {})", imports())).unwrap();
    let exports = r#"(module (func (export "_start")) (memory (export "memory") 1))"#;
    let exports = wat::parse_str(exports).unwrap();
    // The generated module depends only on these bytes.
    let mut random = Random::new(1);
    let seeds: Vec<Vec<u8>> = (0..4).map(|_| (0..4096).map(|_| random.next(256) as u8).collect()).collect();
    run("modules", &seeds, change_bytes, async |node, data| {
        let config = Config {
            available_imports: Some(imports.clone()),
            exports: Some(exports.clone()),
            max_memories: 0,
            gc_enabled: false,
            exceptions_enabled: false,
            compact_imports_enabled: false,
            ..Config::default()
        };
        if let Ok(module) = Module::new(config, &mut Unstructured::new(data)) {
            try_run(node, &module.to_bytes()).await.expect("a valid module was rejected");
        }
    });
}
