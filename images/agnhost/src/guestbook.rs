//! `guestbook`: a key-value store with a primary, replicas and a frontend.

use std::cell::RefCell;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::time::Duration;

use serde_json::{Map, Value, json};
use wstd::runtime::spawn;
use wstd::task::sleep;

use crate::CommandResult;
use crate::flags::Flags;
use crate::host::exit;
use crate::http::{Request, Response, get, serve};
use crate::log::log;
use crate::net::{Connection, describe_error, lookup};

/// Maximum number of attempts to register with the primary.
const TRIES_MAX: u32 = 15;
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of registered replicas.
const REPLICAS_MAX: usize = 64;

struct Guestbook {
    /// The port that the primary and the replicas listen on.
    backend_port: u16,
    values: RefCell<Map<String, Value>>,
    replicas: RefCell<Vec<IpAddr>>,
}

/// `guestbook [--http-port 80] [--backend-port 6379] [--replicaof HOST]`
pub async fn main(args: &[String]) -> CommandResult {
    let flags = Flags::parse(args, &["http-port", "backend-port", "replicaof"], &[])?;
    let book = Rc::new(Guestbook {
        backend_port: flags.value("backend-port", 6379)?,
        values: RefCell::default(),
        replicas: RefCell::default(),
    });
    if let Some(primary) = flags.text("replicaof") {
        spawn(register(Rc::clone(&book), primary.to_owned())).detach();
    }
    let port = flags.value("http-port", 80)?;
    serve(port, move |request| {
        let book = Rc::clone(&book);
        async move { handle_request(&book, &request).await }
    })
    .await
}

/// Registers this process as a replica of `primary`.
async fn register(book: Rc<Guestbook>, primary: String) {
    for _ in 0..TRIES_MAX {
        match try_register(&book, &primary).await {
            Ok(values) => {
                book.values.borrow_mut().extend(values);
                return log!("Registered to node: {primary}");
            }
            Err(reason) => log!("failed to register with {primary}, retrying: {reason}"),
        }
        sleep(RETRY_INTERVAL.into()).await;
    }
    log!("Timed out while registering to primary.");
    exit(1)
}

async fn try_register(book: &Guestbook, primary: &str) -> Result<Map<String, Value>, String> {
    let ip = lookup(primary).await.map_err(describe_error)?;
    let address = SocketAddr::new(ip, book.backend_port);
    // Advertise the source address of a connection to the primary.
    let local = Connection::to(address).await.map_err(describe_error)?.local_addr();
    let local = local.ok_or("failed to get the local address")?.ip();
    let (_, text) = get(address, &format!("/register?host={local}")).await?;
    let reply: Value = serde_json::from_str(&text).map_err(|error| format!("{text:?}: {error}"))?;
    reply["data"].as_object().cloned().ok_or_else(|| format!("invalid response {text:?}: missing data field"))
}

async fn handle_request(book: &Guestbook, request: &Request) -> Response {
    log!("{} {}", request.method, request.target);
    let path = request.path();
    let done = match path.as_str() {
        "/register" => add_replica(book, &request.value("host")),
        "/get" => Ok(json!({ "data": value(book, &request.value("key")) }).to_string()),
        "/set" => set(book, request.value("key"), request.value("value")).await,
        "/guestbook" => forward(book, request).await,
        _ => Err((404, "404 page not found".to_owned())),
    };
    done.map_or_else(|(status, reason)| Response::new(status, reason + "\n"), Response::ok)
}

/// A response body, or an HTTP status and error message.
type HandlerResult = Result<String, (u16, String)>;

fn add_replica(book: &Guestbook, host: &str) -> HandlerResult {
    let host = host.parse().map_err(|_| (400, format!("invalid host {host:?}")))?;
    let mut replicas = book.replicas.borrow_mut();
    if !replicas.contains(&host) {
        if replicas.len() >= REPLICAS_MAX {
            return Err((417, "too many replicas".to_owned()));
        }
        replicas.push(host);
    }
    log!("Node '{host}' registered.");
    Ok(json!({ "data": *book.values.borrow() }).to_string())
}

/// Returns the value for `key`, or all values if `key` is empty.
fn value(book: &Guestbook, key: &str) -> Value {
    let values = book.values.borrow();
    if key.is_empty() { json!(*values) } else { values.get(key).cloned().unwrap_or_else(|| json!("")) }
}

async fn set(book: &Guestbook, key: String, value: String) -> HandlerResult {
    if key.is_empty() {
        return Err((400, "cannot set with empty key.".to_owned()));
    }
    let target = target("set", &key, &value);
    book.values.borrow_mut().insert(key, json!(value));
    let replicas = book.replicas.borrow().clone();
    for replica in replicas {
        get(SocketAddr::new(replica, book.backend_port), &target).await.map_err(|reason| {
            (417, format!("encountered error while propagating to replica '{replica}': {reason}"))
        })?;
    }
    Ok(json!({ "message": "Updated" }).to_string())
}

fn target(command: &str, key: &str, value: &str) -> String {
    let mut query = form_urlencoded::Serializer::new(String::new());
    format!("/{command}?{}", query.append_pair("key", key).append_pair("value", value).finish())
}

/// Forwards writes to the primary and reads to a replica.
async fn forward(book: &Guestbook, request: &Request) -> HandlerResult {
    let command = request.value("cmd").to_lowercase();
    let key = request.value("key");
    let host = match command.as_str() {
        "set" if key.is_empty() => return Err((400, "cannot set with empty key.".to_owned())),
        "set" => "agnhost-primary",
        "get" => "agnhost-replica",
        other => return Err((400, format!("unsupported cmd: '{other}'"))),
    };
    let ip = lookup(host).await.map_err(|code| (400, format!("{host}: {}", describe_error(code))))?;
    let address = SocketAddr::new(ip, book.backend_port);
    let result = get(address, &target(&command, &key, &request.value("value"))).await;
    result.map(|(_, body)| body).map_err(|reason| (417, format!("encountered error: {reason}")))
}
