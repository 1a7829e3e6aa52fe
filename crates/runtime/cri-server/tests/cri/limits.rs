//! Enforcement of memory limits, and of CPU limits on guests that never yield.

use std::slice;
use std::time::{Duration, Instant};

use coracle_cri::runtime::v1::*;
use futures::future::join_all;

use crate::support::{Node, Pod, container, with_memory_limit, with_mount};

const MEBIBYTE: i64 = 1 << 20;

/// The period of the tests' quotas.
const PERIOD: Duration = Duration::from_micros(PERIOD_US.unsigned_abs());
const PERIOD_US: i64 = 100_000;
/// How far a guest may be ahead of its quota when a measurement ends.
const OVERRUN_MAX: Duration = Duration::from_millis(20);
/// One-second windows to try, until other processes leave the guest enough CPU in one.
const WINDOWS_MAX: usize = 60;

/// Serializes tests with CPU-bound guests, which would otherwise skew each other.
static CPU_LOCK: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

#[tokio::test(flavor = "multi_thread")]
async fn exceeding_memory_limit_causes_oom_kill() {
    let node = Node::start().await;
    let pod = node.sandbox("p").await;
    let status = pod.complete(with_memory_limit(container("memhog", &[]), 64 * MEBIBYTE)).await;
    assert_eq!((status.exit_code, status.reason.as_str()), (137, "OOMKilled"));
    assert!(status.message.contains("67108864"), "{}", status.message);
    assert!(pod.log("memhog").contains(&"stdout F holding 48 MiB".to_owned()));
}

