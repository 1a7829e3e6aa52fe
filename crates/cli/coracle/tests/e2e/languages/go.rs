//! Runs the Go template, `checks.go` and `controller.go`, which exercise the overlay and the host functions behind it.

use anyhow::{Context as _, Result, ensure};
use coracle_test_support::tool;
use coracle_testkit::eventually;
use k8s_openapi::api::core::v1::Pod;
use kube::Api;
use kube::api::{ListParams, LogParams, Patch, PatchParams, PostParams};
use serde_json::json;

use super::{Project, check_template};
use crate::harness::stdout;

const FSNOTIFY: &str = "github.com/fsnotify/fsnotify";

#[tokio::test]
async fn standard_library_has_sockets_and_sigterm() -> Result<()> {
    let (Some(mut project), Some(_)) = (Project::go(), tool("curl")) else { return Ok(()) };
    std::fs::write(project.file("checks.go"), include_str!("checks.go"))?;
    std::fs::write(project.file("controller.go"), include_str!("controller.go"))?;
    // Go rejects an overlay for any directory in its module cache, so this stands in for a downloaded module.
    let modules = project.root.path().join("modules").display().to_string();
    let dependency = format!("{modules}/fsnotify@v1.9.0");
    std::fs::create_dir_all(&dependency)?;
    std::fs::write(format!("{dependency}/go.mod"), format!("module {FSNOTIFY}\n"))?;
    std::fs::write(format!("{dependency}/other.go"), "package fsnotify\nvar _ = unsupported\n")?;
    project.append("go.mod", &format!("require {FSNOTIFY} v1.9.0\nreplace {FSNOTIFY} => {dependency}\n"));
    let manifest = std::fs::read(project.file("go.mod"))?;
    let cache = project.root.path().join("cache");
    project.export("GOMODCACHE", modules);
    project.export("XDG_CACHE_HOME", cache);
    project.up(&[]);
    let url = project.run();
    assert_eq!(std::fs::read(project.file("go.mod"))?, manifest);
    let mut build = project.coracle(&["build", "-o", "app.wasm"]);
    stdout(build.current_dir(project.file(".")));
    assert!(String::from_utf8_lossy(&std::fs::read(project.file("app.wasm"))?).contains("coracle_math"));
    check_template(&url, "Go");
    super::load::check(&project, &url);

    let client = project.cluster().client();
    let pods: Api<Pod> = Api::default_namespaced(client.clone());
    let template = pods.list(&ListParams::default()).await?.items.remove(0);
    let image = template.spec.unwrap().containers.remove(0).image;
    for check in ["network", "handled", "unhandled"] {
        let env = json!([{"name": "GOMAXPROCS", "value": "4"}]);
        let container = json!({"name": "c", "image": image, "args": [check], "env": env, "ports": [{"containerPort": 80}]});
        let pod = json!({"metadata": {"name": check}, "spec": {"restartPolicy": "Never", "containers": [container]}});
        pods.create(&PostParams::default(), &serde_json::from_value(pod)?).await?;
    }
    assert_eq!((exit_code(&pods, "network").await?, log(&pods, "network").await?.as_str()), (0, "passed\n"));

    await_line(&pods, "unhandled", "started").await?;
    stop(&pods, "unhandled").await?;
    assert_eq!(exit_code(&pods, "unhandled").await?, 143);

    await_line(&pods, "handled", "started").await?;
    let request = eventually("a response", || async {
        let request = http::Request::post("/api/v1/namespaces/default/pods/handled:80/proxy/");
        Ok(client.request_text(request.body(Vec::new())?).await?)
    });
    let stop_in_flight = async {
        await_line(&pods, "handled", "waiting").await?;
        stop(&pods, "handled").await
    };
    assert_eq!(tokio::try_join!(request, stop_in_flight)?.0, "terminated signal received");
    assert_eq!(exit_code(&pods, "handled").await?, 0);
    Ok(())
}

#[test]
fn builds_an_image_from_vendored_modules_without_a_cluster() -> Result<()> {
    let Some(project) = Project::go() else { return Ok(()) };
    let root = project.root.path();
    let dependency = format!("vendor/{FSNOTIFY}/other.go");
    // The program compiles only with the build tag and the replacement for fsnotify.
    let main = format!(
        "//go:build e2e\npackage main\nimport {FSNOTIFY:?}\nvar v string\nfunc main() {{ println(v, fsnotify.Create) }}\n"
    );
    let files = [
        ("go.mod", format!("module app\ngo 1.27\nrequire {FSNOTIFY} v1.9.0\n")),
        ("cmd/manager.go", main),
        ("vendor/modules.txt", format!("# {FSNOTIFY} v1.9.0\n## explicit; go 1.17\n{FSNOTIFY}\n")),
        (dependency.as_str(), "package fsnotify\nvar _ = unsupported\n".to_owned()),
    ];
    let app = root.join("app");
    for (name, content) in &files {
        std::fs::create_dir_all(app.join(name).parent().unwrap())?;
        std::fs::write(app.join(name), content)?;
    }
    let run = |line: &str| {
        let mut command = project.coracle(&line.split(' ').collect::<Vec<_>>());
        command.env("XDG_CACHE_HOME", root.join("cache")).env_remove("GOWORK");
        stdout(command.env("CORACLE_BUILD_TAGS", "e2e").current_dir(root))
    };
    let id = run("build -t app:v1 --build-arg A=b app");
    assert_eq!(run("build -t app:v2 --package app/cmd ."), id);
    assert_ne!(run("build -t app:v3 --ldflags=-X=main.v=3 app"), id);
    assert_eq!(run("image built ls").matches("/app:v").count(), 3);

    assert_eq!(app.read_dir()?.count(), 3);
    for (name, content) in files {
        assert_eq!(std::fs::read_to_string(app.join(name))?, content);
    }

    std::fs::write(root.join("go.work"), "go 1.27\nuse ./app\n")?;
    std::fs::rename(app.join("vendor"), root.join("vendor"))?;
    let modules = root.join("vendor/modules.txt");
    std::fs::write(&modules, format!("## workspace\n{}", std::fs::read_to_string(&modules)?))?;
    assert_eq!(run("build -t app:v4 ."), id);
    Ok(())
}

/// Stops a pod without deleting it, so that its status remains.
async fn stop(pods: &Api<Pod>, name: &str) -> Result<()> {
    let patch = Patch::Merge(json!({"spec": {"activeDeadlineSeconds": 1}}));
    Ok(pods.patch(name, &PatchParams::default(), &patch).await.map(drop)?)
}

async fn log(pods: &Api<Pod>, name: &str) -> Result<String> {
    Ok(pods.logs(name, &LogParams::default()).await?)
}

async fn await_line(pods: &Api<Pod>, name: &str, line: &str) -> Result<()> {
    eventually(line, || async {
        let log = log(pods, name).await?;
        ensure!(log.contains(line), "{log}");
        Ok(())
    })
    .await
}

async fn exit_code(pods: &Api<Pod>, name: &str) -> Result<i32> {
    eventually(name, || async {
        let statuses = pods.get(name).await?.status.and_then(|status| status.container_statuses);
        let state = statuses.and_then(|mut statuses| statuses.pop()?.state);
        Ok(state.and_then(|state| state.terminated).context("not terminated")?.exit_code)
    })
    .await
}
