//! Tests sessions against a real server, and against servers that misbehave.

use std::net::TcpListener;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use coracle_pki::{CertRequest, Usage};
use coracle_util::budget::Resource;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::*;
use crate::testing::FakeContainer;

/// A `redis-server` that requires a password and persists every write.
pub(crate) struct Server {
    program: PathBuf,
    directory: TempDir,
    host: String,
    port: u16,
    process: Option<Child>,
}

impl Server {
    pub(crate) async fn new() -> Option<Self> {
        let program = coracle_test_support::tool("redis-server")?;
        // With a dedicated address, nothing else takes the port while the server is down.
        let [a, b, c] = rand::random::<[u8; 3]>().map(|byte| byte.clamp(1, 254));
        let host =
            if cfg!(target_os = "linux") { format!("127.{a}.{b}.{c}") } else { "127.0.0.1".to_owned() };
        let port = TcpListener::bind((&*host, 0)).unwrap().local_addr().unwrap().port();
        let mut server = Self { program, directory: tempfile::tempdir().unwrap(), host, port, process: None };
        server.start().await;
        Some(server)
    }

    pub(crate) fn url(&self) -> String {
        format!("redis://:s3cret@{}:{}", self.host, self.port)
    }

    pub(crate) async fn start(&mut self) {
        let mut command = Command::new(&self.program);
        command.args(["--bind", &self.host, "--port", &self.port.to_string(), "--requirepass", "s3cret"]);
        command.args(["--appendonly", "yes", "--appendfsync", "always"]);
        self.process = Some(command.current_dir(&self.directory).stdout(Stdio::null()).spawn().unwrap());
        let context = context();
        // GET fails until the data is loaded.
        while async { open(&context, &self.url()).await?.get("ready".into()).await }.await.is_err() {
            assert_eq!(self.process.as_mut().unwrap().try_wait().unwrap(), None, "redis-server exited");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    pub(crate) fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            let _ = process.kill();
            let _ = process.wait();
        }
    }

    /// Runs a command on a new connection.
    pub(crate) async fn run(&self, command: Cmd) -> Value {
        open(&context(), &self.url()).await.unwrap().run(command, true).await.unwrap()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill();
    }
}

fn context() -> Arc<Context> {
    Context::new(FakeContainer::new(""))
}

async fn open(context: &Arc<Context>, url: &str) -> Result<Session, Error> {
    Session::open(Arc::clone(context), &Grants::default(), url.to_owned()).await
}

async fn execute(session: &Session, line: &str) -> Result<Vec<Element>, Error> {
    let mut words = line.split(' ');
    let name = words.next().unwrap().to_owned();
    session.execute(name, words.map(|word| word.as_bytes().to_vec()).collect()).await
}

/// The server's number for the session's connection. Unlike `execute`, this leaves the connection reusable.
async fn connection_id(session: &Session) -> i64 {
    integer(session.run(command("CLIENT", "ID"), false).await.unwrap()).unwrap()
}

#[tokio::test]
async fn verifies_the_certificate_of_a_tls_server() {
    let Some(server) = Server::new().await else { return };
    let container = FakeContainer::new("");
    let sans = vec![server.host.clone()];
    let request = CertRequest { cn: "redis".into(), org: None, sans, usage: Usage::Server };
    let credential = container.ca.issue(&request).unwrap();
    std::fs::write(server.directory.path().join("tls.crt"), &credential.cert_pem).unwrap();
    std::fs::write(server.directory.path().join("tls.key"), &credential.key_pem).unwrap();
    let port = TcpListener::bind((&*server.host, 0)).unwrap().local_addr().unwrap().port();
    let enable = "CONFIG SET tls-cert-file tls.crt tls-key-file tls.key tls-auth-clients no tls-port";
    execute(&open(&context(), &server.url()).await.unwrap(), &format!("{enable} {port}")).await.unwrap();

    let url = format!("rediss://:s3cret@{}:{port}", server.host);
    let increment = async |context| open(&context, &url).await?.increment("n".into()).await;
    assert_eq!(increment(Context::new(container)).await, Ok(1));
    let error = increment(context()).await.unwrap_err().to_string();
    assert!(error.contains("invalid peer certificate"), "{error}");
}

