//! `coracle ui`: opens the console, signed in as the user of a kubeconfig.
//!
//! Browsers do not trust the cluster CA, and users should not learn to click past certificate warnings. So
//! the browser uses plain HTTP on loopback: directly to a local server, or else through this command, which
//! verifies the server's certificate and relays the bytes. The relay adds no credentials, so other local
//! users gain nothing from the port. A server with a publicly trusted certificate needs no relay.

use std::io::{self, Write as _};
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use coracle_dialer::http_client::{full, send_over};
use coracle_hint::{Message, WithHint as _};
use coracle_util::fair::{self, Client, Gate, Limits, Socket};
use coracle_util::host::{is_localhost, loopback_ip};
use http_body_util::{BodyExt as _, Limited};
use rustls::pki_types::ServerName;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use super::shutdown_signal;
use super::target::Target;
use crate::cli::UiArgs;
use crate::terminal;

/// Timeout for connecting to the server.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of relayed connections; a further one replaces an idle one, or is closed.
const CONNECTIONS_MAX: usize = 512;
/// Time and size limits for the head of a browser's first request.
const HEAD_TIMEOUT: Duration = Duration::from_secs(60);
const HEAD_BYTES_MAX: usize = 64 << 10;
/// Maximum size of an error response body.
const ERROR_BYTES_MAX: usize = 64 << 10;
const MISDIRECTED: &[u8] =
    b"HTTP/1.1 421 Misdirected Request\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";

pub(super) async fn run(arguments: UiArgs) -> Result<()> {
    let target = Target::resolve(&arguments.cluster)?;
    let client = target.check("ui").await?;
    let response = client.request_text(http::Request::post("/ui/api/codes").body(Vec::new())?).await;
    let response = response.map_err(|error| {
        anyhow!("failed to sign in to the web console: {}", coracle_client::api_message(&error))
            .hint("check that the server is running and was started without --no-console")
    })?;
    let response: serde_json::Value = serde_json::from_str(&response)?;
    let code = response["code"].as_str().filter(|code| code.bytes().all(|byte| byte.is_ascii_hexdigit()));
    let code = code.context("the server's response has no valid sign-in code")?;
    check_console_files(&client).await?;

    let config = target.config().await?;
    let has_public_certificate = config.root_cert.is_none() && !config.accept_invalid_certs;
    let server = Upstream::new(config)?;
    let show = |console: String| show(&format!("{console}#code={code}"), !arguments.no_open);
    if arguments.direct || (has_public_certificate && arguments.port.is_none()) {
        return show(format!("{}/ui/", target.context.server.trim_end_matches('/')));
    }
    if let Some(address) = server.plain_address().await.filter(|_| arguments.port.is_none()) {
        return show(format!("http://{address}/ui/"));
    }
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, arguments.port.unwrap_or(0)));
    let listener =
        TcpListener::bind(address).await.with_context(|| format!("failed to listen on {address}"))?;
    let shutdown = shutdown_signal();
    show(format!("http://{}/ui/", listener.local_addr()?))?;
    terminal::note(format!("forwarding to {}; the console works until this command is stopped", server.url));
    tokio::select! {
        never = Arc::new(server).forward(listener) => match never {},
        signaled = shutdown => signaled,
    }
}

/// Fails with the server's explanation if it has no console files. The server may run a different build.
async fn check_console_files(client: &kube::Client) -> Result<()> {
    let request = http::Request::get("/ui/").body(kube::client::Body::empty())?;
    let response = client.send(request).await.context("failed to load the web console")?;
    if response.status() != http::StatusCode::NOT_FOUND {
        return Ok(());
    }
    let body = Limited::new(response.into_body(), ERROR_BYTES_MAX).collect().await;
    let body = body.map_err(anyhow::Error::from_boxed)?.to_bytes();
    bail!("the web console is unavailable on the server: {}", String::from_utf8_lossy(&body).trim_end())
}

/// Prints the URL and, if `open` is set, opens it in a browser.
fn show(url: &str, open: bool) -> Result<()> {
    writeln!(io::stdout(), "{url}")?;
    if !open {
        return Ok(());
    }
    let opener = if cfg!(target_os = "macos") { "open" } else { "xdg-open" };
    let mut browser = Command::new(
        std::env::var_os("BROWSER").filter(|browser| !browser.is_empty()).unwrap_or(opener.into()),
    );
    // Use a separate process group, so that Ctrl-C does not kill the browser.
    browser
        .arg(write_redirect_page(url)?)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .process_group(0);
    if let Err(error) = browser.spawn() {
        terminal::warning(
            Message::new(format!("failed to run {}: {error}", browser.get_program().display()))
                .hint("open the URL in a browser within two minutes"),
        );
    }
    Ok(())
}

