//! Tests of the built binary's console: `coracle ui`, the embedded files, and the browser tests.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;

use coracle_test_support::{home_variables, isolated, skip, tool};

use crate::harness::{
    Cluster, assert_sheds_idle_connections, coracle, coracle_binary, failure, output, spawn_until_line,
};

/// Sends a plain HTTP request to the server in a URL printed by `coracle ui`. Returns the raw response.
fn send(url: &str, request_line: &str, body: &str) -> String {
    let address = url.strip_prefix("http://").unwrap().split('/').next().unwrap();
    send_with_host(address, address, request_line, body)
}

fn send_with_host(address: &str, host: &str, request_line: &str, body: &str) -> String {
    let mut stream = TcpStream::connect(address).unwrap();
    let head = format!("Host: {host}\r\nConnection: close\r\nContent-Length: {}", body.len());
    stream.write_all(format!("{request_line} HTTP/1.1\r\n{head}\r\n\r\n{body}").as_bytes()).unwrap();
    let mut response = Vec::new();
    // A rejection may reset the connection.
    let _ = stream.read_to_end(&mut response);
    String::from_utf8_lossy(&response).into_owned()
}

fn signs_in(url: &str) -> bool {
    let code = url.split_once("/ui/#code=").unwrap().1;
    send(url, "POST /ui/api/session", &format!(r#"{{"code": "{code}"}}"#)).contains("\"token\"")
}

#[test]
fn ui_login_url_is_single_use_and_port_requires_credentials() {
    let files = tempfile::tempdir().unwrap();
    let cluster = Cluster::start().agents(0).path_flag("--console-dir", files.path()).launch().unwrap();
    assert!(failure(cluster.data_dir(), &["ui", "--no-open"]).contains("the web console is unavailable"));
    std::fs::write(files.path().join("index.html"), "<!doctype html>").unwrap();

    let server = cluster.url();
    let local = output(cluster.data_dir(), &["ui", "--no-open"]);
    assert!(local.starts_with(&server.replace("https:", "http:")), "{local}");
    assert!(signs_in(&local) && !signs_in(&local));
    assert!(
        output(cluster.data_dir(), &["ui", "--no-open", "--direct"])
            .starts_with(&format!("{server}/ui/#code="))
    );

    let (_forwarder, forwarded) =
        spawn_until_line(coracle(cluster.data_dir(), &["ui", "--no-open", "--port", "0"]), "");
    assert_ne!(forwarded.split('#').next(), local.split('#').next());
    assert!(signs_in(&forwarded));
    let secrets = send(&forwarded, "GET /api/v1/secrets", "");
    assert!(secrets.contains("system:anonymous") && secrets.starts_with("HTTP/1.1 403"), "{secrets}");
    let port = forwarded.split('/').nth(2).unwrap();
    for (host, status) in [("localhost", 200), ("rebound.example", 421), ("localhost.example", 421)] {
        let response = send_with_host(port, host, "GET /ui/api/config", "");
        assert!(response.starts_with(&format!("HTTP/1.1 {status}")), "{host}: {response}");
    }
    assert_sheds_idle_connections(&forwarded);
}

#[test]
fn serves_embedded_console_or_build_instructions() {
    let cluster = Cluster::shared();
    let local = cluster.url().replace("https:", "http:");
    let page = send(&local, "GET /ui/", "");
    if !coracle_console::EMBEDDED.is_empty() {
        let script = page.split('"').find(|text| text.starts_with("/ui/assets/") && text.ends_with(".js"));
        assert!(send(&local, &format!("GET {}", script.unwrap()), "").starts_with("HTTP/1.1 200"));
    } else {
        assert!(page.contains("install Node.js"), "{page}");
    }
}

#[test]
fn disabling_console_disables_plain_http() {
    let cluster = Cluster::start().agents(0).flag("--no-console").launch().unwrap();
    assert!(
        failure(cluster.data_dir(), &["ui", "--no-open"]).contains("failed to sign in to the web console")
    );
    let url = cluster.url().replace("https:", "http:");
    assert!(!send(&url, "GET /ui/api/config", "").starts_with("HTTP"));
}

#[test]
fn browser_tests_1() {
    run_browser_tests("1/4");
}

#[test]
fn browser_tests_2() {
    run_browser_tests("2/4");
}

#[test]
fn browser_tests_3() {
    run_browser_tests("3/4");
}

#[test]
fn browser_tests_4() {
    run_browser_tests("4/4");
}

/// Runs one shard of the Playwright tests. On a slow machine, all of them together would exceed a test's time limit.
fn run_browser_tests(shard: &str) {
    let ui = Path::new(env!("CORACLE_ROOT")).join("ui");
    let playwright = ui.join("node_modules/@playwright/test/cli.js");
    let (Some(node), Some(_)) = (tool("node"), tool("chromium")) else { return };
    if !playwright.exists() || !ui.join("dist/index.html").exists() {
        return skip("console", "`npm ci && npm run build` has not been run in ui/");
    }
    let scratch = tempfile::tempdir().unwrap();
    let ran = isolated(node)
        .arg(playwright)
        .args(["test", "--shard", shard])
        .current_dir(ui)
        .env("CORACLE_BIN", coracle_binary())
        .envs(home_variables(scratch.path()))
        .env("TMPDIR", scratch.path())
        .output()
        .unwrap();
    let printed = String::from_utf8_lossy(&[ran.stdout, ran.stderr].concat()).into_owned();
    assert!(ran.status.success(), "{printed}");
    println!("{printed}");
}
