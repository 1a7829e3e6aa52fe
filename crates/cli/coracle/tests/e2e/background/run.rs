//! `coracle cluster run`. Images, manifests and dumps are covered by `packaging/tests/test_ci.py`.

use coracle_test_support::tool;

use super::User;
use crate::harness::spawn_until_line;

#[test]
fn exits_with_the_status_of_the_command() {
    let user = User::new();
    for (command, code) in [("sh -c 'exit 7'", 7), ("sh -c 'kill -9 $$'", 137), ("no-such-command", 127)] {
        user.expect(code, &format!("coracle cluster run --agents 0 -- {command}"));
    }
    assert_eq!(user.run("echo input | coracle cluster run --agents 0 -- cat"), "input\n");
    assert!(user.path("coracle-dump/coracle.log").exists() && !user.path("kubeconfig").exists());
    assert!(user.temporary_files().is_empty());
}

#[test]
fn passes_signals_on_and_keeps_the_cluster_for_cleanup() {
    let user = User::new();
    user.write(
        "test.sh",
        r#"trap 'test -f "$KUBECONFIG" && exit 9' TERM; echo ready; while :; do sleep 1; done"#,
    );
    let (process, _) =
        spawn_until_line(user.shell("exec coracle cluster run --agents 0 -- sh test.sh"), "ready");
    assert_eq!(process.stop().code(), Some(9));
    assert!(user.temporary_files().is_empty());
}

#[test]
fn exports_the_proxy_and_lists_simulated_containers() {
    let Some(_) = tool("kubectl") else { return };
    let user = User::new();
    user.write("rules.yaml", "rules: [{images: [postgres], simulate: {}}]");
    user.write(
        "test.sh",
        "echo $HTTP_PROXY; kubectl run db --image postgres
        kubectl wait pod/db --for condition=Ready --timeout 120s; kubectl delete pod db",
    );
    let (stdout, stderr) =
        user.expect(0, "coracle cluster run --proxy --image-rules rules.yaml -- sh -e test.sh");
    assert!(
        stdout.starts_with("http://") && stderr.trim_end().ends_with("default/db/db"),
        "{stdout}{stderr}"
    );
}

/// `CORACLE_PARALLEL` sets the number of invocations. Running 50 requires several gigabytes of memory.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn parallel_runs_leave_nothing_behind_even_when_killed() {
    use std::net::TcpStream;
    use std::os::unix::process::CommandExt as _;

    use anyhow::ensure;
    use coracle_testkit::eventually;
    use rustix::process::{Pid, Signal, kill_process};

    let Some(_) = tool("kubectl") else { return };
    let count: usize = std::env::var("CORACLE_PARALLEL").map_or(4, |count| count.parse().unwrap());
    let user = User::new();
    let tmp = user.path("tmp").display().to_string();
    // Both the host command and the test command have a child that ignores SIGTERM.
    let linger = "(trap '' TERM; exec sleep 900) &";
    user.write("host.sh", &format!("{linger} echo started; exec sleep 900"));
    let action = format!("{{command: [/bin/sh, {}], env: {{OWNER: {tmp}}}}}", user.path("host.sh").display());
    user.write(
        "rules.yaml",
        &format!("rules: [{{images: [app], namespaces: [default], hostCommand: {action}}}]"),
    );
    let script = format!(
        "kubectl create service nodeport app --tcp 80 --node-port 30080; kubectl run app --image app
        until kubectl logs app 2>/dev/null | grep -q started; do sleep 1; done
        {linger} echo $CORACLE_NODE_IP:30080 >$1.new; mv $1.new $1
        read line || true"
    );
    user.write("test.sh", &script);
    let spawn = |index| {
        let mut run = user
            .shell(&format!("exec coracle cluster run --image-rules rules.yaml -- sh -e test.sh {index}"));
        run.process_group(0).stdin(std::process::Stdio::piped());
        crate::harness::Process::spawn(&mut run)
    };
    let mut runs: Vec<_> = (0..count).map(spawn).collect();
    let mut addresses = Vec::new();
    for index in 0..count {
        let report = || async { Ok(std::fs::read_to_string(user.path(&index.to_string()))?) };
        let address = eventually("a cluster", report).await.unwrap().trim().to_owned();
        eventually("its node port", || async { Ok(TcpStream::connect(&address)?) }).await.unwrap();
        addresses.push(address);
    }
    assert!(processes_with(&tmp).len() >= 6 * count);

    for (index, run) in runs.iter_mut().enumerate() {
        let pid = run.pid();
        match index % 4 {
            0 => drop(run.child.stdin.take()),
            1 => kill_process(pid, Signal::KILL).unwrap(),
            2 => rustix::process::kill_process_group(pid, Signal::KILL).unwrap(),
            // The cluster too, which is the first child.
            _ => {
                let children =
                    std::fs::read_to_string(format!("/proc/{0}/task/{0}/children", run.child.id())).unwrap();
                let cluster = children.split(' ').next().and_then(|pid| Pid::from_raw(pid.parse().ok()?));
                [cluster.unwrap(), pid].into_iter().for_each(|pid| kill_process(pid, Signal::KILL).unwrap());
            }
        }
    }
    let have_exited = || async {
        let remaining = processes_with(&tmp);
        ensure!(remaining.is_empty(), "{remaining:?}");
        Ok(())
    };
    eventually("all processes to exit", have_exited).await.unwrap();
    assert!(addresses.iter().all(|address| TcpStream::connect(address).is_err()));
    user.run("coracle cluster run --agents 0 -- true");
    assert_eq!(user.temporary_files(), [] as [std::path::PathBuf; 0]);
}

/// The command lines of the processes whose environment contains `text`.
#[cfg(target_os = "linux")]
fn processes_with(text: &str) -> Vec<String> {
    let read = |path| String::from_utf8_lossy(&std::fs::read(path).unwrap_or_default()).into_owned();
    let all = std::fs::read_dir("/proc").unwrap().flatten().map(|entry| entry.path());
    all.filter(|dir| read(dir.join("environ")).contains(text)).map(|dir| read(dir.join("cmdline"))).collect()
}