/// Writes an owner-only HTML page that redirects to `url`. This keeps the sign-in code off the browser's
/// command line, where other users could read and redeem it. The file is left behind, since there is no
/// telling when it has been read, but the code expires.
fn write_redirect_page(url: &str) -> Result<PathBuf> {
    let mut page = tempfile::Builder::new().prefix("coracle-ui-").suffix(".html").tempfile()?;
    let url = url.replace('&', "&amp;").replace('"', "&quot;");
    writeln!(page, r#"<!doctype html><meta http-equiv="refresh" content="0; url={url}">"#)?;
    Ok(page.keep()?.1)
}

/// Connection settings for the API server, without client credentials.
struct Upstream {
    url: String,
    host: String,
    port: u16,
    name: ServerName<'static>,
    tls: TlsConnector,
}

impl Upstream {
    fn new(mut config: kube::Config) -> Result<Self> {
        config.auth_info = Default::default();
        let url = &config.cluster_url;
        let host = url
            .host()
            .context("the server URL in the kubeconfig has no host")?
            .trim_matches(['[', ']'])
            .to_owned();
        let mut tls = kube::client::ConfigExt::rustls_client_config(&config)?;
        tls.alpn_protocols = vec![b"http/1.1".to_vec()];
        Ok(Self {
            name: config.tls_server_name.clone().unwrap_or_else(|| host.clone()).try_into()?,
            url: url.to_string(),
            port: url.port_u16().unwrap_or(443),
            host,
            tls: Arc::new(tls).into(),
        })
    }

    /// Returns the server's loopback address if it accepts plain HTTP there. A port forwarded into a
    /// container does not.
    async fn plain_address(&self) -> Option<SocketAddr> {
        let address = SocketAddr::new(loopback_ip(&self.host)?, self.port);
        let probe = async {
            let request = http::Request::get("/ui/api/config")
                .header(http::header::HOST, "localhost")
                .body(full(""))?;
            let response = send_over(TcpStream::connect(address).await?, request).await?;
            ensure!(response.status() == http::StatusCode::OK);
            Ok(address)
        };
        timeout(CONNECT_TIMEOUT, probe).await.ok()?.ok()
    }

    async fn forward(self: Arc<Self>, listener: TcpListener) -> ! {
        let gate = Gate::new(Limits::connections(CONNECTIONS_MAX));
        loop {
            let (stream, from) = fair::accept(&listener).await;
            let Some(browser) = gate.admit(stream, Client::new("browsers", from.ip())) else { continue };
            let server = Arc::clone(&self);
            tokio::spawn(async move {
                if let Err(error) = server.relay(browser).await {
                    terminal::warning(format!("failed to connect to {}: {error}", server.url));
                }
            });
        }
    }

    /// Relays one connection. Only failures to reach the server are reported; browser disconnects are normal.
    async fn relay(&self, mut browser: Socket) -> io::Result<()> {
        // Browsers preconnect. Close an unused connection without a response.
        let Ok(head) = timeout(HEAD_TIMEOUT, read_local_request(&mut browser)).await else { return Ok(()) };
        let Some(head) = head else {
            let _ = browser.write_all(MISDIRECTED).await;
            return Ok(());
        };
        if browser.with_stream(|stream| stream.set_nodelay(true)).is_err() {
            return Ok(());
        }
        let connect = async {
            let stream = TcpStream::connect((self.host.as_str(), self.port)).await?;
            stream.set_nodelay(true)?;
            self.tls.connect(self.name.clone(), stream).await
        };
        let mut server = timeout(CONNECT_TIMEOUT, connect).await??;
        server.write_all(&head).await?;
        server.flush().await?;
        let _ = tokio::io::copy_bidirectional(&mut browser, &mut server).await;
        Ok(())
    }
}

/// Reads at least the head of the first request. Returns `None` unless its `Host` is local, which prevents
/// DNS rebinding from reaching the server. Browsers use an HTTP/1 connection for a single host, so later
/// requests need no check.
async fn read_local_request(browser: &mut Socket) -> Option<Vec<u8>> {
    let mut bytes = Vec::with_capacity(4096);
    while bytes.len() < HEAD_BYTES_MAX && browser.read_buf(&mut bytes).await.ok()? > 0 {
        let mut headers = [httparse::EMPTY_HEADER; 100];
        let mut request = httparse::Request::new(&mut headers);
        if request.parse(&bytes).ok()?.is_complete() {
            let host = request.headers.iter().find(|header| header.name.eq_ignore_ascii_case("host"))?;
            let authority = http::uri::Authority::try_from(host.value).ok()?;
            let host = authority.host();
            // Proxied pod pages use subdomains of `localhost`.
            return (is_localhost(host) || host.ends_with(".localhost")).then_some(bytes);
        }
    }
    None
}
