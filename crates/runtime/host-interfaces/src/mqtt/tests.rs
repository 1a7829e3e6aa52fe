//! Tests publishing, subscribing and the outbox against Mosquitto.

use std::net::SocketAddr;

use coracle_pki::{CertRequest, Usage};
use coracle_test_support::Mosquitto;
use coracle_util::budget::Resource;
use futures::FutureExt as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::connection::Version;
use super::*;
use crate::testing::FakeContainer;

const ANONYMOUS: &str = "allow_anonymous true";

struct Fixture {
    server: Mosquitto,
    container: Arc<FakeContainer>,
}

impl Fixture {
    fn new() -> Option<Self> {
        let container = FakeContainer::new("");
        Some(Self { server: Mosquitto::new(container.root())?, container })
    }

    /// The context of a new container with the same volume.
    fn context(&self) -> Arc<Context> {
        Context::new(Arc::clone(&self.container) as _)
    }

    fn broker(&self) -> Broker {
        Broker::new(format!("mqtt://{}", self.server.address), String::new(), String::new(), 30).unwrap()
    }

    fn write(&self, name: &str, content: impl AsRef<[u8]>) -> String {
        let path = self.container.root().join(name);
        std::fs::write(&path, content).unwrap();
        path.display().to_string()
    }

    fn subscriber(&self) -> Subscriber {
        Subscriber::new(&self.context(), self.broker(), "test", "#", 2).unwrap()
    }

    /// Starts the broker, and waits until it has confirmed a subscription.
    async fn start_subscribed(&mut self, settings: &str) -> Subscriber {
        self.server.start(&format!("{ANONYMOUS}\n{settings}")).await;
        self.container.last_line.send_replace(String::new());
        let mut subscriber = self.subscriber();
        let mut log = self.container.last_line.subscribe();
        tokio::select! {
            _ = subscriber.receive() => panic!("unexpected message"),
            _ = log.wait_for(|line| line.starts_with("subscribed")) => {}
        }
        subscriber
    }
}

/// Stores messages with these topics and sizes in a new outbox. Each consists of its index.
async fn fill_outbox(
    container: &Arc<FakeContainer>,
    broker: SocketAddr,
    messages: &[(&str, usize)],
) -> Arc<Context> {
    let config = format!("[mqtt_outbox]\npath = '/outbox'\naddress = 'mqtt://{broker}'");
    std::fs::write(container.root().join("runtime-config.toml"), config).unwrap();
    std::fs::create_dir(container.root().join("data")).unwrap();
    let context = Context::new(Arc::clone(container) as _);
    let outbox = Outbox::of(&context).await.unwrap().unwrap();
    for (index, (topic, size)) in messages.iter().enumerate() {
        outbox.push((*topic).to_owned(), vec![index as u8; *size]).await.unwrap();
    }
    context
}

