//! Spin's Redis interfaces, and the connections that Redis-backed key-value stores also use.
//!
//! Applications open a connection for every request, so a dropped handle returns its connection to the container's
//! [`Pool`], unless the guest has changed the connection's state.

mod address;
mod connection;
mod meter;
mod spin_v2;
mod spin_v3;
#[cfg(test)]
pub(crate) mod tests;

use std::sync::Arc;
use std::time::Duration;

use ::redis::{Arg, Cmd, Value, cmd};
use coracle_util::budget::{Exhausted, Reservation};
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore};
use wasmtime::component::Linker;

use crate::trace::TracedCall;
use crate::{CapabilitiesView, Context, Grants};
pub(crate) use address::Address;
use connection::Connection;
pub(crate) use connection::{Pool, command_bytes};

/// Maximum open handles per container. Further opens fail with `too-many-connections`.
const SESSIONS_MAX: usize = 256;
/// The memory of a handle and its address, in bytes.
const SESSION_BYTES: usize = 2 * address::URL_BYTES_MAX;
/// How long a command may take, including blocking commands. After that, it fails and its connection is closed.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);
/// Commands that affect later commands on the same connection.
const STATEFUL_COMMANDS: &str = "ASKING AUTH CLIENT DEBUG HELLO MONITOR MULTI PSUBSCRIBE PSYNC QUIT READONLY \
                                 READWRITE REPLCONF RESET SCRIPT SELECT SSUBSCRIBE SUBSCRIBE SYNC WATCH";

pub(crate) fn add_to_linker<T: CapabilitiesView>(linker: &mut Linker<T>) -> wasmtime::Result<()> {
    spin_v2::add_to_linker(linker)?;
    if linker.engine().get_concurrency_support() {
        spin_v3::add_to_linker(linker)?;
    }
    Ok(())
}

/// A Redis operation failed.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Error {
    /// The URL is malformed, or the component may not connect to it.
    #[error("invalid Redis URL: expected redis[s]://[[USER]:PASSWORD@]HOST[:PORT][/DATABASE]")]
    InvalidAddress,
    #[error("too many Redis connections")]
    TooManyConnections,
    #[error("the Redis value has an unexpected type")]
    WrongType,
    /// The server's error reply, which starts with a code such as `ERR`.
    #[error("{0}")]
    Rejected(String),
    /// The command may have taken effect.
    #[error("{0}")]
    Other(String),
}

impl From<Exhausted> for Error {
    fn from(error: Exhausted) -> Self {
        Self::Other(error.to_string())
    }
}

/// The connections that a container's guests have opened.
struct Sessions {
    pool: Pool,
    permits: Arc<Semaphore>,
}

impl Default for Sessions {
    fn default() -> Self {
        Self { pool: Pool::default(), permits: Arc::new(Semaphore::new(SESSIONS_MAX)) }
    }
}

/// An element of a reply to [`Session::execute`].
#[derive(Debug, PartialEq, Eq)]
enum Element {
    Nil,
    Status(String),
    Integer(i64),
    Binary(Vec<u8>),
}

/// A guest's connection handle. Its commands run one at a time.
#[derive(Clone)]
pub struct Session(Arc<Inner>);

struct Inner {
    context: Arc<Context>,
    address: Address,
    state: Mutex<State>,
    _permit: OwnedSemaphorePermit,
    _memory: Reservation,
}

struct State {
    connection: Option<Connection>,
    /// Whether one of [`STATEFUL_COMMANDS`] was sent. The connection is then neither replaced nor reused.
    is_stateful: bool,
}

impl Session {
    async fn open(context: Arc<Context>, grants: &Grants, url: String) -> Result<Self, Error> {
        let address = Address::parse(&url)?;
        drop(url);
        if !grants.allows_host(address.scheme(), &address.host, address.port) {
            return Err(Error::InvalidAddress);
        }
        let permits = Arc::clone(&context.state::<Sessions>().permits);
        let _permit = permits.try_acquire_owned().map_err(|_| Error::TooManyConnections)?;
        let _memory = context.reserve(SESSION_BYTES)?;
        let connection = context.state::<Sessions>().pool.take(&*context.container, &address).await?;
        let state = Mutex::new(State { connection: Some(connection), is_stateful: false });
        Ok(Self(Arc::new(Inner { context, address, state, _permit, _memory })))
    }

    async fn publish(&self, channel: String, payload: Vec<u8>) -> Result<(), Error> {
        self.run_typed(command("PUBLISH", (channel, payload))).await.map(drop)
    }

    async fn get(&self, key: String) -> Result<Option<Vec<u8>>, Error> {
        optional_bytes(self.run_typed(command("GET", key)).await?)
    }

    async fn set(&self, key: String, value: Vec<u8>) -> Result<(), Error> {
        self.run_typed(command("SET", (key, value))).await.map(drop)
    }

