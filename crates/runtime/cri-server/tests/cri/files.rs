//! File system writes, and the restrictions on them.

use std::path::Path;
use std::sync::Arc;

use coracle_cri::runtime::v1::*;
use coracle_file_broker::DatabaseLock;

use crate::support::{Node, container, exec, idle_container, with_mount};

/// Runs a script in the container; returns its exit code followed by stdout and stderr.
async fn sh(node: &Node, id: &str, script: &str) -> String {
    let done = exec(node, id, &["sh", "-c", script], 0).await.unwrap();
    let text = [done.stdout, done.stderr].concat();
    format!("{} {}", done.exit_code, String::from_utf8_lossy(&text).trim())
}

async fn written(node: &Node, id: &str) -> u64 {
    let request = ContainerStatsRequest { container_id: id.to_owned() };
    let stats = node.runtime.clone().container_stats(request).await.unwrap().into_inner().stats.unwrap();
    stats.writable_layer.unwrap().used_bytes.unwrap().value
}

#[tokio::test(flavor = "multi_thread")]
async fn root_filesystem_is_per_container() {
    let node = Node::start().await;
    let pod = node.sandbox("p").await;
    let ids = [pod.run(idle_container("toolbox")).await, {
        let mut other = idle_container("toolbox");
        other.metadata.as_mut().unwrap().name = "other".to_owned();
        pod.run(other).await
    }];
    assert_eq!(
        sh(&node, &ids[0], "mkdir -p /a/b /etc; echo one > /a/b/c; echo two > /tmp/x; ls /").await,
        "0 a\nbin\ndev\netc\nproc\nsys\ntmp\nusr"
    );
    assert_eq!(sh(&node, &ids[0], "mv /a/b /tmp/moved; cat /tmp/moved/c /tmp/x").await, "0 one\ntwo");
    assert_eq!(
        sh(&node, &ids[1], "mkdir -p /etc; ls / /tmp").await,
        "0 /:\nbin\ndev\netc\nproc\nsys\ntmp\nusr\n\n/tmp:"
    );
    assert_eq!(written(&node, &ids[0]).await, 8 + 2 * 4096, "each file counts for a block");
    assert_eq!(written(&node, &ids[1]).await, 0);
    let directory = node.path("state/files").join(&ids[0]);
    assert_eq!(directory.read_dir().unwrap().count(), 2);
    let remove = RemoveContainerRequest { container_id: ids[0].clone() };
    node.runtime.clone().remove_container(remove).await.unwrap();
    assert!(!directory.exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn read_only_and_full_root_filesystems() {
    let node = Node::start().await;
    let pod = node.sandbox("p").await;
    let data = node.path("data");
    std::fs::create_dir(&data).unwrap();
    let mut config = with_mount(idle_container("toolbox"), &data, "/data", false);
    let security_context =
        Some(LinuxContainerSecurityContext { readonly_rootfs: true, ..Default::default() });
    config.linux = Some(LinuxContainerConfig { resources: None, security_context });
    let id = pod.run(config).await;
    let refused = sh(&node, &id, "echo x > /data/x; echo x > /tmp/x").await;
    assert!(refused.starts_with("1 ") && refused.contains("Read-only file system"), "{refused}");
    assert!(data.join("x").exists());

    let mut config = idle_container("toolbox");
    config.metadata.as_mut().unwrap().attempt = 1;
    config.annotations.insert("runtime.coracle.dev/ephemeral-storage-bytes".to_owned(), "100000".to_owned());
    let id = pod.run(config).await;
    let full = sh(&node, &id, "seq 30000 > /tmp/x").await;
    assert!(full.to_lowercase().contains("no space left"), "{full}");
    assert!(written(&node, &id).await <= 100_000);
    assert_eq!(sh(&node, &id, "rm /tmp/x; seq 10000 > /tmp/x; wc -l /tmp/x").await, "0 10000 /tmp/x");
}

#[tokio::test(flavor = "multi_thread")]
async fn pod_shared_memory() {
    let node = Node::start().await;
    let pod = node.sandbox("p").await;
    let mut ids = Vec::new();
    for attempt in 0..2 {
        let mut config =
            with_mount(idle_container("toolbox"), Path::new("/nonexistent"), "/cache", attempt == 1);
        config.metadata.as_mut().unwrap().attempt = attempt;
        let volumes = r#"{"/cache": {"volume": "cache", "bytes": 1000}}"#;
        config.annotations.insert("runtime.coracle.dev/memory-volumes".to_owned(), volumes.to_owned());
        ids.push(pod.run(config).await);
    }
    assert_eq!(sh(&node, &ids[0], "echo shared > /cache/x").await, "0 ");
    assert_eq!(sh(&node, &ids[1], "cat /cache/x").await, "0 shared");
    assert!(sh(&node, &ids[1], "rm /cache/x").await.contains("Read-only"));
    assert!(sh(&node, &ids[0], "seq 1000 > /cache/y").await.to_lowercase().contains("no space left"));
}

/// After a runtime is killed, the next one cleans up the files of exited containers.
#[tokio::test(flavor = "multi_thread")]
async fn cleans_up_container_files() {
    let node = Node::start().await;
    let pod = node.sandbox("p").await;
    let id = pod.run(idle_container("toolbox")).await;
    sh(&node, &id, "echo x > /tmp/x").await;
    let directory = node.path("state/files");
    std::fs::create_dir_all(directory.join("of-nobody/deep")).unwrap();
    std::fs::write(directory.join("of-nobody.mount-1"), "mounted file").unwrap();
    let kept = directory.join(&id).join("1000");
    let (dir, store) = node.stop().await;
    std::fs::create_dir_all(kept.parent().unwrap()).unwrap();
    std::fs::write(&kept, "as if it had been killed").unwrap();
    let node = Node::start_in(dir, store).await;
    assert_eq!(directory.read_dir().unwrap().count(), 0);
    assert_eq!(node.status(&id).await.state(), ContainerState::ContainerExited);
}

/// A malicious guest tries to reach the host and other containers through links.
// Threat model: File system escapes
#[tokio::test(flavor = "multi_thread")]
async fn guest_cannot_escape_filesystem() {
    let node = Node::start().await;
    let pod = node.sandbox("p").await;
    let data = node.path("data");
    std::fs::create_dir(&data).unwrap();
    std::fs::write(node.path("secret"), "secret").unwrap();
    let secret = node.path("secret").display().to_string();
    let out = format!("symlink:{secret}=/data/out");
    let up = "symlink:../secret=/data/up".to_owned();
    let escapes = [
        vec![out.clone(), "cat:/data/out".to_owned()],
        vec![up.clone(), "cat:/data/up".to_owned()],
        vec!["cat:/data/../secret".to_owned()],
        vec!["raw:../../../../../../../../etc/passwd".to_owned()],
        vec![format!("raw:{secret}")],
        vec!["raw:data/../../secret".to_owned()],
        // A write through an existing link.
        vec!["write:/data/out=overwritten".to_owned(), "cat:/none".to_owned()],
        vec!["link:/data/up=/tmp/again".to_owned(), "cat:/tmp/again".to_owned()],
        vec!["rename:/data=/tmp/data".to_owned()],
        vec!["symlink:/=/data/all".to_owned(), "cat:/data/all/proc/self/environ".to_owned()],
    ];
    for (attempt, steps) in escapes.iter().enumerate() {
        let steps: Vec<&str> = steps.iter().map(String::as_str).collect();
        let mut config = with_mount(container("cli", &steps), &data, "/data", false);
        config.metadata.as_mut().unwrap().attempt = u32::try_from(attempt).unwrap();
        let status = pod.complete(config).await;
        assert_eq!(status.exit_code, 1, "{steps:?}: {:?}", pod.log("cli"));
        assert!(!pod.log("cli").iter().any(|line| line.ends_with(" secret")), "{steps:?}");
    }
    assert_eq!(std::fs::read_to_string(&secret).unwrap(), "secret");
    // A guest has planted a symlink where another container mounts a directory.
    let id = pod.run(with_mount(idle_container("toolbox"), &data, "/data", false)).await;
    let mut config = with_mount(container("cli", &["ls:/x"]), &data.join("all"), "/x", false);
    config.metadata.as_mut().unwrap().attempt = 100;
    let refused = pod.create(config).await.unwrap_err();
    assert!(refused.message().contains("is a symbolic link"), "{refused}");
    // The same, but planted between that container's creation and its start.
    let place = data.join("place");
    std::fs::create_dir(&place).unwrap();
    let mut config = with_mount(container("cli", &["ls:/x"]), &place, "/x", false);
    config.metadata.as_mut().unwrap().attempt = 101;
    let late = pod.create(config).await.unwrap();
    std::fs::remove_dir(&place).unwrap();
    std::os::unix::fs::symlink("/", &place).unwrap();
    pod.start(&late).await.unwrap();
    assert_eq!(node.exited(&late).await.exit_code, 1);
    node.stop_container(&id, 0).await;
}

/// Opens `/data/db` with the flags `LOOKUP`, and exits with the result of creating `/data/db.lock`.
const LOCKER: &str = r#"(module
    (import "wasi_snapshot_preview1" "path_open" (func $open (param i32 i32 i32 i32 i32 i64 i64 i32 i32) (result i32)))
    (import "wasi_snapshot_preview1" "path_create_directory" (func $mkdir (param i32 i32 i32) (result i32)))
    (import "wasi_snapshot_preview1" "proc_exit" (func $exit (param i32)))
    (memory (export "memory") 1)
    (data (i32.const 0) "data/db.lock")
    (func (export "_start")
        (if (call $open (i32.const 3) (i32.const LOOKUP) (i32.const 0) (i32.const 7) (i32.const 0)
                (i64.const 66) (i64.const 0) (i32.const 0) (i32.const 16))
            (then unreachable))
        (call $exit (call $mkdir (i32.const 3) (i32.const 0) (i32.const 12)))))"#;

#[tokio::test(flavor = "multi_thread")]
async fn sqlite_locks_and_lock_directories_exclude_each_other() {
    const EXIST: i32 = 20;
    let node = Node::start().await;
    let pod = node.sandbox("p").await;
    let data = node.path("data");
    std::fs::create_dir(&data).unwrap();
    let file = Arc::new(std::fs::File::create(data.join("db")).unwrap());
    for (name, lookup, is_held, expected) in [
        ("lock-while-locked", "0", true, (EXIST, false)),
        ("directory-while-locked", "1", true, (EXIST, false)),
        ("lock", "0", false, (0, false)),
        ("directory", "1", false, (0, true)),
        ("lock-after-directory", "0", false, (EXIST, true)),
    ] {
        let other = DatabaseLock::new(Arc::clone(&file), true);
        assert!(!is_held || other.try_lock_data().unwrap());
        node.store.load(&wat::parse_str(LOCKER.replace("LOOKUP", lookup)).unwrap(), name).unwrap();
        let image = Some(ImageSpec { image: name.to_owned(), ..Default::default() });
        let config = with_mount(ContainerConfig { image, ..container(name, &[]) }, &data, "/data", false);
        assert_eq!((pod.complete(config).await.exit_code, data.join("db.lock").exists()), expected, "{name}");
    }
}
