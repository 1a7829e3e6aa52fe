//! Tests the binary as `etcd` and `kube-apiserver`, with the files and arguments of controller-runtime's envtest
//! (v0.24). Only the ports differ: envtest picks free ones, while these tests let the OS assign them.

use std::fs;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::ensure;
use coracle_pki::{CertRequest, Pki, Usage};
use coracle_test_support::{isolated, tool};
use coracle_testkit::{eventually, pod_is_ready};
use http::Method;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::Pod;
use kube::api::{Patch, PatchParams};
use rustix::process::Signal;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha512};

mod emulated_version;
mod flags;

use crate::harness::{
    Process, TIMEOUT, assert_sheds_idle_connections, client_of, coracle, coracle_binary, expect_exit,
    failure, output, spawn_until_line,
};

const ETCD: &str = "--advertise-client-urls=http://127.0.0.1:0 --data-dir=DIR/etcd \
    --listen-client-urls=http://127.0.0.1:0 --listen-peer-urls=http://127.0.0.1:0 --unsafe-no-fsync=true";
const API_SERVER: &str = "--allow-privileged=true --authorization-mode=RBAC --bind-address=127.0.0.1 --cert-dir=DIR \
    --client-ca-file=DIR/client-cert-auth-ca.crt --disable-admission-plugins=ServiceAccount --etcd-servers=ETCD \
    --secure-port=0 --service-account-issuer=https://127.0.0.1:0/ --service-account-key-file=DIR/sa-signer.crt \
    --service-account-signing-key-file=DIR/sa-signer.key --service-cluster-ip-range=10.0.0.0/24";
const DEFAULT: &str = "/api/v1/namespaces/default";

/// The files that envtest prepares: assets and three CAs.
struct Environment {
    dir: tempfile::TempDir,
    assets: PathBuf,
    serving_ca_pem: String,
    clients: Pki,
}

/// The two servers.
struct ControlPlane {
    api_server: Process,
    etcd: Process,
    etcd_url: String,
    url: String,
}

impl Environment {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let assets =
            output(dir.path(), &["cluster", "envtest", "assets", dir.path().join("bin").to_str().unwrap()])
                .into();
        let [serving, clients, accounts] = [(); 3].map(|()| Pki::load_or_create(None).unwrap());
        let sans = vec!["localhost".to_owned(), "127.0.0.1".to_owned()];
        let shown = serving
            .issue(&CertRequest { cn: "localhost".into(), org: None, sans, usage: Usage::Server })
            .unwrap();
        let (signer_certificate, signer_key) = accounts.export_keys().ca;
        for (name, text) in [
            ("apiserver.crt", shown.cert_pem),
            ("apiserver.key", shown.key_pem),
            ("client-cert-auth-ca.crt", clients.ca_pem().to_owned()),
            ("sa-signer.crt", signer_certificate),
            ("sa-signer.key", signer_key),
        ] {
            fs::write(dir.path().join(name), text).unwrap();
        }
        Self { dir, assets, serving_ca_pem: serving.ca_pem().to_owned(), clients }
    }

    fn arguments(&self, line: &str) -> Vec<String> {
        line.split(' ').map(|word| word.replace("DIR", self.dir.path().to_str().unwrap())).collect()
    }

    fn command(&self, program: &str, line: &str) -> Command {
        let mut command = isolated(self.assets.join(program));
        // Files left by a killed server are removed with the test's directory.
        command.args(self.arguments(line)).env("TMPDIR", self.dir.path()).env_remove("RUST_LOG");
        command
            .env_remove("CORACLE_CONTROLLERS")
            .env_remove("CORACLE_NODES")
            .env_remove("CORACLE_ALLOW_UNSUPPORTED")
            .env_remove("CORACLE_EMULATED_VERSION");
        command
    }

    fn start(&self, line: &str, variables: &[(&str, &str)]) -> ControlPlane {
        let (etcd, etcd_url) = spawn_until_line(self.command("etcd", ETCD), "etcd API: ");
        let mut command = self.command("kube-apiserver", &line.replace("ETCD", &etcd_url));
        command.envs(variables.iter().copied());
        let (api_server, url) = spawn_until_line(command, "API server: ");
        ControlPlane { api_server, etcd, etcd_url, url }
    }

    /// A client with the `user` entry of a kubeconfig.
    async fn client(&self, plane: &ControlPlane, user: Value) -> kube::Client {
        let cluster =
            json!({"server": plane.url, "certificate-authority-data": base64(&self.serving_ca_pem)});
        let config = json!({"current-context": "c", "clusters": [{"name": "c", "cluster": cluster}],
            "users": [{"name": "u", "user": user}], "contexts": [{"name": "c", "context": {"cluster": "c", "user": "u"}}]});
        fs::write(self.dir.path().join("kubeconfig"), config.to_string()).unwrap();
        client_of(self.dir.path()).await
    }

    /// Equivalent to envtest's `AddUser`.
    async fn user(&self, plane: &ControlPlane, name: &str, group: &str) -> kube::Client {
        let issued = self.clients.issue(&CertRequest::client(name, Some(group))).unwrap();
        let user = json!({"client-certificate-data": base64(&issued.cert_pem), "client-key-data": base64(&issued.key_pem)});
        self.client(plane, user).await
    }
}

