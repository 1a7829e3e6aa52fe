//! The handler that uses the synchronous interfaces.

use wasip2::exports::http::incoming_handler::Guest;
use wasip2::http::types::{Fields, IncomingRequest, OutgoingBody, OutgoingResponse, ResponseOutparam};
use wasip2::sockets::{instance_network, network, tcp_create_socket};

use self::bindings::fermyon::spin::key_value::Store;
use self::bindings::fermyon::spin::{postgres, rdbms_types, redis, sqlite, variables};
use self::bindings::wasi::blobstore::{blobstore, types as blob};
use self::bindings::wasi::keyvalue::{atomics, store};
use self::bindings::wasi::logging::logging;
use crate::{CREATE_TABLE, Error, common, describe, text};

mod bindings {
    wit_bindgen::generate!({ with: { "wasi:io/streams@0.2.0": wasip2::io::streams }, generate_all });
}

wasip2::http::proxy::export!(Handler);

struct Handler;

impl Guest for Handler {
    fn handle(request: IncomingRequest, out: ResponseOutparam) {
        let result = describe(run(&request));
        let response = OutgoingResponse::new(Fields::new());
        let body = response.body().unwrap();
        ResponseOutparam::set(out, Ok(response));
        body.write().unwrap().blocking_write_and_flush(result.as_bytes()).unwrap();
        OutgoingBody::finish(body, None).unwrap();
    }
}

fn run(request: &IncomingRequest) -> Result<String, Error> {
    let target = request.path_with_query().unwrap_or_default();
    let words: Vec<_> = target.split_once('?').unwrap_or_default().1.split(',').collect();
    Ok(match words[..] {
        ["get", store, key] => text(Store::open(store)?.get(key)?),
        ["set", store, key, value] => {
            Store::open(store)?.set(key, value.as_bytes()).map(|()| value.into())?
        }
        ["delete", store, key] => {
            let store = Store::open(store)?;
            store.delete(key)?;
            store.exists(key)?.to_string()
        }
        ["keys", store] => Store::open(store)?.get_keys()?.join(" "),
        ["increment", name, key] => atomics::increment(&store::open(name)?, key, 1)?.to_string(),
        ["swap", name, key] => increment_by_swapping(&store::open(name)?, key)?.to_string(),
        ["fill", name, key, bytes] => {
            let bucket = store::open(name)?;
            bucket.set(key, &vec![b'x'; bytes.parse()?])?;
            bucket.get(key)?.unwrap_or_default().len().to_string()
        }
        ["time", operation, name, count] => median_latency(&store::open(name)?, operation, count.parse()?)?,
        ["variable", name] => variables::get(name)?,
        ["header", name] => text(request.headers().get(name).pop()),
        ["sqlite", name] => {
            let database = sqlite::Connection::open(name)?;
            database.execute(CREATE_TABLE, &[])?;
            database.execute("INSERT INTO visits VALUES (?)", &[sqlite::Value::Text("note".into())])?;
            database.execute("SELECT * FROM visits", &[])?.rows.len().to_string()
        }
        ["redis", url] => redis::Connection::open(url)?.incr("visits")?.to_string(),
        ["postgres", url] => {
            let database = postgres::Connection::open(url)?;
            database.execute(CREATE_TABLE, &[])?;
            database.execute(
                "INSERT INTO visits VALUES ($1)",
                &[rdbms_types::ParameterValue::Str("note".into())],
            )?;
            database.query("SELECT * FROM visits", &[])?.rows.len().to_string()
        }
        ["blob", name, content] => store_and_read_blob(name, content)?,
        ["log", message] => {
            logging::log(logging::Level::Warn, "guest", message);
            "logged".into()
        }
        ["connect", address] => connect(address.parse()?)?,
        _ => common(&words)?,
    })
}

fn connect(to: std::net::SocketAddrV4) -> Result<String, Error> {
    let socket = tcp_create_socket::create_tcp_socket(network::IpAddressFamily::Ipv4)?;
    let address = network::Ipv4SocketAddress { port: to.port(), address: to.ip().octets().into() };
    socket.start_connect(&instance_network::instance_network(), network::IpSocketAddress::Ipv4(address))?;
    socket.subscribe().block();
    socket.finish_connect()?;
    Ok("connected".into())
}

fn median_latency(bucket: &store::Bucket, operation: &str, count: usize) -> Result<String, Error> {
    let mut latencies = Vec::new();
    for _ in 0..count {
        let start = std::time::Instant::now();
        match operation {
            "set" => bucket.set("timed", &[b'x'; 100])?,
            _ => drop(bucket.get("timed")?),
        }
        latencies.push(start.elapsed());
    }
    latencies.sort();
    Ok(latencies[count / 2].as_micros().to_string())
}

fn increment_by_swapping(bucket: &store::Bucket, key: &str) -> Result<u64, Error> {
    let mut snapshot = atomics::Cas::new(bucket, key)?;
    loop {
        let next = text(snapshot.current()?).parse().unwrap_or(0) + 1;
        match atomics::swap(snapshot, format!("{next}").as_bytes()) {
            Ok(()) => return Ok(next),
            Err(atomics::CasError::CasFailed(newer)) => snapshot = newer,
            Err(error) => return Err(error.into()),
        }
    }
}

fn store_and_read_blob(name: &str, content: &str) -> Result<String, Error> {
    let container = blobstore::create_container("photos").or_else(|_| blobstore::get_container("photos"))?;
    let value = blob::OutgoingValue::new_outgoing_value();
    container.write_data(name, &value)?;
    value.outgoing_value_write_body()?.blocking_write_and_flush(content.as_bytes())?;
    blob::OutgoingValue::finish(value)?;
    Ok(text(Some(blob::IncomingValue::incoming_value_consume_sync(container.get_data(
        name,
        0,
        u64::MAX,
    )?)?)))
}