/// Waits until the outbox is empty, and this many messages are set aside.
async fn wait_for_set_aside(context: &Context, count: u64) {
    let is_settled = |usage: QueueUsage| (usage.outbox_messages, usage.set_aside_messages) == (0, count);
    let poll = async {
        while !QueueUsage::of(context).is_some_and(is_settled) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let result = tokio::time::timeout(Duration::from_secs(60), poll).await;
    assert!(result.is_ok(), "{:?}", QueueUsage::of(context));
}

async fn list_set_aside(context: &Context) -> Vec<serde_json::Value> {
    let lines = parking_lot::Mutex::new(Vec::new());
    let print = |line: String| {
        lines.lock().push(serde_json::from_str::<serde_json::Value>(&line).unwrap());
        std::future::ready(std::io::Result::Ok(())).boxed()
    };
    SetAside::of(context).await.unwrap().list(context, &print).await.unwrap();
    lines.lock().clone()
}

async fn publish(context: &Arc<Context>, broker: Broker, byte: u8, qos: QoS) -> Result<(), Error> {
    let session = Session::open(Arc::clone(context), &Grants::default(), broker).await?;
    session.publish("t".to_owned(), vec![byte], qos).await
}

async fn consume(subscriber: &mut Subscriber) -> u8 {
    let message = subscriber.receive().await;
    let byte = message.payload[0];
    message.acknowledge().await;
    byte
}

#[tokio::test]
async fn only_unacknowledged_messages_are_delivered_again() {
    let Some(mut test) = Fixture::new() else { return };
    let mut subscriber = test.start_subscribed("").await;
    let context = test.context();
    for qos in [QoS::AtMostOnce, QoS::ExactlyOnce, QoS::AtLeastOnce] {
        publish(&context, test.broker(), qos as u8, qos).await.unwrap();
        assert_eq!(consume(&mut subscriber).await, qos as u8);
    }
    publish(&context, test.broker(), 3, QoS::AtLeastOnce).await.unwrap();
    assert_eq!(subscriber.receive().await.payload, [3]);
    drop(subscriber);
    publish(&context, test.broker(), 4, QoS::AtLeastOnce).await.unwrap();
    let mut subscriber = test.subscriber();
    assert_eq!([consume(&mut subscriber).await, consume(&mut subscriber).await], [3, 4]);

    test.server.kill();
    let result = publish(&context, test.broker(), 5, QoS::AtLeastOnce).await;
    assert!(matches!(result, Err(Error::ConnectionFailed(_) | Error::Disconnected(_))), "{result:?}");
    test.server.start(ANONYMOUS).await;
    publish(&context, test.broker(), 5, QoS::AtLeastOnce).await.unwrap();
}

#[tokio::test]
async fn outbox_delivers_in_order_after_an_outage_and_a_restart() {
    let Some(mut test) = Fixture::new() else { return };
    let address = test.server.address;
    // Each message counts as 30 bytes.
    let config = format!("[mqtt_outbox]\npath = '/outbox'\naddress = 'mqtt://{address}'\nmax_bytes = 1200");
    test.write("runtime-config.toml", config);
    let pods = [test.context(), test.context()];
    for byte in 0..40 {
        publish(&pods[usize::from(byte % 2)], test.broker(), byte, QoS::AtMostOnce).await.unwrap();
    }
    let other_user = Broker { username: "other".to_owned(), ..test.broker() };
    for (broker, qos, expected) in [
        (test.broker(), QoS::AtLeastOnce, "outbox is full"),
        (test.broker(), QoS::ExactlyOnce, "QoS 2"),
        (other_user, QoS::AtLeastOnce, "credentials"),
    ] {
        let error = publish(&pods[0], broker, 99, qos).await.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
    let usage = QueueUsage::of(&pods[0]).unwrap();
    assert_eq!((usage.outbox_messages, usage.outbox_bytes, usage.outbox_failures), (40, 1200, 1));
    let task = OutboxDelivery::new(&pods[0], false);
    Session::open(Arc::clone(&pods[0]), &Grants::default(), test.broker()).await.unwrap();
    test.container.last_line.subscribe().wait_for(|line| line.contains("retrying")).await.unwrap();
    drop((task, pods));

    let mut subscriber = test.start_subscribed("").await;
    let context = test.context();
    let _task = OutboxDelivery::new(&context, true);
    for byte in 0..40 {
        assert_eq!(consume(&mut subscriber).await, byte);
    }
    publish(&context, test.broker(), 40, QoS::AtLeastOnce).await.unwrap();
    assert_eq!(consume(&mut subscriber).await, 40);
}

#[tokio::test]
async fn outbox_sets_aside_rejected_messages_and_retries_them() {
    let Some(mut test) = Fixture::new() else { return };
    let messages = [("t", 500), ("t", 1), ("denied", 1), ("t", 100), ("t", 1), ("denied", 2)];
    let context = fill_outbox(&test.container, test.server.address, &messages).await;

    // With MQTT 3.1.1, Mosquitto acknowledges and discards a denied message.
    let rules = test.write("acl", "topic read #\ntopic write t\n");
    let limits = "max_packet_size 200\nmessage_size_limit 50\nmax_inflight_messages 2";
    let mut subscriber = test.start_subscribed(&format!("acl_file {rules}\n{limits}")).await;
    let task = OutboxDelivery::new(&context, true);
    assert_eq!([consume(&mut subscriber).await, consume(&mut subscriber).await], [1, 4]);
    wait_for_set_aside(&context, 4).await;
    drop(task);

    let listed = list_set_aside(&context).await;
    let topics: Vec<_> = listed.iter().map(|message| message["topic"].as_str().unwrap()).collect();
    assert_eq!(topics, ["t", "denied", "t", "denied"]);
    let last = [listed[3]["id"].as_str().unwrap().to_owned()];
    SetAside::of(&context).await.unwrap().delete(&context, &last).await.unwrap();

    let mut subscriber = test.start_subscribed("").await;
    let context = test.context();
    let _task = OutboxDelivery::new(&context, true);
    for expected in [0, 2, 3] {
        assert_eq!(consume(&mut subscriber).await, expected);
    }
    wait_for_set_aside(&context, 0).await;
}

/// Serves one client like a broker that supports only MQTT 3.1.1, and disconnects on the topic `denied`.
async fn serve_as_old_broker(mut socket: tokio::net::TcpStream, received: &mut Vec<u8>) {
    let mut buffer = bytes::BytesMut::new();
    loop {
        let response = match rumqttc::Packet::read(&mut buffer, 1024) {
            Err(rumqttc::Error::InsufficientBytes(_)) => match socket.read_buf(&mut buffer).await {
                Ok(1..) => continue,
                _ => return,
            },
            Ok(rumqttc::Packet::Connect(connect)) if connect.protocol == rumqttc::Protocol::V4 => {
                [0x20, 2, 0, 0]
            }
            Ok(rumqttc::Packet::Publish(message)) if message.topic == "denied" => return,
            Ok(rumqttc::Packet::Publish(message)) => {
                received.push(message.payload[0]);
                [0x40, 2, 0, message.pkid as u8]
            }
            _ => {
                socket.write_all(&[0x20, 2, 0, 1]).await.unwrap();
                return;
            }
        };
        socket.write_all(&response).await.unwrap();
    }
}

#[tokio::test]
async fn outbox_falls_back_to_mqtt_3_and_sets_aside_what_disconnects() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let messages = [("denied", 1), ("t", 1), ("denied", 1), ("t", 1)];
    let context = fill_outbox(&FakeContainer::new(""), listener.local_addr().unwrap(), &messages).await;
    let _task = OutboxDelivery::new(&context, true);

    let mut received = Vec::new();
    let serve = async {
        while let Ok((socket, _)) = listener.accept().await {
            serve_as_old_broker(socket, &mut received).await;
        }
    };
    tokio::select! {
        () = serve => panic!("failed to accept"),
        () = wait_for_set_aside(&context, 2) => {}
    }
    assert_eq!(received, [1, 3]);
}

#[tokio::test]
async fn message_that_cannot_be_stored_is_not_set_aside() {
    let Some(mut test) = Fixture::new() else { return };
    let mut subscriber = test.start_subscribed("").await;
    let context = test.context();
    publish(&context, test.broker(), 0xff, QoS::AtLeastOnce).await.unwrap();
    let store = SetAside::of(&context).await.unwrap();
    assert!(!store.is_due(9) && store.is_due(10));

    // The container has neither `/data` nor key-value stores.
    let message = subscriber.receive().await;
    let error = store.add(&message).await.unwrap_err().to_string();
    assert!(error.contains("stays on the broker"), "{error}");
    assert_eq!(QueueUsage::of(&context).unwrap().set_aside_messages, 0);

    std::fs::create_dir(test.container.root().join("data")).unwrap();
    store.add(&message).await.unwrap();
    assert_eq!(list_set_aside(&context).await[0]["payloadBase64"], "/w==");
}

// Threat model: Guest TLS
#[tokio::test]
async fn verifies_the_broker_certificate_and_logs_in() {
    let Some(mut test) = Fixture::new() else { return };
    let sans = vec![test.server.address.ip().to_string()];
    let request = CertRequest { cn: "broker".into(), org: None, sans, usage: Usage::Both };
    let credential = test.container.ca.issue(&request).unwrap();
    let cert = test.write("tls.crt", &credential.cert_pem);
    let key = test.write("tls.key", &credential.key_pem);
    let users = test.write("users", "app:s3cret\n");
    assert!(
        std::process::Command::new("mosquitto_passwd")
            .args(["-U", &users])
            .output()
            .unwrap()
            .status
            .success()
    );
    test.server.start(&format!("certfile {cert}\nkeyfile {key}\npassword_file {users}")).await;

    let address = test.server.address;
    let attempt = async |context, password: &str| {
        let broker = Broker::new(format!("mqtts://{address}"), "app".into(), password.into(), 0)?;
        publish(&context, broker, 0, QoS::AtLeastOnce).await
    };
    let context = test.context();
    attempt(Arc::clone(&context), "s3cret").await.unwrap();
    assert!(attempt(context, "wrong").await.is_err());
    let error = attempt(Context::new(FakeContainer::new("")), "s3cret").await.unwrap_err().to_string();
    assert!(error.contains("invalid peer certificate"), "{error}");

    let ca = test.write("ca.crt", test.container.ca.ca_pem());
    let settings = format!("certfile {cert}\nkeyfile {key}\ncafile {ca}\nrequire_certificate true");
    test.server.start(&format!("{settings}\n{ANONYMOUS}")).await;
    for (host, is_accepted) in [("other".to_owned(), false), (address.ip().to_string(), true)] {
        let config = format!("[mqtt_client_tls.'{host}']\ncert_file = '/tls.crt'\nkey_file = '/tls.key'");
        test.write("runtime-config.toml", config);
        let result = attempt(test.context(), "").await;
        assert_eq!(result.is_ok(), is_accepted, "{result:?}");
    }
}

#[tokio::test]
async fn a_silent_broker_is_pinged_and_then_disconnected() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("mqtt://{}", listener.local_addr().unwrap());
    let broker = Broker::new(url, String::new(), String::new(), 60).unwrap();
    let container = FakeContainer::new("");
    let (connection, mut socket) =
        tokio::join!(connection::Connection::open(&*container, &broker, None, Version::V3), async {
            let (mut socket, _) = listener.accept().await.unwrap();
            socket.write_all(&[0x20, 2, 0, 0]).await.unwrap();
            socket
        });
    tokio::time::pause();
    assert_eq!(connection.unwrap().next_event().await.err().unwrap().kind(), std::io::ErrorKind::TimedOut);
    let mut sent = Vec::new();
    socket.read_to_end(&mut sent).await.unwrap();
    assert!(sent.ends_with(&[0xc0, 0]));
}

