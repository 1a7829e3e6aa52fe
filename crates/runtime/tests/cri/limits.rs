//! Limits that hold: memory, and time for guests that never yield.

use std::time::{Duration, Instant};

use coracle_cri::runtime::v1::*;

use crate::support::{Node, Pod, container, with_memory_limit};

const MEBIBYTE: i64 = 1 << 20;

/// Held by tests whose guests compute all the time, since how much each gets depends on the others.
static PROCESSORS: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

#[tokio::test(flavor = "multi_thread")]
async fn too_much_memory_is_oom_killed() {
    let node = Node::start().await;
    let pod = node.sandbox("p").await;
    let status = pod.complete(with_memory_limit(container("memhog", &[]), 64 * MEBIBYTE)).await;
    assert_eq!((status.exit_code, status.reason.as_str()), (137, "OOMKilled"));
    assert!(status.message.contains("67108864"), "{}", status.message);
    assert!(pod.log("memhog").contains(&"stdout F holding 48 MiB".to_owned()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shell_that_ends_with_its_command_is_oom_killed_too() {
    let node = Node::start().await;
    let hog = "dd if=/dev/zero of=/dev/null bs=20M";
    let survivor = format!("{hog}; cat /sys/fs/cgroup/memory.events; exit 1");
    let (nested, later) = (format!("sh -c '{hog}'"), format!("{hog}; /bin/sh -c 'exit 137'"));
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
async fn a_limit_below_what_it_begins_with_is_oom_killed_too() {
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
    // Holds its own megabytes, and waits.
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
async fn within_the_limit_nothing_happens() {
    let node = Node::start().await;
    let pod = node.sandbox("p").await;
    let status = pod.complete(with_memory_limit(container("memhog", &["16"]), 64 * MEBIBYTE)).await;
    assert_eq!(status.exit_code, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_limit_can_be_changed_while_it_runs() {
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
    let _alone = PROCESSORS.lock().await;
    let node = Node::start().await;
    let pod = node.sandbox("p").await;
    for (attempt, (grace, code)) in [(0, 137), (30, 143)].into_iter().enumerate() {
        let mut config = container("spin", &[]);
        config.metadata.as_mut().unwrap().attempt = u32::try_from(attempt).unwrap();
        let id = pod.run(config).await;
        while pod.log("spin").len() <= attempt {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        let begun = Instant::now();
        node.stop_container(&id, grace).await;
        let took = begun.elapsed();
        let status = node.status(&id).await;
        assert_eq!((status.exit_code, status.state()), (code, ContainerState::ContainerExited));
        assert!(took < Duration::from_secs(2), "{took:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn spinning_guests_starve_nobody() {
    let _alone = PROCESSORS.lock().await;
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
    let begun = Instant::now();
    assert!(pod.get(8080, "/").await.contains("Hello from p"));
    let sleeper = pod.complete(container("cli", &["sleep:10"])).await;
    assert_eq!(sleeper.exit_code, 0);
    assert!(begun.elapsed() < Duration::from_secs(10), "{:?}", begun.elapsed());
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

/// The part of one processor that a container uses in a second.
async fn used(node: &Node, id: &str) -> f64 {
    let (begun, before) = (Instant::now(), cpu_time(node, id).await);
    tokio::time::sleep(Duration::from_secs(1)).await;
    let spent = cpu_time(node, id).await - before;
    spent.as_secs_f64() / begun.elapsed().as_secs_f64()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cpu_quota_holds_and_can_be_changed() {
    let _alone = PROCESSORS.lock().await;
    let node = Node::start().await;
    let pod = node.sandbox("p").await;
    let quota = |cpu_quota| LinuxContainerResources { cpu_quota, cpu_period: 100_000, ..Default::default() };
    let id = spin(&pod, 0, quota(20_000)).await;
    // The first quota is there at once.
    tokio::time::sleep(Duration::from_millis(200)).await;
    let share = used(&node, &id).await;
    // Never more; less where the machine has no time left.
    assert!((0.1..=0.21).contains(&share), "{share} of 0.2");
    let request = UpdateContainerResourcesRequest {
        container_id: id.clone(),
        linux: Some(quota(50_000)),
        ..Default::default()
    };
    node.runtime.clone().update_container_resources(request).await.unwrap();
    let share = used(&node, &id).await;
    assert!((0.25..=0.525).contains(&share), "{share} of 0.5");

    let metrics =
        node.runtime.clone().list_pod_sandbox_metrics(ListPodSandboxMetricsRequest {}).await.unwrap();
    let metrics = &metrics.into_inner().pod_metrics[0].container_metrics[0].metrics;
    let of = |name: &str| metrics.iter().find(|m| m.name == name).unwrap().value.unwrap().value;
    let throttled = of("container_cpu_cfs_throttled_periods_total");
    assert!(throttled >= 5 && throttled <= of("container_cpu_cfs_periods_total"), "{throttled}");
    node.stop_container(&id, 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pods_containers_share_its_quota() {
    let _alone = PROCESSORS.lock().await;
    let node = Node::start().await;
    let unified = [("cpu.max".to_owned(), "30000 100000".to_owned())].into();
    let resources = Some(LinuxContainerResources { unified, ..Default::default() });
    let linux = Some(LinuxPodSandboxConfig { resources, ..Default::default() });
    let pod = node.configured("p", |config| config.linux = linux).await;
    let mut ids = Vec::new();
    for attempt in 0..2 {
        ids.push(spin(&pod, attempt, LinuxContainerResources::default()).await);
    }
    tokio::time::sleep(Duration::from_millis(200)).await;
    let (first, second) = tokio::join!(used(&node, &ids[0]), used(&node, &ids[1]));
    assert!((0.15..=0.315).contains(&(first + second)), "{first} and {second} of 0.3");
    for id in ids {
        node.stop_container(&id, 0).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn busy_neighbours_run_by_their_shares() {
    let _alone = PROCESSORS.lock().await;
    let node = Node::start().await;
    let pod = node.sandbox("p").await;
    let cores = std::thread::available_parallelism().unwrap().get();
    let mut ids = Vec::new();
    for attempt in 0..2 * cores {
        let cpu_shares = if attempt < cores { 1024 } else { 256 };
        ids.push(spin(&pod, attempt, LinuxContainerResources { cpu_shares, ..Default::default() }).await);
    }
    let mut before = Vec::new();
    for id in &ids {
        before.push(cpu_time(&node, id).await);
    }
    tokio::time::sleep(Duration::from_secs(2)).await;
    let mut spent = Vec::new();
    for (id, before) in ids.iter().zip(before) {
        spent.push((cpu_time(&node, id).await - before).as_secs_f64());
    }
    let ratio = spent[..cores].iter().sum::<f64>() / spent[cores..].iter().sum::<f64>();
    assert!((3.0..5.0).contains(&ratio), "{ratio} for 4: {spent:?}");
    for id in ids {
        node.stop_container(&id, 0).await;
    }
}
