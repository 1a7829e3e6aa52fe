//! `guestbook`: a key-value store with a primary, replicas and a frontend.

use std::cell::RefCell;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::time::Duration;

use serde_json::{Map, Value, json};
use wstd::runtime::spawn;
use wstd::task::sleep;

use crate::Outcome;
use crate::flags::Flags;
use crate::host::exit;
use crate::http::{Request, Response, get, serve};
use crate::log::log;
use crate::net::{Connection, lookup, why};

/// Maximum number of attempts to register with the primary.
const TRIES_MAX: u32 = 15;
const TRY_PERIOD: Duration = Duration::from_secs(1);
/// Maximum number of registered replicas.
const REPLICAS_MAX: usize = 64;

struct Guestbook {
    /// The port that the primary and the replicas listen on.
    backend_port: u16,
    values: RefCell<Map<String, Value>>,
    replicas: RefCell<Vec<IpAddr>>,
}

/// `guestbook [--http-port 80] [--backend-port 6379] [--replicaof HOST]`
pub async fn main(args: &[String]) -> Outcome {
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
        async move { answer(&book, &request).await }
    })
    .await
}

/// Registers this process as a replica of `primary`.
async fn register(book: Rc<Guestbook>, primary: String) {
    for _ in 0..TRIES_MAX {
        match registered(&book, &primary).await {
            Ok(values) => {
                book.values.borrow_mut().extend(values);
                return log!("Registered to node: {primary}");
            }
            Err(why) => log!("cannot register at {primary}: {why}; trying again"),
        }
        sleep(TRY_PERIOD.into()).await;
    }
    log!("Timed out while registering to primary.");
    exit(1)
}

async fn registered(book: &Guestbook, primary: &str) -> Result<Map<String, Value>, String> {
    let ip = lookup(primary).await.map_err(why)?;
    let address = SocketAddr::new(ip, book.backend_port);
    // Advertise the source address of a connection to the primary.
    let own = Connection::to(address).await.map_err(why)?.own();
    let own = own.ok_or("this end has no address")?.ip();
    let (_, text) = get(address, &format!("/register?host={own}")).await?;
    let answer: Value = serde_json::from_str(&text).map_err(|error| format!("{text:?}: {error}"))?;
    answer["data"].as_object().cloned().ok_or_else(|| format!("{text:?} has no data"))
}

async fn answer(book: &Guestbook, request: &Request) -> Response {
    log!("{} {}", request.method, request.target);
    let path = request.path();
    let done = match path.as_str() {
        "/register" => add_replica(book, &request.value("host")),
        "/get" => Ok(json!({ "data": value(book, &request.value("key")) }).to_string()),
        "/set" => set(book, request.value("key"), request.value("value")).await,
        "/guestbook" => forward(book, request).await,
        _ => Err((404, "404 page not found".to_owned())),
    };
    done.map_or_else(|(status, why)| Response::new(status, why + "\n"), Response::ok)
}

/// A response body, or an HTTP status and error message.
type Answer = Result<String, (u16, String)>;

fn add_replica(book: &Guestbook, host: &str) -> Answer {
    let host = host.parse().map_err(|_| (400, format!("invalid host {host:?}")))?;
    let mut replicas = book.replicas.borrow_mut();
    if !replicas.contains(&host) {
        if replicas.len() >= REPLICAS_MAX {
            return Err((417, "there are too many replicas".to_owned()));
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

async fn set(book: &Guestbook, key: String, value: String) -> Answer {
    if key.is_empty() {
        return Err((400, "cannot set with empty key.".to_owned()));
    }
    let target = target("set", &key, &value);
    book.values.borrow_mut().insert(key, json!(value));
    let replicas = book.replicas.borrow().clone();
    for replica in replicas {
        get(SocketAddr::new(replica, book.backend_port), &target).await.map_err(|why| {
            (417, format!("encountered error while propagating to replica '{replica}': {why}"))
        })?;
    }
    Ok(json!({ "message": "Updated" }).to_string())
}

fn target(command: &str, key: &str, value: &str) -> String {
    let mut query = form_urlencoded::Serializer::new(String::new());
    format!("/{command}?{}", query.append_pair("key", key).append_pair("value", value).finish())
}

/// Forwards writes to the primary and reads to a replica.
async fn forward(book: &Guestbook, request: &Request) -> Answer {
    let (command, key) = (request.value("cmd").to_lowercase(), request.value("key"));
    let host = match command.as_str() {
        "set" if key.is_empty() => return Err((400, "cannot set with empty key.".to_owned())),
        "set" => "agnhost-primary",
        "get" => "agnhost-replica",
        other => return Err((400, format!("unsupported cmd: '{other}'"))),
    };
    let ip = lookup(host).await.map_err(|code| (400, format!("{host}: {}", why(code))))?;
    let address = SocketAddr::new(ip, book.backend_port);
    let answered = get(address, &target(&command, &key, &request.value("value"))).await;
    answered.map(|(_, body)| body).map_err(|why| (417, format!("encountered error: {why}")))
}