impl ControlPlane {
    /// Stops both servers as envtest does, and returns the API server's output.
    fn stop(mut self) -> String {
        assert!(self.api_server.stop_with(Signal::TERM).success());
        assert!(self.etcd.stop().success());
        self.api_server.final_output().unwrap()
    }
}

fn base64(text: &str) -> String {
    base64::Engine::encode(&base64::engine::general_purpose::STANDARD, text)
}

/// Returns the response body, with plain text as a JSON string, or the error status code.
async fn send(client: &kube::Client, method: Method, path: &str, body: Value) -> Result<Value, u16> {
    let body = if body.is_null() { Vec::new() } else { body.to_string().into_bytes() };
    let request =
        http::Request::builder().method(method).uri(path).header("content-type", "application/json");
    match client.request_text(request.body(body).unwrap()).await {
        Ok(text) => Ok(serde_json::from_str(&text).unwrap_or(Value::String(text))),
        Err(kube::Error::Api(status)) => Err(status.code),
        Err(error) => panic!("{path}: {error}"),
    }
}

async fn get(client: &kube::Client, path: &str) -> Result<Value, u16> {
    send(client, Method::GET, path, Value::Null).await
}

async fn post(client: &kube::Client, path: &str, object: Value) -> Value {
    send(client, Method::POST, path, object).await.unwrap()
}

async fn wait_for_deletion(client: &kube::Client, path: &str) {
    let is_gone = || async {
        ensure!(get(client, path).await == Err(404));
        Ok(())
    };
    eventually(path, is_gone).await.unwrap();
}

fn named(name: &str) -> Value {
    json!({"metadata": {"name": name}})
}

fn names(list: &Value) -> Vec<&str> {
    list["items"].as_array().unwrap().iter().map(|item| item["metadata"]["name"].as_str().unwrap()).collect()
}

fn claim() -> Value {
    let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1"}}});
    json!({"metadata": {"name": "c"}, "spec": spec})
}

#[test]
fn help_lists_the_flags_that_envtest_looks_for() {
    let environment = Environment::new();
    let lists = |program, flag: &str| {
        let help = environment.command(program, "--help").output().unwrap();
        assert!(help.status.success());
        String::from_utf8(help.stdout).unwrap().lines().any(|line| line.trim_start().starts_with(flag))
    };
    assert!(lists("etcd", "--unsafe-no-fsync"));
    assert!(lists("kube-apiserver", "--secure-port") && !lists("kube-apiserver", "--insecure-port"));
    let refused =
        environment.command("kube-apiserver", &format!("{API_SERVER} --no-such-flag")).output().unwrap();
    assert!(!refused.status.success() && String::from_utf8_lossy(&refused.stderr).contains("--no-such-flag"));
}

