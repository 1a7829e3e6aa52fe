//! Commands: arguments, environment, files, exit codes, logs.

use coracle_cri::runtime::v1::*;

use crate::support::{Node, container, with_mount};

#[tokio::test(flavor = "multi_thread")]
async fn arguments_environment_and_exit_code() {
    let node = Node::start().await;
    let pod = node.sandbox("pod-1").await;
    let mut config = container("cli", &["args", "env", "err:oops", "exit:42", "echo:never"]);
    config.command = vec!["/bin/cli".to_owned()];
    config.working_dir = "/work".to_owned();
    config.envs.push(KeyValue { key: "COLOUR".to_owned(), value: "blue=green".to_owned() });
    let status = pod.complete(config).await;
    assert_eq!((status.exit_code, status.reason.as_str()), (42, "Error"));
    assert!(status.started_at >= status.created_at && status.finished_at >= status.started_at);
    let mut log = pod.log("cli");
    // Order is only guaranteed within each stream.
    let error = log.iter().position(|line| line == "stderr F oops").unwrap();
    log.remove(error);
    let expected = [
        "/bin/cli",
        "args",
        "env",
        "err:oops",
        "exit:42",
        "echo:never",
        "COLOUR=blue=green",
        "HOSTNAME=pod-1",
        "PWD=/work",
    ];
    assert_eq!(log, expected.map(|line| format!("stdout F {line}")));
}

