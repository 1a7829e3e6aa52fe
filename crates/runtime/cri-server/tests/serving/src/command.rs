//! A WASI 0.3 command. Without arguments, it checks each interface and prints its name. With one, it hoards that kind
//! of object until it is stopped.

use std::mem::forget;

use futures::{FutureExt as _, join};
use wasip3::clocks::monotonic_clock;
use wasip3::exports::cli::run::Guest;
use wasip3::filesystem::types::{DescriptorFlags, ErrorCode, OpenFlags, PathFlags};
use wasip3::http::types::{Fields, Request};
use wasip3::sockets::types::{IpAddressFamily, IpSocketAddress, Ipv4SocketAddress, TcpSocket, UdpSocket};
use wasip3::wit_bindgen::StreamReader;
use wasip3::{wit_future, wit_stream};

const LOCALHOST: IpSocketAddress =
    IpSocketAddress::Ipv4(Ipv4SocketAddress { port: 0, address: (127, 0, 0, 1) });

wasip3::cli::command::export!(Command);

struct Command;

impl Guest for Command {
    async fn run() -> Result<(), ()> {
        if let Some(kind) = wasip3::cli::environment::get_arguments().get(1) {
            hoard(kind).await;
        }
        let before = monotonic_clock::now();
        monotonic_clock::wait_for(1_000_000).await;
        assert!(monotonic_clock::now() > before);
        assert_eq!(wasip3::random::random::get_random_bytes(16).len(), 16);
        print("clocks\n").await;
        files().await;
        print("files\n").await;
        tcp().await;
        udp().await;
        assert!(
            !wasip3::sockets::ip_name_lookup::resolve_addresses("localhost".into()).await.unwrap().is_empty()
        );
        print("sockets\n").await;
        Ok(())
    }
}

/// Returns a stream, and the future that writes `bytes` to it.
fn stream_of(bytes: Vec<u8>) -> (StreamReader<u8>, impl Future<Output = ()>) {
    let (mut writer, reader) = wit_stream::new();
    (reader, async move { assert!(writer.write_all(bytes).await.is_empty()) })
}

async fn print(text: &str) {
    let (stream, write) = stream_of(text.into());
    join!(write, wasip3::cli::stdout::write_via_stream(stream).into_future()).1.unwrap();
}

async fn files() {
    let (root, _) = wasip3::filesystem::preopens::get_directories().remove(0);
    let open = |path: &str, flags| {
        root.open_at(PathFlags::empty(), path.into(), flags, DescriptorFlags::READ | DescriptorFlags::WRITE)
    };
    root.create_directory_at("tmp/d".into()).await.unwrap();
    let file = open("tmp/d/f", OpenFlags::CREATE).await.unwrap();
    let content = vec![7; 200_000];
    let (stream, write) = stream_of(content.clone());
    join!(write, file.write_via_stream(stream, 0).into_future()).1.unwrap();
    assert_eq!(file.stat().await.unwrap().size, 200_000);
    assert_eq!(file.read_via_stream(0).0.collect().await, content);
    assert_eq!(std::fs::read("/tmp/d/f").unwrap(), content, "WASI 0.2 sees the same file");
    let directory =
        root.open_at(PathFlags::empty(), "tmp/d".into(), OpenFlags::DIRECTORY, DescriptorFlags::READ);
    assert_eq!(directory.await.unwrap().read_directory().0.collect().await[0].name, "f");
    assert!(matches!(open("tmp/absent", OpenFlags::empty()).await, Err(ErrorCode::NoEntry)));
}

async fn tcp() {
    let [listener, client] = [(); 2].map(|()| TcpSocket::create(IpAddressFamily::Ipv4).unwrap());
    listener.bind(LOCALHOST).unwrap();
    let mut connections = listener.listen().unwrap();
    client.connect(listener.get_local_address().unwrap()).await.unwrap();
    let server = connections.next().await.unwrap();
    let content = vec![9; 1_000_000];
    let (stream, write) = stream_of(content.clone());
    let ((), sent, received) = join!(write, client.send(stream).into_future(), server.receive().0.collect());
    assert!(sent.is_ok() && received == content);
}

async fn udp() {
    let [receiver, sender] = [(); 2].map(|()| UdpSocket::create(IpAddressFamily::Ipv4).unwrap());
    receiver.bind(LOCALHOST).unwrap();
    let send = async || {
        monotonic_clock::wait_for(10_000_000).await;
        sender.send(b"ping".to_vec(), Some(receiver.get_local_address().unwrap())).await.unwrap();
    };
    let (one, other, ()) = join!(receiver.receive(), receiver.receive(), async {
        send().await;
        send().await;
    });
    assert!(one.unwrap().0 == b"ping" && other.unwrap().0 == b"ping");
}

async fn hoard(kind: &str) {
    let headers = Fields::from_list(&[("a".into(), vec![b'a'; 60_000])]).unwrap();
    loop {
        match kind {
            "streams" => forget(wit_stream::new::<u8>()),
            "futures" => forget(wasip3::cli::stdin::read_via_stream()),
            "requests" => {
                let (writer, trailers) = wit_future::new(|| Ok(None));
                headers.append("b", b"").unwrap();
                forget((writer, Request::new(headers.clone(), None, trailers, None)));
            }
            _ => {
                let mut task = Box::pin(monotonic_clock::wait_for(u64::MAX / 2));
                assert!(task.as_mut().now_or_never().is_none());
                forget(task);
            }
        }
    }
}