    async fn increment(&self, key: String) -> Result<i64, Error> {
        integer(self.run_typed(command("INCR", key)).await?)
    }

    async fn delete(&self, keys: Vec<String>) -> Result<u32, Error> {
        integer(self.run_typed(command("DEL", keys)).await?)
    }

    async fn add_members(&self, key: String, members: Vec<String>) -> Result<u32, Error> {
        integer(self.run_typed(command("SADD", (key, members))).await?)
    }

    async fn members(&self, key: String) -> Result<Vec<String>, Error> {
        let Value::Array(members) = self.run_typed(command("SMEMBERS", key)).await? else {
            return Err(Error::WrongType);
        };
        members.into_iter().map(text).collect()
    }

    async fn remove_members(&self, key: String, members: Vec<String>) -> Result<u32, Error> {
        integer(self.run_typed(command("SREM", (key, members))).await?)
    }

    /// Runs any command. Nested arrays in the reply are flattened, as in Spin.
    async fn execute(&self, name: String, arguments: Vec<Vec<u8>>) -> Result<Vec<Element>, Error> {
        let is_stateful = STATEFUL_COMMANDS.split(' ').any(|stateful| stateful.eq_ignore_ascii_case(&name));
        let request = command(&name, arguments);
        drop(name);
        let mut elements = Vec::new();
        flatten(self.run(request, is_stateful).await?, &mut elements)?;
        Ok(elements)
    }

    async fn run_typed(&self, command: Cmd) -> Result<Value, Error> {
        self.run(command, false).await.map_err(|error| match error {
            Error::Rejected(reply) if reply.starts_with("WRONGTYPE") || reply.contains("not an integer") => {
                Error::WrongType
            }
            error => error,
        })
    }

    async fn run(&self, command: Cmd, is_stateful: bool) -> Result<Value, Error> {
        let Inner { context, address, state, .. } = &*self.0;
        let _memory = context.reserve(command_bytes(&command))?;
        let call = TracedCall::start(context, "redis", operation(&command), None);
        let mut state = state.lock().await;
        let connection = match state.connection.take().filter(Connection::is_open) {
            Some(connection) => connection,
            // On a new connection, the rest of a transaction would run outside it, or in another database.
            None if state.is_stateful => {
                return Err(Error::Other("the Redis connection was lost".to_owned()));
            }
            None => context.state::<Sessions>().pool.take(&*context.container, address).await?,
        };
        state.is_stateful |= is_stateful;
        call.end(state.connection.insert(connection).run(&command, COMMAND_TIMEOUT).await)
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        let state = self.state.get_mut();
        if !state.is_stateful
            && let Some(connection) = state.connection.take()
        {
            self.context.state::<Sessions>().pool.put(connection);
        }
    }
}

/// Builds a command. It takes ownership of the arguments, so that only one copy remains.
pub(crate) fn command(name: &str, arguments: impl ::redis::ToRedisArgs) -> Cmd {
    let mut command = cmd(name);
    command.arg(arguments);
    command
}

/// The name of a command, unless the guest has included arguments in it.
fn operation(command: &Cmd) -> &str {
    let Some(Arg::Simple(name)) = command.args_iter().next() else { return "_OTHER" };
    std::str::from_utf8(name).ok().filter(|name| !name.contains(char::is_whitespace)).unwrap_or("_OTHER")
}

pub(crate) fn integer<T: TryFrom<i64>>(reply: Value) -> Result<T, Error> {
    let Value::Int(number) = reply else { return Err(Error::WrongType) };
    T::try_from(number).map_err(|_| Error::WrongType)
}

pub(crate) fn optional_bytes(reply: Value) -> Result<Option<Vec<u8>>, Error> {
    match reply {
        Value::Nil => Ok(None),
        Value::BulkString(bytes) => Ok(Some(bytes)),
        _ => Err(Error::WrongType),
    }
}

pub(crate) fn text(reply: Value) -> Result<String, Error> {
    optional_bytes(reply)?.and_then(|bytes| String::from_utf8(bytes).ok()).ok_or(Error::WrongType)
}

/// [`meter`] limits the depth of the recursion.
fn flatten(reply: Value, elements: &mut Vec<Element>) -> Result<(), Error> {
    let element = match reply {
        Value::Array(items) => return items.into_iter().try_for_each(|item| flatten(item, elements)),
        Value::Nil => Element::Nil,
        Value::Okay => Element::Status("OK".to_owned()),
        Value::SimpleString(status) => Element::Status(status),
        Value::Int(number) => Element::Integer(number),
        Value::BulkString(bytes) => Element::Binary(bytes),
        _ => return Err(Error::WrongType),
    };
    elements.push(element);
    Ok(())
}