#[tokio::test(flavor = "multi_thread")]
async fn logs_to_the_directory_that_the_request_names() {
    let node = Node::start().await;
    let mut pod = node.sandbox("p").await;
    pod.config.log_directory = node.path("moved").display().to_string();
    pod.complete(container("cli", &["echo:here"])).await;
    assert_eq!(pod.log("cli"), ["stdout F here"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn successful_exit_has_reason_completed() {
    let node = Node::start().await;
    let pod = node.sandbox("p").await;
    let status = pod.complete(container("cli", &["lines:1000"])).await;
    assert_eq!((status.exit_code, status.reason.as_str(), status.message.as_str()), (0, "Completed", ""));
    let log = pod.log("cli");
    assert_eq!(log.len(), 1000);
    assert_eq!(log[999], "stdout F line 999");
    let stdin = pod.complete(ContainerConfig {
        metadata: Some(ContainerMetadata { name: "cli".to_owned(), attempt: 1 }),
        ..container("cli", &["stdin", "exit:3"])
    });
    assert_eq!(stdin.await.exit_code, 3, "stdin should be at EOF");
}

#[tokio::test(flavor = "multi_thread")]
async fn files_of_mounted_directories() {
    let node = Node::start().await;
    let pod = node.sandbox("p").await;
    let data = node.path("data");
    let config_map = node.path("config");
    std::fs::create_dir_all(&data).unwrap();
    std::fs::create_dir_all(config_map.join("..v1")).unwrap();
    std::fs::write(config_map.join("..v1/key"), "value\n").unwrap();
    std::os::unix::fs::symlink("..v1", config_map.join("..data")).unwrap();
    std::os::unix::fs::symlink("..data/key", config_map.join("key")).unwrap();
    let steps =
        ["cat:/etc/config/key", "write:/data/out=hello", "append:/data/out=!", "cat:/data/out", "ls:/data"];
    let config = with_mount(container("cli", &steps), &data, "/data", false);
    let config = with_mount(config, &config_map, "/etc/config", true);
    let status = pod.complete(config).await;
    assert_eq!(status.exit_code, 0, "{:?}", pod.log("cli"));
    assert_eq!(pod.log("cli"), ["stdout F value", "stdout F hello!out"]);
    assert_eq!(std::fs::read_to_string(data.join("out")).unwrap(), "hello!");
}

#[tokio::test(flavor = "multi_thread")]
async fn unmounted_host_paths_are_hidden() {
    let node = Node::start().await;
    let pod = node.sandbox("p").await;
    let data = node.path("data");
    std::fs::create_dir_all(&data).unwrap();
    std::fs::write(node.path("secret"), "s").unwrap();
    std::os::unix::fs::symlink(node.path("secret"), data.join("absolute")).unwrap();
    std::os::unix::fs::symlink("../secret", data.join("relative")).unwrap();
    let steps = [
        "cat:/data/absolute",
        "cat:/data/relative",
        "cat:/data/../secret",
        "cat:/etc/passwd",
        "cat:/proc/self/environ",
        "write:/data/new=x",
        "rm:/data/absolute",
        "ls:/usr",
    ];
    for (attempt, step) in steps.iter().enumerate() {
        let mut config = with_mount(container("cli", &[step]), &data, "/data", true);
        config.metadata.as_mut().unwrap().attempt = u32::try_from(attempt).unwrap();
        let status = pod.complete(config).await;
        assert_eq!(status.exit_code, 1, "{step}: {:?}", pod.log("cli"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn single_files() {
    let node = Node::start().await;
    let pod = node.sandbox("p").await;
    std::fs::write(node.path("hosts"), "127.0.0.1 localhost\n").unwrap();
    std::fs::write(node.path("message"), "").unwrap();
    let steps = ["cat:/etc/hosts", "write:/dev/termination-log=all well", "write:/etc/hosts=x"];
    let config = with_mount(container("cli", &steps), &node.path("hosts"), "/etc/hosts", true);
    let config = with_mount(config, &node.path("message"), "/dev/termination-log", false);
    let status = pod.complete(config).await;
    assert_eq!(status.exit_code, 1, "the last step should fail");
    assert_eq!(pod.log("cli")[0], "stdout F 127.0.0.1 localhost");
    assert_eq!(std::fs::read_to_string(node.path("message")).unwrap(), "all well");
    assert_eq!(std::fs::read_to_string(node.path("hosts")).unwrap(), "127.0.0.1 localhost\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn traps_report_kind_and_location() {
    let node = Node::start().await;
    let pod = node.sandbox("p").await;
    let cases = [
        ("unreachable", "wasm trap: wasm `unreachable` instruction executed"),
        ("stack", "wasm trap: call stack exhausted"),
        ("memory", "wasm trap: out of bounds memory access"),
        ("panic", "wasm trap: wasm `unreachable` instruction executed"),
    ];
    for (attempt, (kind, trap)) in cases.into_iter().enumerate() {
        let mut config = container("crash", &[kind]);
        config.metadata.as_mut().unwrap().attempt = u32::try_from(attempt).unwrap();
        let status = pod.complete(config).await;
        assert_eq!((status.exit_code, status.reason.as_str()), (139, "Error"), "{kind}");
        assert!(status.message.starts_with(trap), "{kind}: {}", status.message);
        assert!(status.message.contains("!crash::"), "{kind}: {}", status.message);
    }
    assert!(pod.log("crash").contains(&"stderr F about to crash: stack".to_owned()));
}

#[tokio::test(flavor = "multi_thread")]
async fn logging_continues_after_rotation() {
    let node = Node::start().await;
    let pod = node.sandbox("p").await;
    let data = node.path("data");
    std::fs::create_dir_all(&data).unwrap();
    let script = "echo before; until [ -e /data/rotated ]; do sleep 0.01; done; echo after";
    let id = pod.run(with_mount(container("toolbox", &["sh", "-c", script]), &data, "/data", true)).await;
    pod.wait_for_log("toolbox", |lines| !lines.is_empty()).await;

    let log = std::path::PathBuf::from(node.status(&id).await.log_path);
    std::fs::rename(&log, log.with_extension("old")).unwrap();
    let request = ReopenContainerLogRequest { container_id: id.clone() };
    node.runtime.clone().reopen_container_log(request.clone()).await.unwrap();
    std::fs::write(data.join("rotated"), "").unwrap();

    node.exited(&id).await;
    assert_eq!(pod.log("toolbox"), ["stdout F after"]);
    assert!(node.runtime.clone().reopen_container_log(request).await.is_err());
}

/// A WASI 0.2 command that succeeds if started in `/work`.
const STARTED_IN_WORK: &str = include_str!("started-in-work.wat");

#[tokio::test(flavor = "multi_thread")]
async fn the_working_directory_of_wasi_0_2() {
    let node = Node::start().await;
    node.store.load(&wat::parse_str(STARTED_IN_WORK).unwrap(), "cwd:v1").unwrap();
    let pod = node.sandbox("p").await;
    for (attempt, (dir, code)) in [("/work", 0), ("/other", 1), ("", 1)].into_iter().enumerate() {
        let mut config = container("cwd", &[]);
        config.metadata = Some(ContainerMetadata { name: "cwd".to_owned(), attempt: attempt as u32 });
        config.image = Some(ImageSpec { image: "cwd:v1".to_owned(), ..Default::default() });
        config.working_dir = dir.to_owned();
        assert_eq!(pod.complete(config).await.exit_code, code, "{dir:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn key_value_store_persists_in_pod_or_volume() {
    let node = Node::start().await;
    let data = node.path("data");
    std::fs::create_dir(&data).unwrap();
    let here = node.sandbox("here").await;
    let there = node.sandbox("there").await;
    let rest = r#"[Some(("é", [118, 97, 108, 117, 101])), None] ["runs/so far", "é"] false"#;
    for (attempt, (pod, args, count)) in
        [(&here, &["/tmp/bucket"], 1), (&here, &["/data/bucket"], 1), (&there, &["/data/bucket"], 2)]
            .into_iter()
            .enumerate()
    {
        let mut config = with_mount(container("counter", args), &data, "/data", false);
        config.metadata.as_mut().unwrap().attempt = u32::try_from(attempt).unwrap();
        config.envs.push(KeyValue { key: "GREETING".to_owned(), value: "run".to_owned() });
        assert_eq!(pod.complete(config).await.exit_code, 0, "{:?}", pod.log("counter"));
        let log = pod.log("counter");
        assert_eq!(log[log.len() - 2..], [format!("stdout F run {count}"), format!("stdout F {rest}")]);
    }
    let mut config = container("counter", &["redis://elsewhere"]);
    config.metadata.as_mut().unwrap().attempt = 9;
    assert_eq!(here.complete(config).await.exit_code, 1);
    assert!(here.log("counter").last().unwrap().contains("NoSuchStore"));
}

/// Prints a different line depending on whether `_start` or `greet` is the entry point.
const TWO_FUNCTIONS: &[u8] = br#"(module
    (import "wasi_snapshot_preview1" "fd_write" (func $write (param i32 i32 i32 i32) (result i32)))
    (memory (export "memory") 1)
    (data (i32.const 16) "as usual\ngreetings\n")
    (func $say (param $text i32) (param $length i32)
        (i32.store (i32.const 0) (local.get $text))
        (i32.store (i32.const 4) (local.get $length))
        (drop (call $write (i32.const 1) (i32.const 0) (i32.const 1) (i32.const 8))))
    (func (export "_start") (call $say (i32.const 16) (i32.const 9)))
    (func (export "greet") (call $say (i32.const 25) (i32.const 10))))"#;

#[tokio::test(flavor = "multi_thread")]
async fn invokes_named_export() {
    let node = Node::start().await;
    let module = wat::parse_bytes(TWO_FUNCTIONS).unwrap();
    node.store.load(&module, "two:v1").unwrap();
    let pod = node.sandbox("p").await;
    let line = |name: &str, command: &str| {
        let mut config = container(name, &[]);
        config.image = Some(ImageSpec { image: "two:v1".to_owned(), ..Default::default() });
        config.command = vec![command.to_owned()];
        config
    };
    for (name, command, said) in [("a", "two.wasm", "as usual"), ("b", "two.wasm#greet", "greetings")] {
        assert_eq!(pod.complete(line(name, command)).await.exit_code, 0);
        assert_eq!(pod.log(name), [format!("stdout F {said}")]);
    }
    let refused = pod.create(line("c", "two.wasm#sing")).await.unwrap_err();
    assert!(refused.message().contains("sing"), "{refused}");
}

/// The same program for WASI 0.1 and 0.2; its source is `within.rs`.
const WITHIN: [(&str, &[u8]); 2] =
    [("p1", include_bytes!("within-p1.wasm")), ("p2", include_bytes!("within-p2.wasm"))];

#[tokio::test(flavor = "multi_thread")]
async fn guest_self_checks_pass() {
    let node = Node::start().await;
    let pod = node.sandbox("p").await;
    for (name, module) in WITHIN {
        let image = format!("within:{name}");
        node.store.load(module, &image).unwrap();
        let mut config = container(name, &["one", "two words", "drei ü"]);
        config.image = Some(ImageSpec { image, ..Default::default() });
        config.envs.push(KeyValue { key: "GREETING".to_owned(), value: "a=b".to_owned() });
        let code = pod.complete(config).await.exit_code;
        assert_eq!(code, 0, "{name}: {:?}", pod.log(name).last());
    }
}

/// Proposals that the wasmtime CLI enables by default: `gc`, `memory64`, `tail-call`, `multi-memory`.
#[tokio::test(flavor = "multi_thread")]
async fn supports_default_wasmtime_proposals() {
    let node = Node::start().await;
    let pod = node.sandbox("p").await;
    let exit = r#"(import "wasi_snapshot_preview1" "proc_exit" (func $exit (param i32)))"#;
    for (code, parts) in [
        (
            12,
            r#"(type $box (struct (field i32))) (memory (export "memory") 1)
            (func (export "_start") (call $exit (struct.get $box 0 (struct.new $box (i32.const 12)))))"#,
        ),
        (
            14,
            r#"(memory (export "memory") i64 1)
            (func (export "_start") (i32.store (i64.const 8) (i32.const 14)) (call $exit (i32.load (i64.const 8))))"#,
        ),
        (
            16,
            r#"(memory (export "memory") 1) (memory $other 1)
            (func $end (param i32) (i32.store $other (i32.const 0) (local.get 0)) (call $exit (i32.load $other (i32.const 0))))
            (func (export "_start") (return_call $end (i32.const 16)))"#,
        ),
    ] {
        let module = wat::parse_str(format!("(module {exit} {parts})")).unwrap();
        let name = format!("proposal-{code}");
        node.store.load(&module, &name).unwrap();
        let image = Some(ImageSpec { image: name.clone(), ..Default::default() });
        let status = pod.complete(ContainerConfig { image, ..container(&name, &[]) }).await;
        assert_eq!(status.exit_code, code, "{status:?}");
    }
}
