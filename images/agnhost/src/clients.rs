//! Client commands: `connect`, which classifies connection failures, and `inclusterclient`.

use std::fs;
use std::net::SocketAddr;
use std::time::Duration;

use sha2::{Digest as _, Sha256};
use wasip2::sockets::network::ErrorCode;
use wstd::future::FutureExt as _;
use wstd::http::{Client, Request};
use wstd::task::sleep;
use wstd::time::Timer;

use crate::CommandResult;
use crate::flags::Flags;
use crate::log::log;
use crate::net::{Connection, describe_error, host_and_port, lookup};

/// Path of the pod's service account token.
const TOKEN: &str = "/var/run/secrets/kubernetes.io/serviceaccount/token";

/// `connect [--timeout TIME] [--protocol tcp] HOST:PORT`. Tests match on the first word of the output.
pub async fn connect(args: &[String]) -> CommandResult {
    let failed = |reason: String| {
        eprintln!("{reason}");
        Ok(1)
    };
    let flags = Flags::parse(args, &["timeout", "protocol"], &[])?;
    let [address] = flags.rest.as_slice() else {
        return failed("UNKNOWN: expected exactly one address".to_owned());
    };
    match flags.text("protocol").unwrap_or("tcp") {
        "tcp" => {}
        other => return failed(format!("UNKNOWN: protocol {other} is not supported by WASI")),
    }
    let (host, port) = match host_and_port(address) {
        Ok(parts) => parts,
        Err(reason) => return failed(format!("UNKNOWN: {reason}")),
    };
    let ip = match lookup(host).await {
        Ok(ip) => ip,
        Err(code) => return failed(format!("DNS: lookup {host}: {}", describe_error(code))),
    };
    let connecting = Connection::to(SocketAddr::new(ip, port));
    let connected = match flags.duration("timeout")?.filter(|limit| !limit.is_zero()) {
        Some(limit) => {
            connecting.timeout(Timer::after(limit.into()).wait()).await.unwrap_or(Err(ErrorCode::Timeout))
        }
        None => connecting.await,
    };
    match connected {
        Ok(_) => Ok(0),
        Err(ErrorCode::Timeout) => failed("TIMEOUT".to_owned()),
        Err(ErrorCode::ConnectionRefused) => failed("REFUSED".to_owned()),
        Err(code) => failed(format!("OTHER: {}", describe_error(code))),
    }
}

/// `inclusterclient [--poll-interval SECONDS]`: polls the API server's `/healthz` with the pod's token.
pub async fn inclusterclient(args: &[String]) -> CommandResult {
    let period =
        Duration::from_secs(Flags::parse(args, &["poll-interval"], &[])?.value("poll-interval", 30)?);
    let server = |name: &str| {
        std::env::var(name).map_err(|_| format!("{name} is not set: this command must run in a pod"))
    };
    let host = server("KUBERNETES_SERVICE_HOST")?;
    let port = server("KUBERNETES_SERVICE_PORT")?;
    log!("started");
    loop {
        sleep(period.into()).await;
        log!("calling /healthz");
        if let Err(reason) = check(&format!("https://{host}:{port}/healthz")).await {
            log!("status=failed");
            log!("error checking /healthz: {reason}");
        }
    }
}

async fn check(url: &str) -> Result<(), String> {
    let token = service_account_token()?;
    // Log a digest, which shows token rotation without revealing the token.
    let digest = Sha256::digest(format!("salt|{token}"));
    log!("authz_header={}", digest.iter().map(|byte| format!("{byte:02x}")).collect::<String>());
    fetch(url, Some(&token)).await.map(drop)
}

/// Reads the current service account token. The kubelet rotates it before it expires.
pub fn service_account_token() -> Result<String, String> {
    let token = fs::read_to_string(TOKEN).map_err(|error| format!("{TOKEN}: {error}"))?;
    Ok(token.trim().to_owned())
}

/// Fetches a URL and returns the response body. For HTTPS, the host verifies the server certificate.
pub async fn fetch(url: &str, bearer: Option<&str>) -> Result<String, String> {
    let mut request = Request::get(url);
    if let Some(token) = bearer {
        request = request.header("Authorization", format!("Bearer {token}"));
    }
    let request = request.body(()).map_err(|error| error.to_string())?;
    let response = Client::new().send(request).await.map_err(|error| error.to_string())?;
    let status = response.status();
    let mut body = response.into_body();
    let text = body.str_contents().await.map_err(|error| error.to_string())?;
    if status.is_success() {
        Ok(text.to_owned())
    } else {
        Err(format!("server responded with {status}: {text}"))
    }
}
