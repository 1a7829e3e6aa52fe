//! Traces and log export, with `docs/operations/tracing.md`. The receiver is Datadog's test agent, which decodes OTLP
//! with OpenTelemetry's Python bindings.

use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use base64::Engine as _;
use coracle_test_support::tool;
use coracle_testkit::eventually;
use serde_json::Value;
use wit_component::{ComponentEncoder, StringEncoding, embed_component_metadata};

use crate::harness::{Cluster, GUEST_P2, GUEST_P3, Process, coracle, guide};

const GUIDE: &str = "operations/tracing.md";
/// This guest never responds, so it would fail the trial of an application.
const TILL: &str = "
apiVersion: apps/v1
kind: Deployment
metadata: {name: till}
spec:
  selector: {matchLabels: {app.kubernetes.io/name: till}}
  template:
    metadata: {labels: {app.kubernetes.io/name: till}}
    spec:
      containers:
      - name: till
        image: coracle.local/default/till:v1
        env: [{name: OTEL_SERVICE_NAME, value: payments}]
        ports: [{containerPort: 8080}]
";
/// The trace that the guide's request starts.
const GUIDE_TRACE: u128 = 0x0123_4567_89ab_cdef_0123_4567_89ab_cdef;
const SPIN_MANIFEST: &str = r#"
spin_manifest_version = 2
application = { name = "shop" }
trigger.http = [{ route = "/...", component = "front" }]
component.front = { source = "p3.wasm", key_value_stores = ["default"], allowed_outbound_hosts = ["http://stock"] }
"#;

