//! `/exec`, `/attach` and `/portForward`: proxies the client's connection to the streaming URL that the
//! runtime returns. The stream protocol is not interpreted, so this works with any CRI runtime.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Path, Request, State};
use axum::http::header::HOST;
use axum::http::{HeaderValue, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use coracle_cri::runtime::v1 as cri;
use coracle_cri::{PROFILE_COMMAND, RUNTIME_NAME};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tonic::Code;

use super::Host;
use crate::cri::CallError;
use crate::plan::ContainerPhase;
use crate::pods::PodEntry;

/// Maximum ports per request.
const PORTS_MAX: usize = 100;

/// An error response: status and message.
type Rejection = (StatusCode, String);

/// The requested streams, and the command if there is one.
#[derive(Debug, Default, PartialEq, Eq)]
struct Options {
    command: Vec<String>,
    stdin: bool,
    stdout: bool,
    stderr: bool,
    tty: bool,
}

/// `/exec/{namespace}/{pod}/[{uid}/]{container}`
pub(super) async fn exec(State(host): State<Arc<Host>>, path: Path<String>, request: Request) -> Response {
    // Copy the query: the request's body cannot be shared across an await.
    let query = request.uri().query().unwrap_or_default().to_owned();
    let url = async {
        let (container_id, options) = parse_request(&host, &path, &query)?;
        let Options { command: cmd, stdin, stdout, stderr, tty } = options;
        if cmd.first().is_some_and(|name| name == PROFILE_COMMAND) {
            check_profiling(&host, &container_id).await?;
        }
        let audit_request_id = String::new();
        let requested = cri::ExecRequest { container_id, cmd, tty, stdin, stdout, stderr, audit_request_id };
        host.runtime.exec_url(requested).await.map_err(runtime_rejection)
    };
    proxy(url.await, request).await
}

/// `/attach/{namespace}/{pod}/[{uid}/]{container}`
pub(super) async fn attach(State(host): State<Arc<Host>>, path: Path<String>, request: Request) -> Response {
    let query = request.uri().query().unwrap_or_default().to_owned();
    let url = async {
        let (container_id, Options { stdin, stdout, stderr, tty, .. }) = parse_request(&host, &path, &query)?;
        let audit_request_id = String::new();
        let requested = cri::AttachRequest { container_id, stdin, tty, stdout, stderr, audit_request_id };
        host.runtime.attach_url(requested).await.map_err(runtime_rejection)
    };
    proxy(url.await, request).await
}

/// `/portForward/{namespace}/{pod}[/{uid}]`
pub(super) async fn port_forward(
    State(host): State<Arc<Host>>,
    path: Path<String>,
    request: Request,
) -> Response {
    let query = request.uri().query().unwrap_or_default().to_owned();
    let url = async {
        let parts: Vec<&str> = path.split('/').collect();
        let entry = match parts[..] {
            [namespace, pod] => find(&host, namespace, pod, None)?,
            [namespace, pod, uid] => find(&host, namespace, pod, Some(uid))?,
            _ => return Err(not_found("")),
        };
        let port = ports(&query)?;
        let observed = entry.observed();
        let ready = observed.sandboxes.iter().filter(|sandbox| sandbox.ready).max_by_key(|s| s.attempt);
        let sandbox = ready.ok_or_else(|| {
            (StatusCode::INTERNAL_SERVER_ERROR, format!("pod {} has no running sandbox", entry.id.name))
        })?;
        let requested = cri::PortForwardRequest { pod_sandbox_id: sandbox.id.clone(), port };
        host.runtime.port_forward_url(requested).await.map_err(runtime_rejection)
    };
    proxy(url.await, request).await
}

/// Rejects a request for a profile unless Coracle's runtime runs the container. Others would look for an executable.
async fn check_profiling(host: &Host, container_id: &str) -> Result<(), Rejection> {
    if host.runtime.is_simulated(container_id) {
        let text = "the container is simulated, and only WebAssembly containers can be profiled";
        return Err((StatusCode::BAD_REQUEST, text.to_owned()));
    }
    let name = host.runtime.version().await.map_err(runtime_rejection)?.runtime_name;
    if name != RUNTIME_NAME {
        return Err((
            StatusCode::BAD_REQUEST,
            format!("container runtime {name:?} does not support profiling"),
        ));
    }
    Ok(())
}

fn not_found(pod: &str) -> Rejection {
    (StatusCode::NOT_FOUND, format!("pod {pod:?} does not exist on this node"))
}

fn find(host: &Host, namespace: &str, pod: &str, uid: Option<&str>) -> Result<Arc<PodEntry>, Rejection> {
    let found = host.pods.find(namespace, pod);
    found.filter(|entry| uid.is_none_or(|uid| entry.id.uid == uid)).ok_or_else(|| not_found(pod))
}

/// Parses an exec or attach request into the container's ID and the stream options.
fn parse_request(host: &Host, path: &str, query: &str) -> Result<(String, Options), Rejection> {
    let parts: Vec<&str> = path.split('/').collect();
    let (entry, name) = match parts[..] {
        [namespace, pod, container] => (find(host, namespace, pod, None)?, container),
        [namespace, pod, uid, container] => (find(host, namespace, pod, Some(uid))?, container),
        _ => return Err(not_found("")),
    };
    let options = options(query)?;
    let observed = entry.observed();
    let running = observed.containers.iter().filter(|c| c.name == name && c.state == ContainerPhase::Running);
    let record = running.max_by_key(|c| (c.attempt, c.created_at));
    let record = record
        .ok_or_else(|| (StatusCode::INTERNAL_SERVER_ERROR, format!("container not found ({name:?})")))?;
    Ok((record.id.clone(), options))
}

fn options(query: &str) -> Result<Options, Rejection> {
    let mut options = Options::default();
    for (key, value) in form_urlencoded::parse(query.as_bytes()) {
        let is_set = matches!(&*value, "1" | "true");
        match &*key {
            "command" => options.command.push(value.into_owned()),
            "input" => options.stdin = is_set,
            "output" => options.stdout = is_set,
            "error" => options.stderr = is_set,
            "tty" => options.tty = is_set,
            _ => {}
        }
    }
    // A TTY merges stderr into stdout.
    options.stderr &= !options.tty;
    if !options.stdin && !options.stdout && !options.stderr {
        let text = "you must specify at least 1 of stdin, stdout, stderr";
        return Err((StatusCode::BAD_REQUEST, text.to_owned()));
    }
    Ok(options)
}

fn ports(query: &str) -> Result<Vec<i32>, Rejection> {
    let given = form_urlencoded::parse(query.as_bytes()).filter(|(key, _)| key == "port");
    let texts: Vec<String> =
        given.flat_map(|(_, v)| v.split(',').map(str::to_owned).collect::<Vec<_>>()).collect();
    let bad = |text: &str| (StatusCode::BAD_REQUEST, format!("unable to parse {text:?} as a port"));
    if texts.len() > PORTS_MAX {
        return Err((StatusCode::BAD_REQUEST, format!("too many ports: the limit is {PORTS_MAX}")));
    }
    let port = |text: &String| text.parse::<u16>().ok().filter(|port| *port > 0).ok_or_else(|| bad(text));
    texts.iter().filter(|text| !text.is_empty()).map(|text| port(text).map(i32::from)).collect()
}

fn runtime_rejection(error: CallError) -> Rejection {
    let code = match &error {
        CallError::Rpc { code: Code::NotFound, .. } => StatusCode::NOT_FOUND,
        CallError::Rpc { code: Code::ResourceExhausted, .. } => StatusCode::TOO_MANY_REQUESTS,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    };
    (code, error.to_string())
}

/// Proxies the request to the runtime's streaming server.
async fn proxy(url: Result<String, Rejection>, request: Request) -> Response {
    let url = match url {
        Ok(url) => url,
        Err((code, message)) => return (code, format!("{message}\n")).into_response(),
    };
    match forward(&url, request).await {
        Ok(response) => response,
        Err(error) => {
            let text = format!("failed to reach the container runtime streaming server: {error}\n");
            (StatusCode::BAD_GATEWAY, text).into_response()
        }
    }
}

async fn forward(
    url: &str,
    mut request: Request,
) -> Result<Response, Box<dyn std::error::Error + Send + Sync>> {
    let url: Uri = url.parse()?;
    let authority = url.authority().filter(|_| url.scheme_str() == Some("http"));
    let authority =
        authority.ok_or_else(|| format!("invalid streaming URL {url}: expected an http:// URL"))?;
    let stream = TcpStream::connect((authority.host(), authority.port_u16().unwrap_or(80))).await?;
    // Interactive traffic is small and latency-sensitive.
    stream.set_nodelay(true)?;
    let client = hyper::upgrade::on(&mut request);
    let mut upstream_request = axum::http::Request::default();
    *upstream_request.method_mut() = request.method().clone();
    *upstream_request.headers_mut() = std::mem::take(request.headers_mut());
    upstream_request.headers_mut().insert(HOST, HeaderValue::from_str(authority.as_str())?);
    *upstream_request.uri_mut() =
        url.path_and_query().ok_or("the streaming URL has no path")?.as_str().parse()?;
    let mut response = coracle_dialer::http_client::send_over(stream, upstream_request).await?;
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        let server = hyper::upgrade::on(&mut response);
        tokio::spawn(async move {
            let (Ok(client), Ok(server)) = tokio::join!(client, server) else { return };
            let mut client = TokioIo::new(client);
            let mut server = TokioIo::new(server);
            if let Err(error) = tokio::io::copy_bidirectional(&mut client, &mut server).await {
                tracing::debug!(%error, "container stream failed");
            }
        });
    }
    Ok(response.map(Body::new))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_stream_options() {
        let requested =
            options("command=sh&command=-c&command=a%20b&input=1&output=1&error=1&tty=1").unwrap();
        let expected = Options {
            command: vec!["sh".into(), "-c".into(), "a b".into()],
            stdin: true,
            stdout: true,
            stderr: false,
            tty: true,
        };
        assert_eq!(requested, expected);
        assert_eq!(options("command=ls").unwrap_err().0, StatusCode::BAD_REQUEST);
    }

    #[test]
    fn parses_comma_separated_and_repeated_ports() {
        assert_eq!(ports("port=80,81&port=82&x=1"), Ok(vec![80, 81, 82]));
        assert_eq!(ports(""), Ok(vec![]));
        for bad in ["port=0", "port=70000", "port=http"] {
            assert!(ports(bad).is_err(), "{bad}");
        }
    }
}
