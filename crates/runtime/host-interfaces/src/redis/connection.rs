//! Connections to Redis servers, and a pool of idle ones.
//!
//! A connection runs one command at a time, so an oversized reply or a canceled command affects no other caller.
//! Commands are never repeated.

use std::fmt::Display;
use std::sync::Arc;
use std::time::{Duration, Instant};

use coracle_util::io::BoxIo;
use parking_lot::Mutex;
use redis::aio::MultiplexedConnection;
use redis::{Arg, AsyncConnectionConfig, Cmd, Value};
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use super::meter::{Meter, Metered};
use super::{Address, Error};
use crate::{Container, spawn};

/// Timeout for connecting, the TLS handshake and authentication together.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum idle connections in a pool. Beyond that, the one that has been idle the longest is closed.
const IDLE_MAX: usize = 32;
/// Older connections are not reused, so that changed endpoints, passwords and policies apply.
const AGE_MAX: Duration = Duration::from_secs(30);
/// A connection that has carried a larger message, in bytes, is not reused. This releases its buffers.
const REUSED_MESSAGE_BYTES_MAX: u64 = 64 << 10;
/// The memory of a command's argument besides its content, in bytes.
const ARGUMENT_BYTES: usize = 32;

/// Idle connections, with the most recently used last.
#[derive(Default)]
pub(crate) struct Pool(Mutex<Vec<Connection>>);

impl Pool {
    /// Returns an idle connection with the same server, credentials and database, or opens one.
    pub(crate) async fn take(
        &self,
        container: &dyn Container,
        address: &Address,
    ) -> Result<Connection, Error> {
        if let Some(connection) = self.take_idle(address) {
            return Ok(connection);
        }
        let opened = timeout(CONNECT_TIMEOUT, Connection::open(container, address)).await;
        opened.map_err(|_| connect_error(address, "timed out"))?
    }

    fn take_idle(&self, address: &Address) -> Option<Connection> {
        let mut idle = self.0.lock();
        idle.retain(Connection::is_reusable);
        let index = idle.iter().rposition(|connection| connection.address == *address)?;
        Some(idle.remove(index))
    }

    /// Returns a connection whose state is unchanged.
    pub(crate) fn put(&self, connection: Connection) {
        let mut idle = self.0.lock();
        if connection.is_reusable() {
            if idle.len() == IDLE_MAX {
                idle.remove(0);
            }
            idle.push(connection);
        } else if connection.is_awaiting_reply {
            // If the server has vanished, each of its other connections would cost a timeout.
            idle.retain(|other| other.address != connection.address);
        }
    }
}

/// An authenticated connection. Dropping it closes it.
pub(crate) struct Connection {
    address: Address,
    client: MultiplexedConnection,
    /// Ends when the server closes the connection.
    driver: AbortOnDropHandle<()>,
    meter: Arc<Mutex<Meter>>,
    opened_at: Instant,
    /// Remains set if a command is canceled or gets no reply.
    is_awaiting_reply: bool,
}

impl Connection {
    async fn open(container: &dyn Container, address: &Address) -> Result<Self, Error> {
        let meter = Arc::new(Mutex::new(Meter::new(container.budget())?));
        let io = connect(container, address).await.map_err(|error| connect_error(address, error))?;
        let io = Metered::new(io, Arc::clone(&meter));
        let login = address.login();
        let config = AsyncConnectionConfig::new().set_response_timeout(None);
        // The full error can include the server's reply to AUTH, which can quote the password.
        let (client, driver) = MultiplexedConnection::new_with_config(&login, io, config)
            .await
            .map_err(|error| connect_error(address, error.category()))?;
        Ok(Self {
            address: address.clone(),
            client,
            driver: spawn(container, Box::pin(driver)),
            meter,
            opened_at: Instant::now(),
            is_awaiting_reply: false,
        })
    }

    /// Sends a command and returns its reply, which stays charged while the connection exists.
    pub(crate) async fn run(&mut self, command: &Cmd, time_limit: Duration) -> Result<Value, Error> {
        self.meter.lock().begin_command(command_bytes(command) as u64)?;
        self.is_awaiting_reply = true;
        let reply = match timeout(time_limit, self.client.send_packed_command(command)).await {
            Ok(reply) => reply.map_err(|error| error.to_string()),
            Err(_) => Err("timed out".to_owned()),
        };
        let reply = reply.map_err(|cause| {
            // Otherwise, a blocking command would keep waiting on the server.
            self.driver.abort();
            Error::Other(format!("failed to run Redis command: {cause}"))
        })?;
        self.is_awaiting_reply = false;
        reply.extract_error().map_err(|error| {
            Error::Rejected(format!(
                "{} {}",
                error.code().unwrap_or("ERR"),
                error.detail().unwrap_or_default()
            ))
        })
    }

    pub(super) fn is_open(&self) -> bool {
        !self.is_awaiting_reply && !self.driver.is_finished()
    }

    fn is_reusable(&self) -> bool {
        self.is_open()
            && self.opened_at.elapsed() < AGE_MAX
            && self.meter.lock().largest_message() <= REUSED_MESSAGE_BYTES_MAX
    }
}

/// The memory of a command, in bytes.
pub(crate) fn command_bytes(command: &Cmd) -> usize {
    let content = |argument: Arg<&[u8]>| if let Arg::Simple(bytes) = argument { bytes.len() } else { 0 };
    command.args_iter().map(|argument| content(argument) + ARGUMENT_BYTES).sum()
}

async fn connect(container: &dyn Container, address: &Address) -> std::io::Result<BoxIo> {
    let io = container.connect(&address.host, address.port).await?;
    if !address.uses_tls {
        return Ok(io);
    }
    crate::tls::handshake(io, &address.host, container.tls_config().await?).await
}

fn connect_error(address: &Address, cause: impl Display) -> Error {
    Error::Other(format!("failed to connect to Redis at {}:{}: {cause}", address.host, address.port))
}