// Threat model: Telemetry
#[tokio::test]
async fn receiver_shows_complete_traces_and_pod_logs() -> Result<()> {
    let Some(receiver) = Receiver::start().await? else { return Ok(()) };
    let [http, grpc] =
        [receiver.http_port, receiver.grpc_port].map(|port| format!("http://127.0.0.1:{port}"));
    let env = [
        ("OTEL_EXPORTER_OTLP_ENDPOINT", &*http),
        ("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", &*grpc),
        ("OTEL_EXPORTER_OTLP_TRACES_PROTOCOL", "grpc"),
        ("OTEL_EXPORTER_OTLP_COMPRESSION", "gzip"),
        ("OTEL_EXPORTER_OTLP_HEADERS", "x-datadog-test-session-token=coracle"),
        ("OTEL_EXPORTER_OTLP_TIMEOUT", "120000"),
        ("OTEL_BSP_SCHEDULE_DELAY", "200"),
        ("OTEL_LOGS_EXPORTER", "otlp"),
    ];
    let Some(machine) = Cluster::local(&[], &env) else { return Ok(()) };
    for (name, content) in [
        ("spin.toml", SPIN_MANIFEST.as_bytes()),
        ("p3.wasm", GUEST_P3),
        ("stock.wasm", GUEST_P2),
        ("till.wasm", &otel_guest()?),
    ] {
        fs::write(machine.path(name), content)?;
    }
    let stock = machine.deploy("coracle deploy stock.wasm");
    machine.sh("coracle image push till.wasm default/till:v1");
    machine.kubectl_apply(TILL);
    machine.sh("kubectl expose deployment till --port 80 --target-port 8080");
    machine.sh("kubectl create ingress till --rule 'till.localhost/*=till:80'");
    machine.wait_for_rollout("till");
    let till = stock.replace("stock", "till");
    let shop = machine.deploy("coracle deploy spin.toml");

    // One instance handles several of these at a time, and each waits between its two calls.
    let requests =
        (1..=12).map(|trace| format!("{} &", curl(trace, &format!("{shop}/?delete,default,secret"))));
    machine.sh(&format!("{} wait", requests.collect::<String>()));
    for trace in 1..=12 {
        let tree =
            "coracle-gateway: GET default/shop\n shop: GET\n  shop: delete default\n  shop: exists default\n";
        receiver.wait_for_trace(trace, |actual| actual.replace("  shop: instantiate\n", "") == tree).await?;
    }

    machine.sh("coracle deploy spin.toml --scale-to-zero 5s");
    eventually("the application to scale to zero", || async {
        let pods = machine.sh("kubectl get pods -l app.kubernetes.io/name=shop -o name");
        ensure!(pods.is_empty(), "{pods}");
        Ok(())
    })
    .await?;
    let url = format!("'{shop}/?fetch,http://stock/?get,default,secret'");
    assert_eq!(machine.sh(&guide(GUIDE)[1].replace("http://shop.localhost:8080/", &url)), "none");
    let page = fs::read_to_string(Path::new(env!("CORACLE_ROOT")).join("docs").join(GUIDE))?;
    let documented =
        page.split("```text\n").nth(1).and_then(|rest| rest.split("```").next()).context("no trace")?;
    // The guide indents by four spaces.
    receiver.wait_for_trace(GUIDE_TRACE, |actual| actual == documented.replace("    ", " ")).await?;

    machine.sh(&curl(20, &till));
    let tree = "coracle-gateway: GET default/till (failed)\n payments: GET (failed)\n  payments: checkout\n   \
                payments: exists default\n  payments: instantiate\n  payments: exists default\n";
    receiver.wait_for_trace(20, |actual| actual == tree).await?;
    assert!(!format!("{:?}", receiver.records("traces")?).contains("secret"));

    machine.get(&format!("{stock}/?log,careful"));
    let (resource, record) = receiver.wait_for_log("WARN guest: careful").await?;
    assert_eq!(
        [attribute(&resource, "k8s.container.name"), attribute(&record, "log.iostream")],
        ["stock", "stderr"]
    );
    let (resource, record) = receiver.wait_for_log("paid").await?;
    assert!(attribute(&resource, "k8s.pod.name").starts_with("till-"), "{resource}");
    assert_eq!(record["severity_text"], "WARN");
    receiver.wait_for_log("WARN metrics from wasi:otel are not supported and are discarded").await?;

    let requests: Vec<Value> = serde_json::from_slice(&receiver.get("requests")?)?;
    for request in requests {
        let headers = request["headers"].to_string().to_lowercase();
        assert!(headers.contains(r#""x-datadog-test-session-token":"coracle""#), "{headers}");
        // The receiver's gRPC server decompresses spans before it stores them.
        let is_logs = request["url"].as_str().is_some_and(|url| url.ends_with("/v1/logs"));
        assert!(!is_logs || headers.contains(r#""content-encoding":"gzip""#), "{headers}");
    }
    Ok(())
}

// Threat model: Telemetry
#[tokio::test]
async fn stalled_collector_does_not_block_pods() -> Result<()> {
    // Logs go to a port that never responds, and spans to a Service that accepts any request.
    let stalled = TcpListener::bind("127.0.0.1:0")?;
    let logs = format!("http://{}", stalled.local_addr()?);
    let env = [
        ("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "http://web.default.svc/v1/traces"),
        ("OTEL_EXPORTER_OTLP_LOGS_ENDPOINT", &*logs),
        ("OTEL_EXPORTER_OTLP_TIMEOUT", "3600000"),
        ("OTEL_BSP_SCHEDULE_DELAY", "200"),
        ("OTEL_LOGS_EXPORTER", "otlp"),
        ("OTEL_BLRP_EXPORT_TIMEOUT", "3600000"),
        ("OTEL_BLRP_MAX_QUEUE_SIZE", "4"),
    ];
    let Some(machine) = Cluster::local(&[], &env) else { return Ok(()) };
    fs::write(machine.path("web.wasm"), GUEST_P2)?;
    let url = machine.deploy("coracle deploy web.wasm");
    assert_eq!(machine.sh(&format!("curl -s -m 120 '{url}/?log,line-[1-20]'")), "logged".repeat(20));
    assert_eq!(machine.sh("kubectl logs deployment/web").matches("guest: line-").count(), 20);
    eventually("exported spans and no dropped logs", || async {
        ensure!(machine.get(&url) == "ok");
        let metrics = machine.sh(&guide(GUIDE)[3]);
        let value = |series: &str| -> Option<u32> {
            metrics.split(series).nth(1)?.lines().next()?.trim().parse().ok()
        };
        let spans = value(r#"exported_total{signal="spans"}"#);
        let logs = value(r#"dropped_total{signal="logs"}"#);
        ensure!(spans >= Some(1) && logs == Some(0), "{metrics}");
        Ok(())
    })
    .await?;

    let mut invalid = coracle(&machine.path("other"), &["up", "--port", "0"]);
    let output = invalid.envs(env).env("OTEL_EXPORTER_OTLP_PROTOCOL", "http/json").output()?;
    let message = String::from_utf8(output.stderr)?;
    assert!(!output.status.success() && message.contains("invalid OTEL_EXPORTER_OTLP_PROTOCOL"), "{message}");
    Ok(())
}

fn curl(trace: u128, url: &str) -> String {
    format!("curl -s -m 120 -H 'traceparent: 00-{trace:032x}-0123456789abcdef-01' '{url}'")
}

/// Builds `guest.wat` as a component.
fn otel_guest() -> Result<Vec<u8>> {
    const HTTP: &str = "package wasi:http@0.2.0;
        interface types { resource incoming-request; resource response-outparam; }
        interface incoming-handler {
            use types.{incoming-request, response-outparam};
            handle: func(request: incoming-request, response-out: response-outparam);
        }";
    const WORLD: &str = "package test:otel;
        world guest {
            include wasi:otel/imports@0.2.0-rc.2;
            import fermyon:spin/key-value@2.0.0;
            export wasi:http/incoming-handler@0.2.0;
        }";
    let mut resolve = wit_parser::Resolve::new();
    for file in ["wasi-otel-0.2.0-rc.2.wit", "fermyon-spin-key-value.wit"] {
        resolve.push_file(
            Path::new(env!("CORACLE_ROOT")).join("crates/runtime/host-interfaces/wit").join(file),
        )?;
    }
    resolve.push_str("http.wit", HTTP)?;
    let package = resolve.push_str("world.wit", WORLD)?;
    let world = resolve.select_world(&[package], None)?;
    let mut module = wat::parse_str(include_str!("guest.wat"))?;
    embed_component_metadata(&mut module, &resolve, world, StringEncoding::UTF8, false)?;
    ComponentEncoder::default().module(&module)?.validate(true).encode()
}

/// A span or a log record, after its resource.
type Record = (Value, Value);

struct Receiver {
    _process: Process,
    http_port: u16,
    grpc_port: u16,
}

impl Receiver {
    /// Returns `None` if a tool is missing.
    async fn start() -> Result<Option<Self>> {
        let (Some(_), Some(program)) = (tool("curl"), tool("ddapm-test-agent")) else { return Ok(None) };
        let listeners = [(); 3].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let [port, http_port, grpc_port] = listeners.map(|listener| listener.local_addr().unwrap().port());
        let flags = format!(
            "--host 127.0.0.1 --port {port} --otlp-http-port {http_port} --otlp-grpc-port {grpc_port}"
        );
        let mut command = Command::new(program);
        command.args(flags.split(' ')).env("LOG_LEVEL", "WARNING").stderr(Stdio::piped());
        let receiver = Self { _process: Process::spawn(&mut command), http_port, grpc_port };
        eventually("the receiver to start", || async { receiver.get("start") }).await?;
        Ok(Some(receiver))
    }

    /// Waits until the trace's tree, which has one indented line for each span, satisfies `condition`.
    async fn wait_for_trace(&self, trace: u128, condition: impl Fn(&str) -> bool) -> Result<()> {
        let encode = |id: &[u8]| base64::engine::general_purpose::STANDARD.encode(id);
        eventually("the complete trace", || async {
            let mut spans = self.records("traces")?;
            spans.retain(|(_, span)| span["trace_id"] == encode(&trace.to_be_bytes()));
            spans.sort_by_key(|(_, span)| span["start_time_unix_nano"].as_str().map(str::to_owned));
            let tree = render(&spans, &encode(&0x0123_4567_89ab_cdef_u64.to_be_bytes()).into(), 0);
            ensure!(
                condition(&tree) && tree.lines().count() == spans.len(),
                "{} spans:\n{tree}",
                spans.len()
            );
            Ok(())
        })
        .await
    }

    async fn wait_for_log(&self, body: &str) -> Result<Record> {
        eventually("a log record", || async {
            let records = self.records("logs")?;
            let found = records.iter().find(|(_, record)| record["body"]["string_value"] == body);
            found.cloned().with_context(|| format!("{body:?} is not in {records:?}"))
        })
        .await
    }

    /// Returns what it has received of `traces` or `logs`.
    fn records(&self, signal: &str) -> Result<Vec<Record>> {
        let (kind, field) = if signal == "logs" { ("logs", "log_records") } else { ("spans", "spans") };
        let items = |value: &Value| value.as_array().cloned().unwrap_or_default();
        let mut records = Vec::new();
        for request in items(&serde_json::from_slice(&self.get(signal)?)?) {
            for group in items(&request[format!("resource_{kind}")]) {
                for scope in items(&group[format!("scope_{kind}")]) {
                    records.extend(
                        items(&scope[field]).into_iter().map(|record| (group["resource"].clone(), record)),
                    );
                }
            }
        }
        Ok(records)
    }

    /// Calls the API of the session that the exporter's header names.
    fn get(&self, path: &str) -> Result<Vec<u8>> {
        let url =
            format!("http://127.0.0.1:{}/test/session/{path}?test_session_token=coracle", self.http_port);
        let output = Command::new("curl").args(["-sf", "--noproxy", "*", "-m", "60", &url]).output()?;
        ensure!(output.status.success(), "{url}: {output:?}");
        Ok(output.stdout)
    }
}

fn render(spans: &[Record], parent: &Value, depth: usize) -> String {
    let children = spans.iter().filter(|(_, span)| span["parent_span_id"] == *parent);
    let subtree = |(resource, span): &Record| {
        let service = attribute(resource, "service.name");
        let name = span["name"].as_str().unwrap();
        let status = if span["status"]["code"] == "STATUS_CODE_ERROR" { " (failed)" } else { "" };
        format!("{:depth$}{service}: {name}{status}\n{}", "", render(spans, &span["span_id"], depth + 1))
    };
    children.map(subtree).collect()
}

fn attribute<'a>(owner: &'a Value, key: &str) -> &'a str {
    let found = owner["attributes"].as_array().into_iter().flatten().find(|pair| pair["key"] == key);
    found.and_then(|pair| pair["value"]["string_value"].as_str()).unwrap_or_default()
}
