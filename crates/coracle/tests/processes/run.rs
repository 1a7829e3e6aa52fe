//! Tests of `coracle run` and of the equivalent curl commands in `docs/guides/applications/rest-api.md`.

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

use coracle_test_support::tool;

use crate::{Process, coracle, failure, output, spawn_until_line, url_of};

const HELLO: &[u8] = include_bytes!("../../../../wasm-samples/prebuilt/hello.wasm");
const CLI: &[u8] = include_bytes!("../../../../wasm-samples/prebuilt/cli.wasm");

fn up(data: &Path) -> Process {
    spawn_until_line(
        coracle(data, &["up", "--port", "0", "--gateway-http-port", "0", "--gateway-https-port", "0"]),
        "kubeconfig: ",
    )
    .0
}

fn curl(curl: &Path, url: &str) -> String {
    let output = Command::new(curl).args(["-ksS", "--noproxy", "*", url]).output().unwrap();
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

#[test]
fn serves_file_and_redeploys_on_change() {
    let Some(program) = tool("curl") else { return };
    let dir = tempfile::tempdir().unwrap();
    let (data, file) = (dir.path().join("data"), dir.path().join("My_App.wasm"));
    std::fs::write(&file, HELLO).unwrap();
    let path = file.to_str().unwrap();
    assert!(failure(&data, &["run", path]).contains("hint: start a cluster"));
    let printed = output(&data, &["run", path, "--dry-run=client", "-o", "yaml"]);
    assert!(
        printed.contains("host: my-app.localhost") && printed.matches("\n---\n").count() == 2,
        "{printed}"
    );

    let _cluster = up(&data);
    let mut watching = Process(
        coracle(&data, &["run", path, "--host", "hello.localhost", "--watch"])
            .stdout(Stdio::piped())
            .spawn()
            .unwrap(),
    );
    let mut lines = BufReader::new(watching.0.stdout.take().unwrap()).lines();
    let mut next_answer = || {
        let line = lines.next().unwrap().unwrap();
        let urls: Vec<&str> = line.strip_prefix("my-app is available at ").unwrap().split(' ').collect();
        assert!(
            urls[0].starts_with("https://hello.localhost:") && curl(&program, urls[1]).starts_with("Hello"),
            "{line}"
        );
        curl(&program, urls[0])
    };
    let before = next_answer();
    // Change the module by appending a custom section.
    std::fs::write(&file, [HELLO, b"\0\x02\x01x"].concat()).unwrap();
    let after = next_answer();
    assert!(after.starts_with("Hello from my-app-") && after != before, "{before} {after}");
}

#[test]
fn reports_module_that_cannot_serve() {
    let dir = tempfile::tempdir().unwrap();
    let (data, file) = (dir.path().join("data"), dir.path().join("app.wasm"));
    let (_cluster, path) = (up(&data), file.to_str().unwrap());
    for (content, flags, expected) in [
        (&b"text"[..], &[][..], "is not a WebAssembly module"),
        (HELLO, &["--host", "Not A Host"], "Ingress app:"),
        (HELLO, &["--kubeconfig", "/no/such"], "hint: start a cluster"),
        (HELLO, &["--name", "kubernetes"], "was not created by"),
        (CLI, &[], "the container exited with exit code"),
        (HELLO, &["--name", "other", "--host", "app.localhost"], "already used by Ingress default/app"),
        (HELLO, &["--issuer", "acme"], "gave up waiting for a certificate"),
    ] {
        std::fs::write(&file, content).unwrap();
        let messages = failure(&data, &[&["run", path], flags].concat());
        assert!(messages.contains(expected), "{messages}");
    }
}

#[test]
fn deploys_with_curl_and_token() {
    let (Some(_), Some(kubectl)) = (tool("curl"), tool("kubectl")) else { return };
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let _cluster = up(&data);
    std::fs::write(dir.path().join("app.wasm"), HELLO).unwrap();
    let blocks = include_str!("../../../../docs/guides/applications/rest-api.md").split("```sh\n").skip(1);
    let script: String = blocks.map(|block| block.split_once("```").unwrap().0).collect();
    let script = script
        .replace("https://127.0.0.1:6443", &url_of(&data))
        .replace("~/.local/share/coracle", data.to_str().unwrap());
    let mut shell = Command::new("sh");
    shell
        .args(["-ec", &script.replace("kubectl ", &format!("{} ", kubectl.display()))])
        .current_dir(dir.path());
    let ran = shell
        .env("KUBECONFIG", data.join("kubeconfig"))
        .env("HOME", dir.path())
        .env("no_proxy", "*")
        .output()
        .unwrap();
    assert!(
        ran.status.success() && String::from_utf8_lossy(&ran.stdout).contains("Hello from app-"),
        "{ran:?}"
    );
}