#[tokio::test(flavor = "multi_thread")]
async fn shell_propagates_oom_kill_of_last_command() {
    let node = Node::start().await;
    let hog = "dd if=/dev/zero of=/dev/null bs=24M count=1";
    let survivor = format!("{hog}; cat /sys/fs/cgroup/memory.events; exit 1");
    let nested = format!("sh -c '{hog}'");
    let later = format!("{hog}; /bin/sh -c 'exit 137'");
    for (name, script, expected) in [
        ("ends", hog, (137, "OOMKilled")),
        ("nested", &nested, (137, "OOMKilled")),
        ("survives", &survivor, (1, "Error")),
        ("fails-later", &later, (137, "Error")),
    ] {
        let pod = node.sandbox(name).await;
        let status =
            pod.complete(with_memory_limit(container("toolbox", &["sh", "-c", script]), 15 * MEBIBYTE)).await;
        assert_eq!((status.exit_code, status.reason.as_str()), expected);
        assert_eq!(pod.log("toolbox").contains(&"stdout F oom_kill 1".to_owned()), name == "survives");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn limit_below_initial_memory_causes_oom_kill() {
    let node = Node::start().await;
    let pod = node.sandbox("p").await;
    let status = pod.complete(with_memory_limit(container("cli", &["args"]), 1000)).await;
    assert_eq!((status.exit_code, status.reason.as_str()), (137, "OOMKilled"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pods_containers_share_its_limit() {
    let node = Node::start().await;
    let unified = [("memory.max".to_owned(), (64 * MEBIBYTE).to_string())].into();
    let resources = Some(LinuxContainerResources { unified, ..Default::default() });
    let linux = Some(LinuxPodSandboxConfig { resources, ..Default::default() });
    let pod = node.configured("p", |config| config.linux = linux).await;
    // Holds a few megabytes and idles.
    let first = pod.run(container("graceful", &[])).await;
    let status = pod.complete(container("memhog", &["62"])).await;
    assert_eq!((status.exit_code, status.reason.as_str()), (137, "OOMKilled"));
    assert!(status.message.contains("67108864"), "{}", status.message);
    assert_eq!(node.status(&first).await.state(), ContainerState::ContainerRunning);
    node.stop_container(&first, 0).await;
    let mut again = container("memhog", &["62"]);
    again.metadata.as_mut().unwrap().attempt = 1;
    assert_eq!(pod.complete(again).await.exit_code, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn guest_within_limit_succeeds() {
    let node = Node::start().await;
    let pod = node.sandbox("p").await;
    let status = pod.complete(with_memory_limit(container("memhog", &["16"]), 64 * MEBIBYTE)).await;
    assert_eq!(status.exit_code, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn memory_limit_can_be_updated() {
    let node = Node::start().await;
    let pod = node.sandbox("p").await;
    let config = with_memory_limit(container("memhog", &["200"]), 32 * MEBIBYTE);
    let id = pod.create(config).await.unwrap();
    let linux = LinuxContainerResources { memory_limit_in_bytes: 512 * MEBIBYTE, ..Default::default() };
    let request = UpdateContainerResourcesRequest {
        container_id: id.clone(),
        linux: Some(linux),
        ..Default::default()
    };
    node.runtime.clone().update_container_resources(request.clone()).await.unwrap();
    pod.start(&id).await.unwrap();
    let status = node.exited(&id).await;
    assert_eq!(status.exit_code, 0, "{status:?}");
    assert_eq!(status.resources.unwrap().linux.unwrap().memory_limit_in_bytes, 512 * MEBIBYTE);
    assert!(node.runtime.clone().update_container_resources(request).await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_guest_that_never_yields_is_stopped() {
    let _guard = CPU_LOCK.lock().await;
    let node = Node::start().await;
    let pod = node.sandbox("p").await;
    for (attempt, (grace, code)) in [(0, 137), (3600, 143)].into_iter().enumerate() {
        let mut config = container("spin", &[]);
        config.metadata.as_mut().unwrap().attempt = u32::try_from(attempt).unwrap();
        let id = pod.run(config).await;
        pod.wait_for_log("spin", |lines| lines.len() > attempt).await;
        let stop = tokio::time::timeout(Duration::from_secs(120), node.stop_container(&id, grace));
        stop.await.expect("the guest should stop before its grace period expires");
        let status = node.status(&id).await;
        assert_eq!((status.exit_code, status.state()), (code, ContainerState::ContainerExited));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn spinning_guests_do_not_starve_others() {
    let _guard = CPU_LOCK.lock().await;
    let node = Node::start().await;
    let spinners = node.sandbox("spinners").await;
    let cores = std::thread::available_parallelism().unwrap().get();
    let mut ids = Vec::new();
    for attempt in 0..2 * cores {
        let mut config = container("spin", &[]);
        config.metadata.as_mut().unwrap().attempt = u32::try_from(attempt).unwrap();
        ids.push(spinners.run(config).await);
    }
    let pod = node.sandbox("p").await;
    pod.run(container("hello", &[])).await;
    let started_at = Instant::now();
    assert!(pod.get(8080, "/").await.contains("Hello from p"));
    let sleeper = pod.complete(container("cli", &["sleep:10"])).await;
    assert_eq!(sleeper.exit_code, 0);
    assert!(started_at.elapsed() < Duration::from_secs(120), "{:?}", started_at.elapsed());
    let request = ContainerStatsRequest { container_id: ids[0].clone() };
    let stats = node.runtime.clone().container_stats(request).await.unwrap().into_inner().stats.unwrap();
    assert!(stats.cpu.unwrap().usage_core_nano_seconds.unwrap().value > 0);
    assert!(stats.memory.unwrap().usage_bytes.unwrap().value > 0);
    for id in ids {
        node.stop_container(&id, 0).await;
    }
}

async fn spin(pod: &Pod<'_>, attempt: usize, resources: LinuxContainerResources) -> String {
    let mut config = container("spin", &[]);
    config.metadata.as_mut().unwrap().attempt = u32::try_from(attempt).unwrap();
    config.linux = Some(LinuxContainerConfig { resources: Some(resources), security_context: None });
    pod.run(config).await
}

async fn cpu_time(node: &Node, id: &str) -> Duration {
    let request = ContainerStatsRequest { container_id: id.to_owned() };
    let stats = node.runtime.clone().container_stats(request).await.unwrap().into_inner().stats.unwrap();
    Duration::from_nanos(stats.cpu.unwrap().usage_core_nano_seconds.unwrap().value)
}

/// Returns each container's CPU seconds over about one second, and the window's actual length.
async fn usage(node: &Node, ids: &[String]) -> (Vec<f64>, Duration) {
    let times = || join_all(ids.iter().map(|id| cpu_time(node, id)));
    let started_at = Instant::now();
    let before = times().await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    let spent = times().await.into_iter().zip(before).map(|(after, before)| (after - before).as_secs_f64());
    (spent.collect(), started_at.elapsed())
}

/// Asserts that the containers together stay within `cpus`, and use most of it in at least one window.
///
/// The upper bound applies to total usage, because an overrun caused by a late tick is repaid in later windows.
/// Exact accounting is tested on a simulated clock in `cpu::bandwidth`.
async fn assert_quota(node: &Node, ids: &[String], cpus: f64) {
    let started_at = Instant::now();
    let mut total = 0.0_f64;
    for _ in 0..WINDOWS_MAX {
        let (spent, window) = usage(node, ids).await;
        let spent: f64 = spent.iter().sum();
        total += spent;
        // The partial periods at both ends each get a full quota.
        let allowed = cpus * (started_at.elapsed() + 2 * PERIOD).as_secs_f64()
            + OVERRUN_MAX.as_secs_f64() * ids.len() as f64;
        if total <= allowed && spent >= 0.7 * cpus * window.as_secs_f64() {
            return;
        }
    }
    panic!("used {total} CPU seconds in {:?} with a quota of {cpus} CPUs", started_at.elapsed());
}

// Threat model: Guest code
#[tokio::test(flavor = "multi_thread")]
async fn cpu_quota_is_enforced_and_can_be_updated() {
    let _guard = CPU_LOCK.lock().await;
    let node = Node::start().await;
    let pod = node.sandbox("p").await;
    let quota =
        |cpu_quota| LinuxContainerResources { cpu_quota, cpu_period: PERIOD_US, ..Default::default() };
    let id = spin(&pod, 0, quota(5_000)).await;
    assert_quota(&node, slice::from_ref(&id), 0.05).await;
    let request = UpdateContainerResourcesRequest {
        container_id: id.clone(),
        linux: Some(quota(15_000)),
        ..Default::default()
    };
    node.runtime.clone().update_container_resources(request).await.unwrap();
    assert_quota(&node, slice::from_ref(&id), 0.15).await;

    let metrics =
        node.runtime.clone().list_pod_sandbox_metrics(ListPodSandboxMetricsRequest {}).await.unwrap();
    let metrics = &metrics.into_inner().pod_metrics[0].container_metrics[0].metrics;
    let of = |name: &str| metrics.iter().find(|m| m.name == name).unwrap().value.unwrap().value;
    let throttled = of("container_cpu_cfs_throttled_periods_total");
    assert!(throttled > 0 && throttled <= of("container_cpu_cfs_periods_total"), "{throttled}");
    node.stop_container(&id, 0).await;
}

// Threat model: Host calls
#[tokio::test(flavor = "multi_thread")]
async fn sql_counts_against_the_cpu_quota() {
    let _guard = CPU_LOCK.lock().await;
    let node = Node::start().await;
    let wasm = wat::parse_str(include_str!("endless_sql.wat")).unwrap();
    node.store.load(&wasm, "coracle.local/samples/sql:latest").unwrap();
    std::fs::create_dir(node.path("data")).unwrap();
    let mut config = with_mount(container("sql", &[]), &node.path("data"), "/data", false);
    let quota = LinuxContainerResources { cpu_quota: 5_000, cpu_period: PERIOD_US, ..Default::default() };
    config.linux = Some(LinuxContainerConfig { resources: Some(quota), security_context: None });
    let id = node.sandbox("p").await.run(config).await;
    // The first measurement includes the container's startup.
    for _ in 0..2 {
        assert_quota(&node, slice::from_ref(&id), 0.05).await;
    }
    node.stop_container(&id, 0).await;
    assert_eq!(node.exited(&id).await.exit_code, 137);
}

// Threat model: Host calls
#[tokio::test(flavor = "multi_thread")]
async fn sql_is_subject_to_cpu_shares() {
    let _guard = CPU_LOCK.lock().await;
    let node = Node::start().await;
    let wasm = wat::parse_str(include_str!("endless_sql.wat")).unwrap();
    node.store.load(&wasm, "coracle.local/samples/sql:latest").unwrap();
    std::fs::create_dir(node.path("data")).unwrap();
    let shares = |cpu_shares| LinuxContainerResources { cpu_shares, ..Default::default() };
    let mut ids = vec![spin(&node.sandbox("guaranteed").await, 0, shares(10_240)).await];
    for number in 0..4 * std::thread::available_parallelism().unwrap().get() {
        let mut config = with_mount(container("sql", &[]), &node.path("data"), "/data", false);
        config.linux = Some(LinuxContainerConfig { resources: Some(shares(2)), security_context: None });
        ids.push(node.sandbox(&format!("best-effort-{number}")).await.run(config).await);
    }

    // The kernel alone would give each container the same.
    for _ in 0..WINDOWS_MAX {
        let (spent, _) = usage(&node, &ids).await;
        if spent[1..].iter().all(|best_effort| *best_effort > 0.0 && spent[0] > 3.0 * best_effort) {
            return;
        }
    }
    panic!("used {:?}", usage(&node, &ids).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pods_containers_share_its_quota() {
    let _guard = CPU_LOCK.lock().await;
    let node = Node::start().await;
    let unified = [("cpu.max".to_owned(), "15000 100000".to_owned())].into();
    let resources = Some(LinuxContainerResources { unified, ..Default::default() });
    let linux = Some(LinuxPodSandboxConfig { resources, ..Default::default() });
    let pod = node.configured("p", |config| config.linux = linux).await;
    let mut ids = Vec::new();
    for attempt in 0..2 {
        ids.push(spin(&pod, attempt, LinuxContainerResources::default()).await);
    }
    assert_quota(&node, &ids, 0.15).await;
    for id in ids {
        node.stop_container(&id, 0).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn cpu_is_divided_by_shares() {
    let _guard = CPU_LOCK.lock().await;
    let node = Node::start().await;
    let pod = node.sandbox("p").await;
    let cores = std::thread::available_parallelism().unwrap().get();
    let mut ids = Vec::new();
    for attempt in 0..2 * cores {
        let cpu_shares = if attempt < cores { 1024 } else { 256 };
        ids.push(spin(&pod, attempt, LinuxContainerResources { cpu_shares, ..Default::default() }).await);
    }
    for window in 1.. {
        let (spent, _) = usage(&node, &ids).await;
        let ratio = spent[..cores].iter().sum::<f64>() / spent[cores..].iter().sum::<f64>();
        if (3.0..5.0).contains(&ratio) {
            break;
        }
        assert!(window < WINDOWS_MAX, "expected a ratio of 4, got {ratio}: {spent:?}");
    }
    for id in ids {
        node.stop_container(&id, 0).await;
    }
}
