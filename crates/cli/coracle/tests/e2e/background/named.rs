//! `coracle cluster create`, `list` and `delete`.

use k8s_openapi::api::core::v1::ConfigMap;
use kube::Api;
use kube::config::Kubeconfig;

use super::{HELLO, User};

const OTHER: &str = "{apiVersion: v1, kind: Config, current-context: work, unknown: kept,
    contexts: [{name: work, context: {cluster: work, user: work}}]}";

fn contexts(user: &User) -> Vec<String> {
    let config = Kubeconfig::from_yaml(&user.read("kubeconfig")).unwrap();
    let mut names: Vec<_> = config.contexts.into_iter().map(|context| context.name).collect();
    names.sort();
    names
}

#[test]
fn concurrent_commands_share_names_and_the_kubeconfig() {
    let user = User::new();
    user.write("kubeconfig", OTHER);
    // Descriptor 3 is the pipe whose end this test waits for.
    let script = "export KUBECONFIG=missing:$KUBECONFIG
        for name in a a b; do (coracle cluster create $name --agents 0 3>&1 >/dev/null && echo $name) & done; wait";
    let (created, errors) = user.expect(0, script);
    assert!(
        created.lines().count() == 2 && errors.contains(r#"cluster "a" already exists"#),
        "{created}{errors}"
    );
    assert_eq!(contexts(&user), ["coracle-a", "coracle-b", "work"]);
    assert_eq!(user.run("coracle cluster list").matches("Running").count(), 2);
    assert!(user.run("coracle cluster env b").contains("CORACLE_CLUSTER=b\n"));
    check_commands_follow_the_context(&user);

    user.run("export KUBECONFIG=missing; coracle cluster delete a & coracle cluster delete b; wait $!");
    assert_eq!(contexts(&user), ["work"]);
    assert!(user.read("kubeconfig").contains("unknown: kept") && !user.path("missing").exists());
    assert_eq!(user.run("coracle cluster list").lines().count(), 1);
    assert!(user.temporary_files().is_empty());
}

/// Requires the running clusters `a` and `b`.
fn check_commands_follow_the_context(user: &User) {
    let run = |command: &str, code: i32| {
        let setup = "unset KUBECONFIG CORACLE_DATA_DIR XDG_DATA_HOME; export HOME=$PWD";
        user.expect(code, &format!("{setup}; mkdir -p .kube; cp kubeconfig .kube/config; coracle {command}"))
            .1
    };
    let current = Kubeconfig::from_yaml(&user.read("kubeconfig")).unwrap().current_context.unwrap();
    let (name, other) = if current == "coracle-a" { ("a", "b") } else { ("b", "a") };
    for (flags, selected) in [(String::new(), name), (format!("--context coracle-{other}"), other)] {
        let printed = run(&format!("image push {HELLO} app:v1 {flags}"), 0);
        assert!(printed.starts_with(&format!("using context \"coracle-{selected}\" at ")), "{printed}");
        run(&format!("image load {HELLO} only-{selected}:v1 {flags}"), 0);
        let list = format!("export $(coracle cluster env {selected}); coracle image ls");
        assert!(user.run(&list).contains(&format!("only-{selected}:v1")));
    }
    assert!(run("image ls --context missing", 1).contains(r#"context "missing" does not exist"#));
    assert!(run("join-token create --data-dir missing", 1).contains("missing/kubeconfig"));
}

#[test]
fn failed_creation_leaves_nothing_behind() {
    let user = User::new();
    user.write("kubeconfig", "users: [");
    for (arguments, message) in [
        ("../a", "invalid cluster name"),
        ("--up-flag --bad", "--bad"),
        ("--agents 0", "failed to update kubeconfig"),
    ] {
        let (_, errors) = user.expect(1, &format!("coracle cluster create {arguments}"));
        assert!(errors.contains(message), "{errors}");
        assert_eq!(errors.lines().filter(|line| line.starts_with("error: ")).count(), 1, "{errors}");
    }
    assert_eq!(user.read("kubeconfig"), "users: [");
    assert_eq!(user.run("coracle cluster list").lines().count(), 1);
    assert!(user.temporary_files().is_empty());
}

#[tokio::test]
async fn a_later_start_removes_only_directories_of_killed_clusters() {
    let user = User::new();
    user.run("for name in killed live; do coracle cluster create $name --agents 0; done");
    let dir_of = |name: &str| {
        let dir = user.run(&format!("coracle cluster env {name} | sed -n s/^CORACLE_DATA_DIR=//p"));
        std::path::PathBuf::from(dir.trim())
    };
    let killed = dir_of("killed");
    let live = dir_of("live");
    user.kill("killed").await;
    assert!(killed.exists() && user.run("coracle cluster list").contains("Stopped"));
    user.run("coracle cluster create killed --agents 0");
    assert!(!killed.exists() && live.join("kubeconfig").exists());
}

#[tokio::test]
async fn persistent_cluster_restarts_with_its_state() {
    let user = User::new();
    user.run("coracle cluster create --persistent --agents 0");
    let map = serde_json::from_value(serde_json::json!({"metadata": {"name": "kept"}})).unwrap();
    Api::<ConfigMap>::default_namespaced(user.client().await)
        .create(&Default::default(), &map)
        .await
        .unwrap();
    assert_eq!(user.run("kind get clusters"), "");
    assert!(user.expect(1, "kind delete cluster --name default").1.contains("persistent"));
    user.kill("default").await;
    assert!(user.expect(1, "coracle cluster create").1.contains("--persistent"));
    user.run("kind delete clusters --all; coracle cluster create --persistent --agents 0");
    assert!(user.run("coracle cluster stop; coracle cluster list").contains("Stopped"));
    user.run("coracle cluster create --persistent --agents 0");
    Api::<ConfigMap>::default_namespaced(user.client().await).get("kept").await.unwrap();
    user.run("coracle cluster delete");
    assert!(!user.path("state/coracle/clusters/default").exists());

    user.run("coracle cluster create --agents 0");
    assert!(user.expect(1, "coracle cluster stop").1.contains("is ephemeral"));
    user.run("coracle cluster delete");
}
