//! Connections to external hosts through the node's HTTP proxy.

use coracle_cri::network::v1::SyncRequest;
use coracle_dialer::Proxies;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;
use tokio::sync::mpsc;

use super::fixtures::{attach, fabric_with, ip, policies};
use super::names;
use crate::{Config, Egress, Error, Fabric};

/// `site:secret`.
const CREDENTIALS: &str = "c2l0ZTpzZWNyZXQ=";
/// Resolvers do not query name servers for a name that starts with a hyphen, so looking it up causes no traffic.
const NAME: &str = "-broker.example";

/// Starts a node with a proxy that allows tunnels only to port 443, and quotes requests in its error pages. Returns
/// the first line of each request.
async fn node() -> (Fabric, mpsc::UnboundedReceiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://site:secret@{}", listener.local_addr().unwrap());
    let (sender, requests) = mpsc::unbounded_channel();
    tokio::spawn(async move {
        loop {
            let mut socket = BufReader::new(listener.accept().await.unwrap().0);
            let mut head = String::new();
            while socket.read_line(&mut head).await.unwrap() > 2 {}
            assert!(head.contains(CREDENTIALS), "{head}");

            let line = head.split(" HTTP/").next().unwrap().to_owned();
            let response = match line.rsplit([':', '/']).next() {
                Some("443") => "200 OK\r\n\r\ngreeting".to_owned(),
                Some("page") => "200 OK\r\ncontent-length: 4\r\n\r\npage".to_owned(),
                _ => format!("403 Forbidden\r\ncontent-type: text/html\r\n\r\n{head}"),
            };
            sender.send(line).unwrap();
            socket.write_all(format!("HTTP/1.1 {response}").as_bytes()).await.unwrap();
        }
    });

    let proxies = Proxies::new(&url, "direct.example");
    let fabric =
        fabric_with(Config { egress: Egress::Allow, proxies, ..Config::new("node-a", ip("127.0.0.1")) });
    fabric.sync(&names::request(1, &[])).unwrap();
    (fabric, requests)
}

// Threat model: Outbound proxies
#[tokio::test]
async fn only_external_connections_use_the_proxy() {
    let (fabric, mut requests) = node().await;
    let pod = attach(&fabric, "a");
    for address in ["169.254.169.254", "127.0.0.1", "10.128.0.77", "10.0.0.77", "240.0.0.9"] {
        assert!(pod.connect((ip(address), 443).into()).await.is_err(), "{address}");
    }
    for name in [NAME.replace(".example", ".direct.example"), NAME.replace(".example", ".internal")] {
        assert!(matches!(pod.lookup(&name).await, Err(Error::NameNotFound(_))), "{name}");
    }

    let placeholder = pod.lookup(NAME).await.unwrap()[0];
    let (code, answer) = names::query_dns(&mut names::socket(&pod), 1, NAME).await;
    assert_eq!((code, answer.map(Into::into)), (0, Some(placeholder)));
    for (address, host) in [(placeholder, NAME), (ip("192.0.2.1"), "192.0.2.1")] {
        let mut greeting = String::new();
        pod.connect((address, 443).into()).await.unwrap().read_to_string(&mut greeting).await.unwrap();
        assert_eq!(greeting, "greeting");
        assert_eq!(requests.recv().await.unwrap(), format!("CONNECT {host}:443"));
    }
    let error = pod.connect((placeholder, 1883).into()).await.unwrap_err().to_string();
    assert!(error.ends_with("the node's proxy: CONNECT failed with status 403 Forbidden"), "{error}");
}

// Threat model: Outbound proxies
#[tokio::test]
async fn forwarded_requests_reveal_no_proxy_credentials_and_reach_no_other_host() {
    let (fabric, mut requests) = node().await;
    let pod = attach(&fabric, "a");
    for (request, status, forwarded) in [
        ("GET /page", "200", Some("GET http://192.0.2.1:8000/page")),
        ("GET http://169.254.169.254/page", "200", Some("GET http://192.0.2.1:8000/page")),
        ("GET /denied", "403", Some("GET http://192.0.2.1:8000/denied")),
        ("TRACE /page", "405", None),
        ("CONNECT 169.254.169.254:443", "405", None),
    ] {
        let mut stream =
            pod.connect_to_host("localhost", (ip("192.0.2.1"), 8000).into(), true).await.unwrap();
        assert_eq!(requests.recv().await.unwrap(), "CONNECT 192.0.2.1:8000");
        let head = format!("{request} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n");
        stream.write_all(head.as_bytes()).await.unwrap();

        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        assert!(response.starts_with(&format!("HTTP/1.1 {status}")), "{response}");
        assert!(!response.contains(CREDENTIALS), "{response}");
        assert_eq!(requests.try_recv().ok().as_deref(), forwarded);
    }
}

// Threat model: Outbound proxies
#[tokio::test]
async fn network_policies_apply_to_the_destination_behind_the_proxy() {
    let (fabric, mut requests) = node().await;
    let pod = attach(&fabric, "a");
    let placeholder = pod.lookup(NAME).await.unwrap()[0];
    let allowed = ip("192.0.2.1");
    // Listing the placeholder does not allow the name, whose real address is unknown.
    let mut policies = policies(&[allowed], &[("a", None, Some(1))]);
    policies.peers[1].addresses.push(placeholder.to_string());
    fabric.sync(&SyncRequest { generation: 2, policies: Some(policies), ..SyncRequest::default() }).unwrap();

    let (by_name, by_address) =
        tokio::join!(pod.connect((placeholder, 443).into()), pod.connect((ip("192.0.2.2"), 443).into()));
    assert!(matches!(by_name, Err(Error::DeniedByPolicy(_))));
    assert!(matches!(by_address, Err(Error::DeniedByPolicy(_))));
    pod.connect((allowed, 443).into()).await.unwrap();
    assert_eq!(requests.recv().await.unwrap(), "CONNECT 192.0.2.1:443");
}