// Threat model: Hostile servers
#[tokio::test]
async fn large_mqtt_messages_wait_for_memory_unacknowledged() {
    let Some(mut test) = Fixture::new() else { return };
    let mut subscriber = test.start_subscribed("").await;
    let budget = test.container.budget();
    budget.set_limit(Resource::Memory, Some(1 << 20));
    let sender = Publisher::new(&Context::new(FakeContainer::new("")), test.broker(), Version::V3).unwrap();
    for qos in [QoS::AtMostOnce, QoS::AtLeastOnce] {
        sender.publish(vec![Publish::new("t", qos, vec![qos as u8; 2 << 20])]).await.unwrap();
    }
    let mut log = test.container.last_line.subscribe();
    tokio::select! {
        _ = subscriber.receive() => panic!("unexpected message"),
        _ = log.wait_for(|line| line.starts_with("failed to receive an MQTT message")) => {}
    }
    budget.set_limit(Resource::Memory, None);
    assert_eq!(subscriber.receive().await.payload.len(), 2 << 20);
    drop(subscriber);
    assert_eq!(consume(&mut test.subscriber()).await, 1);
}

// Threat model: Spin manifests
#[tokio::test]
async fn rejects_unlisted_brokers_and_invalid_topics() {
    let context = Context::new(FakeContainer::new(""));
    let broker = Broker::new("mqtt://broker".to_owned(), String::new(), String::new(), 0).unwrap();
    let grants = Grants { outbound_hosts: Some(coracle_spin::AllowedHosts::default()), ..Grants::default() };
    let denied = Session::open(Arc::clone(&context), &grants, broker.clone()).await;
    assert_eq!(denied.err(), Some(Error::ConnectionFailed("address mqtt://broker is not permitted".into())));
    let session = Session::open(context, &Grants::default(), broker).await.unwrap();
    for topic in ["", "a/#", "a\n", "\u{ffff}", &"a".repeat(65536)] {
        let error = session.publish(topic.to_owned(), Vec::new(), QoS::AtMostOnce).await.unwrap_err();
        assert!(error.to_string().starts_with("invalid MQTT topic"));
    }
}
