//! A key-value store in a Redis or Valkey database.
//!
//! Each key is a Redis string with the same name, without a prefix, as in Spin's Redis store. Every operation is one
//! command, which is never repeated.

use std::sync::Arc;
use std::time::Duration;

use ::redis::{Cmd, Value};
use async_trait::async_trait;
use coracle_util::budget::{Reservation, Resource};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::store::{Error, KeyPage, Store};
use crate::Container;
use crate::redis::{Address, Pool, command, command_bytes, integer, optional_bytes, text};

/// Maximum commands in flight, each of which occupies a connection. Further operations wait.
const CONNECTIONS_MAX: usize = 32;
/// How long an operation waits for its turn, and then for its reply, before it fails.
const TIMEOUT: Duration = Duration::from_secs(10);
/// How many keys the server examines for one page.
const KEYS_PER_PAGE: u32 = 500;
/// The cursor of SCAN before the first page and after the last.
const END_CURSOR: &str = "0";
/// Sets `KEYS[1]` to `ARGV[1]` if its value is `ARGV[2]`, or if it is missing and there is no `ARGV[2]`.
const SWAP_SCRIPT: &str = "if redis.call('GET', KEYS[1]) ~= (ARGV[2] or false) then return 0 end \
                           redis.call('SET', KEYS[1], ARGV[1]) return 1";

pub(super) struct RedisStore {
    container: Arc<dyn Container>,
    address: Address,
    pool: Pool,
    turns: Semaphore,
}

impl RedisStore {
    /// Creates a store that connects on first use.
    pub(super) fn new(container: Arc<dyn Container>, url: &str) -> Result<Self, Error> {
        let address = Address::parse(url).map_err(Error::other)?;
        Ok(Self { container, address, pool: Pool::default(), turns: Semaphore::new(CONNECTIONS_MAX) })
    }

    async fn run(&self, command: Cmd) -> Result<Value, Error> {
        let _memory = self.container.budget().reserve(Resource::Memory, command_bytes(&command) as u64)?;
        let turn = timeout(TIMEOUT, self.turns.acquire()).await;
        let _turn = turn.map_err(|_| Error::other("timed out waiting for a Redis connection"))?;
        let mut connection = self.pool.take(&*self.container, &self.address).await.map_err(Error::other)?;
        let reply = connection.run(&command, TIMEOUT).await;
        self.pool.put(connection);
        reply.map_err(Error::other)
    }

    async fn run_for_integer(&self, command: Cmd) -> Result<i64, Error> {
        integer(self.run(command).await?).map_err(Error::other)
    }
}

#[async_trait]
impl Store for RedisStore {
    async fn get(&self, key: &str, memory: &mut Reservation) -> Result<Option<Vec<u8>>, Error> {
        let value = optional_bytes(self.run(command("GET", key)).await?).map_err(Error::other)?;
        memory.grow(value.as_ref().map_or(0, Vec::len) as u64)?;
        Ok(value)
    }

    async fn exists(&self, key: &str) -> Result<bool, Error> {
        Ok(self.run_for_integer(command("EXISTS", key)).await? > 0)
    }

    async fn set(&self, key: &str, value: Vec<u8>) -> Result<(), Error> {
        self.run(command("SET", (key, value))).await.map(drop)
    }

    async fn delete(&self, key: &str) -> Result<(), Error> {
        self.run(command("DEL", key)).await.map(drop)
    }

    /// A key can appear on more than one page if the database shrinks meanwhile.
    async fn keys(&self, cursor: Option<&str>, memory: &mut Reservation) -> Result<KeyPage, Error> {
        let reply = self.run(command("SCAN", (cursor.unwrap_or(END_CURSOR), "COUNT", KEYS_PER_PAGE))).await?;
        let page = parse_page(reply).ok_or_else(|| Error::other("invalid reply to SCAN"))?;
        memory.grow(page.keys.iter().map(|key| (size_of::<String>() + key.len()) as u64).sum())?;
        Ok(page)
    }

    async fn increment(&self, key: &str, delta: i64) -> Result<i64, Error> {
        self.run_for_integer(command("INCRBY", (key, delta))).await
    }

    async fn swap(&self, key: &str, expected: Option<Vec<u8>>, value: Vec<u8>) -> Result<bool, Error> {
        Ok(self.run_for_integer(command("EVAL", (SWAP_SCRIPT, 1_u32, key, value, expected))).await? == 1)
    }
}

