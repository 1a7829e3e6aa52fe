//! Tests of `coracle deploy` and of the applications API with curl, as in `docs/guides/applications/rest-api.md`.

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::Command;

use coracle_test_support::tool;

use crate::harness::{Cluster, Process, coracle, coracle_binary, expect_exit, failure, guide, output, retry};

const HELLO: &[u8] = include_bytes!("../../../../../wasm-samples/prebuilt/hello.wasm");
const CLI: &[u8] = include_bytes!("../../../../../wasm-samples/prebuilt/cli.wasm");

fn curl(curl: &Path, url: &str) -> String {
    let output = Command::new(curl).args(["-ksS", "--noproxy", "*", url]).output().unwrap();
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

#[test]
fn serves_file_and_redeploys_on_change() {
    let Some(program) = tool("curl") else { return };
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let file = dir.path().join("My_App.wasm");
    std::fs::write(&file, HELLO).unwrap();
    let path = file.to_str().unwrap();
    assert!(failure(&data, &["deploy", path]).contains("hint: start a cluster"));
    let printed = output(&data, &["deploy", path, "--dry-run=client", "-o", "yaml"]);
    assert!(
        printed.contains("kind: App\n") && printed.contains(" coracle.local/default/my-app@sha256:"),
        "{printed}"
    );

    // As in a named cluster, the node is not at the address that `*.localhost` resolves to.
    let _cluster = Cluster::start().local().flag("--node-ip=auto").data_dir(&data).launch().unwrap();
    let write_settings = |host: &str| {
        std::fs::write(dir.path().join("coracle.toml"), format!("name = 'my-app'\nhosts = ['{host}']"))
            .unwrap();
    };
    write_settings("hello.localhost");
    let mut watching = Process::spawn_piped(&mut coracle(&data, &["deploy", path, "--watch"]));
    let mut lines = BufReader::new(watching.child.stdout.take().unwrap()).lines();
    let mut next_answer = |host: &str| {
        let line = lines.next().unwrap().unwrap();
        let urls: Vec<&str> = line.strip_prefix("my-app is available at ").unwrap().split(' ').collect();
        assert!(
            urls[0].starts_with(&format!("https://{host}:")) && curl(&program, urls[1]).starts_with("Hello"),
            "{line}"
        );
        curl(&program, urls[0])
    };
    let before = next_answer("hello.localhost");
    // Change the module by appending a custom section.
    std::fs::write(&file, [HELLO, b"\0\x02\x01x"].concat()).unwrap();
    let after = next_answer("hello.localhost");
    assert!(after.starts_with("Hello from my-app-") && after != before, "{before} {after}");
    write_settings("renamed.localhost");
    next_answer("renamed.localhost");

    for (namespace, host) in
        [("default", "//twin.localhost:"), ("kube-public", "//twin.kube-public.localhost:")]
    {
        let printed = output(&data, &["deploy", path, "--no-project", "--name=twin", "-n", namespace]);
        let url = printed.split_whitespace().find(|word| word.starts_with("http:")).unwrap();
        assert!(url.contains(host) && curl(&program, url).starts_with("Hello from twin-"), "{printed}");
    }
}

#[tokio::test]
async fn reports_module_that_cannot_serve() {
    let cluster = Cluster::shared();
    cluster
        .apply("{apiVersion: v1, kind: Service, metadata: {name: manual}, spec: {ports: [{port: 80}]}}")
        .await
        .unwrap();
    let file = cluster.path("unfit.wasm");
    let deploy =
        |flags: &[&str]| cluster.command(coracle_binary(), &[&["deploy", "unfit.wasm"], flags].concat());
    std::fs::write(&file, HELLO).unwrap();
    expect_exit(0, &mut deploy(&[]));
    for (content, flags, expected) in [
        (&b"text"[..], &[][..], "is not a WebAssembly module"),
        (HELLO, &["--host", "Not A Host"], "invalid --host"),
        (b"\0asm\x01\0\0\0", &[], "invalid module: no entry point"),
        (HELLO, &["--kubeconfig", "/no/such"], "hint: to use the cluster on this machine"),
        (HELLO, &["--name", "manual"], "is not part of an application"),
        (HELLO, &["--name", "large", "--cpu", "1000", "--timeout", "1500ms"], "timed out: waiting for"),
        (CLI, &["--name", "cli"], "the container exited with exit code"),
        (HELLO, &["--type", "job", "--port", "81"], r#"invalid --port "81": expected no value"#),
        (HELLO, &["--secret", "missing"], r#"invalid --secret "missing": expected a Secret"#),
        (HELLO, &["--unset", "hots"], r#"invalid --unset "hots""#),
    ] {
        std::fs::write(&file, content).unwrap();
        let messages = expect_exit(1, &mut deploy(flags)).1;
        assert!(messages.contains(expected) && !messages.contains("kube_client"), "{messages}");
    }
}

#[test]
fn changes_settings_that_kubectl_has_written() {
    let Some(cluster) = Cluster::shared_with_tools() else { return };
    let run =
        |rest: &str| cluster.sh(&format!("coracle deploy coracle.local/samples/hello --name edited {rest}"));
    run(
        "-e OLD=1 --memory 64Mi --issuer cluster --schedule '0 3 1 1 * /' --dry-run=client | kubectl apply -f -",
    );
    cluster.sh("kubectl wait app/edited --for condition=Ready --timeout 120s");
    run("--replace --port 81 --health-path / --requests-per-instance 5");
    let specs = cluster.sh("kubectl get deployment,ingress,cronjob -o 'jsonpath={.items[*].spec}'");
    for removed in ["OLD", "64Mi", "8080", "tcpSocket", "edited-tls", "jobTemplate"] {
        assert!(!specs.contains(removed), "{removed}: {specs}");
    }
    let annotations = || cluster.sh("kubectl get deployment edited -o 'jsonpath={.spec.template.metadata}'");
    assert!(annotations().contains(r#""http.coracle.dev/requests-per-instance":"5""#));
    cluster.sh("kubectl patch app edited --type merge -p 'spec: {env: {CUSTOM: kept}}'");
    run("--unset health-path --unset requests-per-instance");
    assert_eq!(cluster.sh("coracle app env list -a edited"), "CUSTOM=kept");
    assert!(!annotations().contains("requests-per-instance"));
}

#[test]
fn deploys_with_curl_and_token() {
    let Some(cluster) = Cluster::local(&[], &[]) else { return };
    std::fs::write(cluster.path("app.wasm"), HELLO).unwrap();
    std::fs::write(cluster.path("cli.wasm"), CLI).unwrap();
    let script = guide("guides/applications/rest-api.md")
        .join("\n")
        .replace("https://127.0.0.1:6443", &cluster.url())
        .replace("~/.local/share/coracle", cluster.data_dir().to_str().unwrap());
    let printed: String = cluster.sh(&script).split_whitespace().collect();
    for expected in [
        "Hellofromhello-",
        r#""readyReplicas":2"#,
        r#""env":{"MODE":"test"}"#,
        r#""secretNames":["API_KEY","SMTP_PASSWORD"]"#,
        r#""state":"Retired""#,
        r#""servingRelease":6"#,
        r#""state":"Stopped""#,
        r#""name":"hello--pr-7""#,
        r#""stdout":"someinput""#,
        r#""stdout":"moreinput\na,b\n""#,
        r#""files":[{"content":"3","path":"sum.txt","size":1}]"#,
        r#""status":"Success""#,
    ] {
        assert!(printed.contains(expected), "{expected}: {printed}");
    }
}

// Threat model: Hostile uploads
#[test]
fn hostile_uploads_are_rejected_by_a_limited_process() {
    let Some(curl) = tool("curl") else { return };
    let builder = Cluster::start().agents(0).file("tokens.csv", "secret,admin,1,system:masters\n");
    let cluster = builder.flags(&["--max-module-size=1Mi", "--token-auth-file=tokens.csv"]).launch().unwrap();
    let file = cluster.path("app.wasm");
    let url = format!("{}/coracle/v1/namespaces/default/apps/app", cluster.url());
    let upload = |content: &[u8], flags: &[&str]| {
        std::fs::write(&file, content).unwrap();
        let mut command = Command::new(&curl);
        command.args(["-ksS", "--noproxy", "*", "-H", "Authorization: Bearer secret", &url]).args(flags);
        let output = command.stdin(std::fs::File::open(&file).unwrap()).output().unwrap();
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };
    let sized = ["-T", file.to_str().unwrap()];
    let chunked = ["--http1.1", "-T", "-", "-H", "Expect:"];
    for (bytes, flags) in [((1 << 20) + 1, &sized[..]), ((1 << 20) + 1, &chunked), (48 << 20, &sized)] {
        let response = upload(&vec![0; bytes], flags);
        assert!(response.contains("\"code\": 413"), "{response}");
    }
    // Each type has twice the size of the previous one.
    let doubling: String = (0..60).map(|at| format!("(type (tuple {at} {at}))")).collect();
    let nested = format!("{}{}", "(component ".repeat(99), ")".repeat(99));
    for (text, expected) in [
        (format!("(component (type u8) {doubling})"), "not valid WebAssembly"),
        (nested, "no entry point"),
        ("(module (func (export \"_start\") i32.add))".to_owned(), "type mismatch"),
        ("(component (import \"acme:db/rows\" (func)))".to_owned(), "unsupported import acme:db/rows"),
    ] {
        let response = upload(&wat::parse_str(text).unwrap(), &chunked);
        assert!(response.contains("InvalidModule") && response.contains(expected), "{response}");
    }
    assert!(upload(b"", &[]).contains("\"code\": 404"));
}

#[test]
fn serves_static_site() {
    let Some(cluster) = Cluster::shared_with_tools() else { return };
    let blocks = include_str!("../../../../../docs/guides/applications/files.md").split("```sh\n").skip(1);
    let guide: String = blocks.map(|block| block.split_once("```").unwrap().0).collect();
    let files = "mkdir -p dist/docs; touch dist/.env dist/docs/index.html; seq 1000 > dist/a.css";
    let printed = cluster.sh(&guide.replace("mkdir dist", files));
    let line = printed.lines().find(|line| line.starts_with("site is available at ")).unwrap();
    let url = line.rsplit(' ').next().unwrap().trim_end_matches('/');
    let get = |path: &str, header: &str| {
        let output = Command::new("curl")
            .args(["-iks", "--noproxy", "*", "-H", header, &format!("{url}{path}")])
            .output();
        String::from_utf8_lossy(&output.unwrap().stdout).to_lowercase()
    };
    // No connection reaches this pod, but it must still get past `listen`.
    cluster.try_sh("coracle app env set -a site PORT=9001").unwrap_err();
    assert!(cluster.sh("coracle app logs site").contains("listening on port 9001"));
    let first = get("/a.css", "Accept:");
    let etag = first.lines().find_map(|line| line.strip_prefix("etag: ")).unwrap();
    let cached = format!("If-None-Match: {etag}");
    for (path, header, expected) in [
        ("/a.css", "Accept:", "content-type: text/css"),
        ("/a.css", cached.as_str(), " 304 "),
        ("/a.css", "Accept-Encoding: gzip", "content-encoding: gzip"),
        ("/a.css", "Range: bytes=-5", "\r\n\r\n1000\n"),
        ("/a.css", "Range: bytes=9999-", " 416 "),
        ("/docs", "Accept:", "location: /docs/"),
        ("/users/1", cached.as_str(), "<h1>hello</h1>"),
        ("/.env", "Accept:", " 404 "),
    ] {
        let response = get(path, header);
        assert!(response.contains(expected), "{path} {header}: {response}");
    }

    // The gateway must not give the page for a browser's route to a request for a missing script.
    assert!(get("/a.js", "Accept: text/html").contains("<h1>hello</h1>"));
    assert!(get("/a.js", "Accept: */*").contains(" 404 "));

    let wait_for = |expected: &str| {
        retry(expected, || {
            let response = get("/a.css", "Accept:");
            anyhow::ensure!(response.contains(expected), "{response}");
            Ok(())
        })
    };
    wait_for("\r\nage: ");
    cluster.sh("echo second > dist/a.css; coracle deploy ./dist --name site");
    assert!(get("/a.css", "Accept:").ends_with("second\n"));

    for (range, expected) in [("192.0.2.0/24", " 502 "), ("127.0.0.0/8", "\r\nage: ")] {
        let policy = serde_json::json!({
            "apiVersion": "networking.k8s.io/v1",
            "kind": "NetworkPolicy",
            "metadata": {"name": "p"},
            "spec": {"podSelector": {}, "ingress": [{"from": [{"ipBlock": {"cidr": range}}]}]},
        });
        cluster.sh(&format!("echo '{policy}' | kubectl apply -f -"));
        wait_for(expected);
    }
}