#[tokio::test]
async fn runs_commands() {
    let Some(server) = Server::new().await else { return };
    let session = open(&context(), &server.url()).await.unwrap();
    assert_eq!(session.get("a".into()).await, Ok(None));
    session.set("a".into(), vec![0, 255]).await.unwrap();
    assert_eq!(session.get("a".into()).await, Ok(Some(vec![0, 255])));
    assert_eq!(session.increment("a".into()).await, Err(Error::WrongType));
    assert_eq!(session.increment("n".into()).await, Ok(1));
    assert_eq!(session.add_members("s".into(), vec!["x".into(), "y".into()]).await, Ok(2));
    assert_eq!(session.remove_members("s".into(), vec!["x".into(), "z".into()]).await, Ok(1));
    assert_eq!(session.members("s".into()).await, Ok(vec!["y".to_owned()]));
    assert_eq!(session.get("s".into()).await, Err(Error::WrongType));
    assert_eq!(session.delete(vec!["a".into(), "s".into(), "missing".into()]).await, Ok(2));
    session.publish("news".into(), Vec::new()).await.unwrap();

    for line in ["MULTI", "MGET n missing", "INCR n", "PING"] {
        execute(&session, line).await.unwrap();
    }
    let expected =
        [Element::Binary(b"1".to_vec()), Element::Nil, Element::Integer(2), Element::Status("PONG".into())];
    assert_eq!(execute(&session, "EXEC").await.unwrap(), expected);
    assert!(execute(&session, "NOPE").await.unwrap_err().to_string().starts_with("ERR unknown command"));
}

// Threat model: Reused connections
#[tokio::test]
async fn reuses_connections_without_leaking_state() {
    let Some(server) = Server::new().await else { return };
    let context = context();
    let url = server.url();
    let first = open(&context, &url).await.unwrap();
    first.set("a".into(), b"1".to_vec()).await.unwrap();
    let id = connection_id(&first).await;
    drop(first);

    let error = open(&context, &url.replace("s3cret", "wr0ng")).await.err().unwrap().to_string();
    assert!(error.contains("authentication") && !error.contains("wr0ng"), "{error}");
    let other_database = open(&context, &format!("{url}/1")).await.unwrap();
    assert_eq!(other_database.get("a".into()).await, Ok(None));
    assert_eq!(connection_id(&open(&context, &url).await.unwrap()).await, id);

    for line in ["select 1", "MULTI", "SUBSCRIBE news"] {
        execute(&open(&context, &url).await.unwrap(), line).await.unwrap();
        let next = open(&context, &url).await.unwrap();
        assert_eq!(next.get("a".into()).await, Ok(Some(b"1".to_vec())), "{line}");
    }
}

#[tokio::test]
async fn reconnects_only_sessions_without_state() {
    let Some(mut server) = Server::new().await else { return };
    let context = context();
    let url = server.url();
    let plain = open(&context, &url).await.unwrap();
    let transaction = open(&context, &url).await.unwrap();
    execute(&transaction, "MULTI").await.unwrap();
    server.kill();
    assert!(plain.get("n".into()).await.is_err());
    server.start().await;
    for _ in 0..2 {
        assert!(execute(&transaction, "INCR n").await.is_err());
    }
    assert_eq!(plain.get("n".into()).await, Ok(None));
}

// Threat model: Hostile servers
#[tokio::test]
async fn hostile_replies_stay_within_the_memory_limit() {
    for (reply, expected) in [
        ("$9223372036854775807\r\n".to_owned(), "too large"),
        ("$2000000\r\n".to_owned(), "memory limit"),
        ("*100000\r\n".to_owned(), "memory limit"),
        ("*1\r\n".repeat(99), "nested too deeply"),
    ] {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let context = context();
        context.budget().set_limit(Resource::Memory, Some(1 << 20));
        let session = open(&context, &format!("redis://{}", listener.local_addr().unwrap())).await.unwrap();
        let (mut socket, _) = listener.accept().await.unwrap();
        let (result, ()) = tokio::join!(session.get("a".into()), async {
            socket.read_u8().await.unwrap();
            socket.write_all(reply.as_bytes()).await.unwrap();
        });
        let error = result.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");

        // Dropping the handle closes the connection and releases its memory.
        drop(session);
        let _ = socket.read_to_end(&mut Vec::new()).await;
        assert_eq!(context.budget().used(Resource::Memory), 0);
    }
}

#[tokio::test]
async fn limits_open_sessions() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let context = context();
    let url = format!("redis://{}", listener.local_addr().unwrap());
    let sessions = context.state::<Sessions>();
    let _others = sessions.permits.try_acquire_many(SESSIONS_MAX as u32 - 1).unwrap();
    let last = open(&context, &url).await.unwrap();
    assert_eq!(open(&context, &url).await.err(), Some(Error::TooManyConnections));
    drop(last);
    assert!(open(&context, &url).await.is_ok());
}