/// Omits keys that are not UTF-8, which guests cannot name.
fn parse_page(reply: Value) -> Option<KeyPage> {
    let Value::Array(parts) = reply else { return None };
    let Ok([cursor, Value::Array(keys)]) = <[Value; 2]>::try_from(parts) else { return None };
    let cursor = Some(text(cursor).ok()?).filter(|cursor| cursor != END_CURSOR);
    Some(KeyPage { keys: keys.into_iter().filter_map(|key| text(key).ok()).collect(), cursor })
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use futures::future::join_all;
    use tokio::io::AsyncReadExt;

    use super::*;
    use crate::redis::tests::Server;
    use crate::testing::FakeContainer;

    fn open(url: &str) -> (RedisStore, Reservation) {
        let store = RedisStore::new(FakeContainer::new(""), url).unwrap();
        let memory = store.container.budget().empty(Resource::Memory);
        (store, memory)
    }

    #[tokio::test]
    async fn stores_plain_strings_and_lists_them_in_pages() {
        let Some(server) = Server::new().await else { return };
        let (store, mut memory) = open(&server.url());
        let pairs: Vec<_> = (0..1500).flat_map(|n| [format!("key-{n}"), "value".to_owned()]).collect();
        server.run(command("MSET", pairs)).await;
        assert_eq!(store.get("key-7", &mut memory).await, Ok(Some(b"value".to_vec())));
        assert_eq!(memory.amount(), 5);
        store.set("key-7", vec![0, 255]).await.unwrap();
        assert_eq!(server.run(command("GET", "key-7")).await, Value::BulkString(vec![0, 255]));
        store.delete("key-8").await.unwrap();
        assert_eq!((store.exists("key-7").await, store.exists("key-8").await), (Ok(true), Ok(false)));

        let mut page = store.keys(None, &mut memory).await.unwrap();
        assert!(page.cursor.is_some());
        let mut keys = HashSet::new();
        loop {
            keys.extend(page.keys);
            let Some(cursor) = page.cursor else { break };
            page = store.keys(Some(&cursor), &mut memory).await.unwrap();
        }
        assert_eq!(keys.len(), 1499);
    }

    #[tokio::test]
    async fn increments_and_swaps_atomically() {
        let Some(server) = Server::new().await else { return };
        let (store, _) = open(&server.url());
        join_all((0..100).map(|_| store.increment("count", 2))).await;
        assert_eq!(store.increment("count", -1).await, Ok(199));

        let swaps = join_all((0..10).map(|_| store.swap("lock", None, Vec::new()))).await;
        assert_eq!(swaps.iter().filter(|swapped| **swapped == Ok(true)).count(), 1);
        assert_eq!(store.swap("missing", Some(Vec::new()), vec![1]).await, Ok(false));
        assert_eq!(store.swap("lock", Some(vec![1]), vec![2]).await, Ok(false));
        assert_eq!(store.swap("lock", Some(Vec::new()), vec![2]).await, Ok(true));
        assert!(store.increment("lock", 1).await.is_err());
    }

    #[tokio::test]
    async fn fails_while_the_server_is_down_and_recovers() {
        let Some(mut server) = Server::new().await else { return };
        let (store, mut memory) = open(&server.url());
        assert_eq!(store.increment("count", 1).await, Ok(1));
        server.kill();
        assert!(store.get("count", &mut memory).await.is_err());
        assert!(store.exists("count").await.is_err());
        assert!(store.keys(None, &mut memory).await.is_err());
        let error = store.increment("count", 1).await.unwrap_err().to_string();
        assert!(error.contains("failed to connect") && !error.contains("s3cret"), "{error}");
        server.start().await;
        assert_eq!(store.increment("count", 1).await, Ok(2));
    }

    #[tokio::test]
    async fn does_not_repeat_a_write_that_got_no_reply() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (store, _) = open(&format!("redis://{}", listener.local_addr().unwrap()));
        let close_after_command = async {
            listener.accept().await.unwrap().0.read_u8().await.unwrap();
            listener.accept().await
        };
        tokio::select! {
            biased;
            _ = close_after_command => panic!("the store reconnected"),
            result = store.increment("count", 1) => assert!(result.is_err()),
        }
    }
}
