//! Raw HTTP requests and connections to pods and listeners.

use std::io::Write as _;
use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::{Cluster, retry};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Long enough for a pod to start from zero replicas.
const COLD_START_TIMEOUT: Duration = Duration::from_secs(60);

impl Cluster {
    /// Sends a GET from the host, like a client outside the cluster. Returns the status code and the raw body.
    pub(crate) async fn http_get(&self, address: Ipv4Addr, port: u16, path: &str) -> Result<(u16, String)> {
        let exchange = async {
            let mut stream = TcpStream::connect((address, port)).await?;
            let request =
                format!("GET {path} HTTP/1.1\r\nHost: {address}:{port}\r\nConnection: close\r\n\r\n");
            stream.write_all(request.as_bytes()).await?;
            let mut response = Vec::new();
            stream.read_to_end(&mut response).await?;
            anyhow::Ok(String::from_utf8_lossy(&response).into_owned())
        };
        let response = tokio::time::timeout(COLD_START_TIMEOUT, exchange).await??;

        let (head, body) = response.split_once("\r\n\r\n").context("no HTTP response")?;
        let code = head.split(' ').nth(1).context("no status code")?;
        Ok((code.parse()?, body.to_owned()))
    }
}

/// Polls a web server until its raw response satisfies `condition`.
pub(crate) fn wait_for_response(address: &str, condition: &dyn Fn(&str) -> bool) {
    retry(address, || {
        let mut stream = std::net::TcpStream::connect(address)?;
        stream.set_read_timeout(Some(Duration::from_secs(60)))?;
        write!(stream, "GET / HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n")?;
        let response = std::io::read_to_string(stream)?;
        ensure!(condition(&response), "{response}");
        Ok(())
    });
}

/// Checks that a web server responds with status 200.
pub(crate) async fn get_ok(address: &str) -> Result<()> {
    let mut stream = TcpStream::connect(address).await?;
    let mut start = [0; 12];
    stream.write_all(b"GET / HTTP/1.1\r\nhost: x\r\n\r\n").await?;
    stream.read_exact(&mut start).await?;
    ensure!(&start == b"HTTP/1.1 200");
    Ok(())
}

/// Opens idle connections to the listener at `url` until it resets the first to admit another.
pub(crate) fn assert_sheds_idle_connections(url: &str) {
    const OPEN_MAX: usize = 520;
    let connect = || std::net::TcpStream::connect(url.split('/').nth(2).unwrap());
    let mut first = connect().unwrap();
    let mut others = Vec::new();
    first.set_read_timeout(Some(std::time::Duration::from_millis(1))).unwrap();
    for _ in 0..50_000 {
        others.truncate(OPEN_MAX);
        // Beyond the limit, connections are reset until the first has been idle for long enough.
        others.extend(connect());
        match std::io::Read::read(&mut first, &mut [0]).map_err(|error| error.kind()) {
            Err(std::io::ErrorKind::WouldBlock) => {}
            closed => return assert_eq!(closed, Err(std::io::ErrorKind::ConnectionReset)),
        }
    }
    panic!("the listener did not close an idle connection");
}

/// Checks that the pod `web` answers a request on `stream`.
pub(crate) async fn get_web(mut stream: impl AsyncRead + AsyncWrite + Unpin, host: &str) -> Result<()> {
    stream
        .write_all(format!("GET / HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n").as_bytes())
        .await?;
    let mut response = Vec::new();
    // An error may follow a complete response.
    let _ = tokio::time::timeout(REQUEST_TIMEOUT, stream.read_to_end(&mut response)).await;
    let response = String::from_utf8_lossy(&response);
    ensure!(response.contains("Hello from web"), "{response}");
    Ok(())
}