#[tokio::test]
async fn accepts_envtest_arguments_and_keys() {
    let environment = Environment::new();
    let plane = environment.start(API_SERVER, &[]);
    let mut probe = std::net::TcpStream::connect(plane.etcd_url.trim_start_matches("http://")).unwrap();
    probe.write_all(b"GET /health HTTP/1.1\r\nHost: etcd\r\n\r\n").unwrap();
    let health = std::io::read_to_string(probe).unwrap();
    assert!(health.starts_with("HTTP/1.1 200") && health.contains(r#""health":"true""#), "{health}");
    let anonymous = environment.client(&plane, json!({})).await;
    assert_eq!(
        (get(&anonymous, "/healthz").await, get(&anonymous, DEFAULT).await),
        (Ok("ok".into()), Err(403))
    );

    let admin = environment.user(&plane, "admin", "system:masters").await;
    assert!(get(&admin, DEFAULT).await.is_ok());
    assert_eq!(get(&environment.user(&plane, "eve", "guests").await, DEFAULT).await, Err(403));
    let pod = json!({"metadata": {"name": "p"}, "spec": {"containers": [{"name": "c", "image": "nginx"}]}});
    assert_eq!(
        post(&admin, &format!("{DEFAULT}/pods"), pod).await["spec"]["serviceAccountName"],
        Value::Null
    );
    let claim = post(&admin, &format!("{DEFAULT}/persistentvolumeclaims"), claim()).await;
    assert_eq!(claim["metadata"]["finalizers"], json!(["kubernetes.io/pvc-protection"]));
    post(&admin, &format!("{DEFAULT}/serviceaccounts"), named("robot")).await;
    let token = post(&admin, &format!("{DEFAULT}/serviceaccounts/robot/token"), json!({"spec": {}})).await;
    plane.stop();

    // Restart on the same directories: objects and tokens must survive.
    let plane = environment.start(API_SERVER, &[]);
    let robot = environment.client(&plane, json!({"token": token["status"]["token"]})).await;
    let review = post(&robot, "/apis/authentication.k8s.io/v1/selfsubjectreviews", json!({})).await;
    assert_eq!(review["status"]["userInfo"]["username"], "system:serviceaccount:default:robot");
    // No controller has added anything.
    let admin = environment.user(&plane, "admin", "system:masters").await;
    assert_eq!(names(&get(&admin, "/api/v1/serviceaccounts").await.unwrap()), ["robot"]);
    assert_eq!(names(&get(&admin, "/api/v1/services").await.unwrap()), ["kubernetes"]);
    let log = plane.stop();
    assert!(!log.contains("ignoring unsupported flags"), "{log}");
}

#[tokio::test]
async fn extra_flags_are_applied_or_reported_once() {
    let mut environment = Environment::new();
    let line = "--etcd-servers ETCD --secure-port=0 --cert-dir=DIR/new --client-ca-file=DIR/client-cert-auth-ca.crt \
        --service-cluster-ip-range=10.96.0.0/12 --disable-admission-plugins=StorageObjectInUseProtection,ResourceQuota \
        --watch-cache-sizes=a#1 --profiling --watch-cache-sizes b#2 --feature-gates=WatchList=true --oidc-issuer-url=https://127.0.0.1:1 --oidc-client-id=c";
    let plane = environment.start(line, &[]);
    environment.serving_ca_pem =
        fs::read_to_string(environment.dir.path().join("new/apiserver.crt")).unwrap();

    // Without an authorization mode everything is allowed, except to anonymous users.
    let anonymous = environment.client(&plane, json!({})).await;
    assert_eq!(
        (get(&anonymous, "/healthz").await, get(&anonymous, DEFAULT).await),
        (Ok("ok".into()), Err(401))
    );
    let eve = environment.user(&plane, "eve", "guests").await;
    assert_eq!(
        get(&eve, &format!("{DEFAULT}/services/kubernetes")).await.unwrap()["spec"]["clusterIP"],
        "10.96.0.1"
    );
    let quota = json!({"metadata": {"name": "q"}, "spec": {"hard": {"persistentvolumeclaims": "0"}}});
    post(&eve, &format!("{DEFAULT}/resourcequotas"), quota).await;
    let claim = post(&eve, &format!("{DEFAULT}/persistentvolumeclaims"), claim()).await;
    assert_eq!(claim["metadata"]["finalizers"], Value::Null);

    let log = plane.stop();
    assert!(log.contains("ignoring unsupported flags: --profiling, --watch-cache-sizes\n"), "{log}");
    assert_eq!(log.matches("--watch-cache-sizes").count(), 1, "{log}");
}

#[tokio::test]
async fn runs_only_listed_controllers() {
    let environment = Environment::new();
    let plane =
        environment.start(API_SERVER, &[("CORACLE_CONTROLLERS", "garbagecollector,namespace-controller")]);
    let admin = environment.user(&plane, "admin", "system:masters").await;
    let maps = "/api/v1/namespaces/n/configmaps";
    post(&admin, "/api/v1/namespaces", named("n")).await;
    let uid = post(&admin, maps, named("owner")).await["metadata"]["uid"].take();
    let owner = json!({"apiVersion": "v1", "kind": "ConfigMap", "name": "owner", "uid": uid});
    post(&admin, maps, json!({"metadata": {"name": "owned", "ownerReferences": [owner]}})).await;
    send(&admin, Method::DELETE, &format!("{maps}/owner"), Value::Null).await.unwrap();
    wait_for_deletion(&admin, &format!("{maps}/owned")).await;
    send(&admin, Method::DELETE, "/api/v1/namespaces/n", Value::Null).await.unwrap();
    wait_for_deletion(&admin, "/api/v1/namespaces/n").await;
    assert_eq!(get(&admin, &format!("{DEFAULT}/serviceaccounts/default")).await, Err(404));
    plane.stop();

    let mut mistaken = environment.command("kube-apiserver", API_SERVER);
    let refused = mistaken.env("CORACLE_CONTROLLERS", "deploymnt").output().unwrap();
    assert!(
        String::from_utf8_lossy(&refused.stderr).contains(r#"unknown controller "deploymnt""#),
        "{refused:?}"
    );
}

#[tokio::test]
async fn nodes_run_the_pods_of_a_deployment() {
    let environment = Environment::new();
    // The controllers and nodes must also work with these.
    let stricter = "--enable-admission-plugins=OwnerReferencesPermissionEnforcement \
        --service-cluster-ip-range=10.0.0.0/24,fd00::/112";
    let plane = environment.start(&format!("{API_SERVER} {stricter}"), &[("CORACLE_NODES", "2")]);
    let admin = environment.user(&plane, "admin", "system:masters").await;
    assert_eq!(names(&get(&admin, "/api/v1/nodes").await.unwrap()), ["node-1", "node-2"]);
    let manifest = Path::new(env!("CORACLE_ROOT")).join("wasm-samples/hello.yaml");
    for document in coracle_client::manifest::read(&manifest).unwrap() {
        coracle_client::manifest::apply(&admin, &document).await.unwrap();
    }
    // Omit the name, as controller-runtime does.
    let scale =
        Patch::Apply(json!({"apiVersion": "autoscaling/v1", "kind": "Scale", "spec": {"replicas": 4}}));
    let deployments = kube::Api::<Deployment>::default_namespaced(admin.clone());
    deployments.patch_scale("hello", &PatchParams::apply("test").force(), &scale).await.unwrap();
    let pods = kube::Api::<Pod>::default_namespaced(admin);
    let ready = || async {
        let all = pods.list(&kube::api::ListParams::default()).await?.items;
        ensure!(all.iter().filter(|pod| pod_is_ready(pod)).count() == 4, "{all:?}");
        Ok(())
    };
    eventually("four pods", ready).await.unwrap();
    plane.stop();
}

#[test]
fn server_exits_when_parent_test_is_killed() {
    let environment = Environment::new();
    let (_etcd, url) = spawn_until_line(environment.command("etcd", ETCD), "etcd API: ");
    let other_etcd = ETCD.replace("DIR/etcd", "DIR/other");
    for (program, line) in [("etcd", other_etcd), ("kube-apiserver", API_SERVER.replace("ETCD", &url))] {
        let mut test = isolated("sh");
        test.args(["-c", r#""$@" & wait"#, "sh"])
            .arg(environment.assets.join(program))
            .args(environment.arguments(&line));
        let mut test = Process::spawn_piped(&mut test);
        let mut printed = BufReader::new(test.child.stdout.take().unwrap());
        assert_ne!(printed.read_line(&mut String::new()).unwrap(), 0);
        drop(test);
        // The pipe reaches EOF only when the server exits.
        let (ended, end) = std::sync::mpsc::channel();
        std::thread::spawn(move || ended.send(printed.read_to_end(&mut Vec::new())));
        end.recv_timeout(TIMEOUT).unwrap().unwrap();
    }
}

#[test]
fn assets_replace_links_and_never_files() {
    let dir = tempfile::tempdir().unwrap();
    let bin = dir.path().join("bin");
    let kubectl = dir.path().join("my-kubectl");
    fs::write(&kubectl, "mine").unwrap();
    let arguments =
        ["cluster", "envtest", "assets", bin.to_str().unwrap(), "--kubectl", kubectl.to_str().unwrap()];
    output(dir.path(), &arguments[..4]);
    output(dir.path(), &arguments);
    assert_eq!(fs::read_link(bin.join("kubectl")).unwrap(), kubectl);
    fs::remove_file(bin.join("etcd")).unwrap();
    fs::write(bin.join("etcd"), "the real one").unwrap();
    assert!(failure(dir.path(), &arguments).contains("is not a symlink"));
    assert_eq!(fs::read_to_string(bin.join("etcd")).unwrap(), "the real one");
}

/// setup-envtest ignores a directory that lacks one of the three files.
#[test]
fn assets_are_complete_without_kubectl() {
    let dir = tempfile::tempdir().unwrap();
    let kubectl = dir.path().join("kubectl");
    let mut assets = coracle(dir.path(), &["cluster", "envtest", "assets", dir.path().to_str().unwrap()]);
    expect_exit(0, assets.env("PATH", dir.path()));
    assert!(expect_exit(1, &mut isolated(&kubectl)).1.contains("install kubectl"));
    fs::remove_file(&kubectl).unwrap();
    fs::write(&kubectl, "mine").unwrap();
    expect_exit(0, &mut assets);
    assert_eq!(fs::read_to_string(kubectl).unwrap(), "mine");
}

#[test]
fn index_references_valid_archive_and_hash() {
    let Some(curl) = tool("curl") else { return };
    let dir = tempfile::tempdir().unwrap();
    let fetch =
        |url: &str| Command::new(&curl).args(["-fsS", "--noproxy", "*", url]).output().unwrap().stdout;
    let serve = coracle(
        dir.path(),
        &["cluster", "envtest", "serve", "--as-version", "1.33", "--kubectl", curl.to_str().unwrap()],
    );
    let (_server, url) = spawn_until_line(serve, "");
    assert_sheds_idle_connections(&url);
    let index: Value = serde_json::from_slice(&fetch(&url)).unwrap();
    let (name, entry) = index["releases"]["v1.37.0"].as_object().unwrap().iter().next().unwrap();
    assert!(name.starts_with("envtest-v1.37.0-") && name.ends_with("64.tar.gz"), "{name}");
    assert_eq!(&index["releases"]["v1.33.0"][name.replace("37", "33")], entry);

    let archive = fetch(entry["selfLink"].as_str().unwrap());
    assert_eq!(entry["hash"], hex::encode(Sha512::digest(&archive)));
    let mut archive = tar::Archive::new(flate2::read::GzDecoder::new(&archive[..]));
    let own = fs::metadata(coracle_binary()).unwrap().len();
    let files = archive.entries().unwrap().map(|file| {
        let file = file.unwrap();
        assert!(file.header().entry_type().is_file() && file.header().mode().unwrap() == 0o755);
        format!("{} {}", file.path().unwrap().file_name().unwrap().display(), file.size() == own)
    });
    assert_eq!(files.collect::<Vec<_>>(), ["etcd true", "kube-apiserver true", "kubectl false"]);
}
