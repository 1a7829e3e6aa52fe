//! Reporting and enforcement of users, groups and modes.

use coracle_cri::runtime::v1::*;
use coracle_cri::{NON_ROOT, VOLUME_GROUPS};

use crate::support::{Node, exec, idle_container, with_memory_limit, with_mount};

fn as_user(mut config: ContainerConfig, user: i64) -> ContainerConfig {
    let security = LinuxContainerSecurityContext {
        run_as_user: Some(Int64Value { value: user }),
        run_as_group: Some(Int64Value { value: 50 }),
        supplemental_groups: vec![2000],
        ..Default::default()
    };
    config.linux.get_or_insert_default().security_context = Some(security);
    config
}

async fn script_output(node: &Node, id: &str, script: &str) -> String {
    let done = exec(node, id, &["sh", "-c", script], 0).await.unwrap();
    format!("{}{}", String::from_utf8(done.stdout).unwrap(), String::from_utf8(done.stderr).unwrap())
}

// Threat model: File modes
#[tokio::test(flavor = "multi_thread")]
async fn enforces_file_modes() {
    use std::os::unix::fs::PermissionsExt as _;
    let node = Node::start().await;
    let pod = node.sandbox("p").await;
    let data = node.path("data");
    let secret = node.path("secret");
    for (dir, mode) in [(&data, 0o777), (&secret, 0o755)] {
        std::fs::create_dir(dir).unwrap();
        std::fs::set_permissions(dir, std::fs::Permissions::from_mode(mode)).unwrap();
    }
    for (name, mode) in [("group", 0o440), ("root", 0o400)] {
        std::fs::write(secret.join(name), name).unwrap();
        std::fs::set_permissions(secret.join(name), std::fs::Permissions::from_mode(mode)).unwrap();
    }
    let mut config =
        with_mount(with_mount(idle_container("toolbox"), &data, "/data", false), &secret, "/secret", true);
    config.annotations.insert(VOLUME_GROUPS.to_owned(), r#"{"/data": 2000, "/secret": 2000}"#.to_owned());
    let id = pod.run(as_user(config, 1000)).await;
    for (script, expected) in [
        ("id -u; id -g; id -G", "1000\n50\n50 2000\n"),
        ("stat -c '%a %u %g' /data /secret/group", "2777 0 2000\n440 0 2000\n"),
        ("cat /secret/group", "group"),
        ("cat /secret/root", "cat: /secret/root: Permission denied\n"),
        ("touch /new", "touch: /new: Permission denied\n"),
        (
            "echo x > /tmp/a; echo y > /data/a; stat -c '%a %u %g' /tmp/a /data/a",
            "644 1000 50\n644 1000 2000\n",
        ),
        ("chmod 600 /data/a; chmod u+x /tmp/a; stat -c %a /data/a /tmp/a", "600\n744\n"),
        ("chmod 777 /tmp", "chmod: /tmp: Operation not permitted\n"),
        ("rm /tmp/a; mkdir /tmp/d; rmdir /tmp/d; ls /tmp", ""),
    ] {
        assert_eq!(script_output(&node, &id, script).await, expected, "{script}");
    }
    let mode = std::fs::metadata(data.join("a")).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
}

#[tokio::test(flavor = "multi_thread")]
async fn enforces_non_root_user() {
    let node = Node::start().await;
    let pod = node.sandbox("p").await;
    let mut config = idle_container("toolbox");
    config.annotations.insert(NON_ROOT.to_owned(), "true".to_owned());
    let id = pod.run(config).await;
    assert_eq!(script_output(&node, &id, "id -u").await, "65534\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn limit_files_reflect_current_limits() {
    let node = Node::start().await;
    let pod = node.sandbox("p").await;
    let id = pod.run(with_memory_limit(idle_container("toolbox"), 64 << 20)).await;
    let script = "cd /sys/fs/cgroup; cat memory.max cpu.max";
    assert_eq!(script_output(&node, &id, script).await, "67108864\nmax 100000\n");
    let linux = Some(LinuxContainerResources {
        memory_limit_in_bytes: 128 << 20,
        cpu_quota: 50_000,
        cpu_period: 100_000,
        ..Default::default()
    });
    let request = UpdateContainerResourcesRequest { container_id: id.clone(), linux, ..Default::default() };
    node.runtime.clone().update_container_resources(request).await.unwrap();
    assert_eq!(script_output(&node, &id, script).await, "134217728\n50000 100000\n");
}

fn secured(mut config: ContainerConfig, security: LinuxContainerSecurityContext) -> ContainerConfig {
    config.linux.get_or_insert_default().security_context = Some(security);
    config
}

#[tokio::test(flavor = "multi_thread")]
async fn rejects_group_without_a_user() {
    let node = Node::start().await;
    let run_as_group = Some(Int64Value { value: 50 });
    let config = secured(
        idle_container("toolbox"),
        LinuxContainerSecurityContext { run_as_group, ..Default::default() },
    );
    let refused = node.sandbox("p").await.create(config).await.unwrap_err();
    assert!(refused.message().contains("run_as_group"), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn paths_are_masked_and_read_only() {
    let node = Node::start().await;
    let data = node.path("data");
    for directory in ["hidden", "kept"] {
        std::fs::create_dir_all(data.join(directory)).unwrap();
    }
    for file in ["secret", "fixed", "hidden/file", "kept/file"] {
        std::fs::write(data.join(file), "text").unwrap();
    }
    let paths = |text: &str| text.split(' ').map(str::to_owned).collect();
    let security = LinuxContainerSecurityContext {
        masked_paths: paths(
            "/usr/bin/coreutils /data/secret /data/hidden /proc/kcore /proc/mounts /sys/firmware /sys/fs/cgroup/memory.max",
        ),
        readonly_paths: paths("/tmp /data/kept /data/fixed /proc/sys /nowhere"),
        ..Default::default()
    };
    let pod = node.sandbox("p").await;
    let id = pod.run(secured(with_mount(idle_container("toolbox"), &data, "/data", false), security)).await;
    for (script, expected) in [
        ("cat /data/secret /proc/mounts /sys/fs/cgroup/memory.max; ls /data/hidden", ""),
        ("cat /data/kept/file /data/fixed; touch /data/new /new", "texttext"),
        ("grep -c -e '^proc /proc ' -e '^cgroup2 ' -e '^hostfs /data ' /proc/self/mounts", "3\n"),
        ("touch /tmp/a", "touch: /tmp/a: Read-only file system\n"),
        ("touch /data/kept/a", "touch: /data/kept/a: Read-only file system\n"),
        ("cp /data/kept/file /data/fixed 2>&1 | grep -c Read-only", "1\n"),
    ] {
        assert_eq!(script_output(&node, &id, script).await, expected, "{script}");
    }
    let refused = exec(&node, &id, &["/usr/bin/coreutils"], 0).await.unwrap_err();
    assert!(refused.message().contains("masked"), "{refused}");
}
