//! Verification and limits. The Python tests use sessions with sockets, asyncio and OpenSSL.

use coracle_util::budget::Resource;

use super::wit::Verification;
use super::*;
use crate::testing::FakeContainer;

struct Peer {
    certificate: String,
    identity: String,
}

fn peer(name: &str) -> Peer {
    let generated = rcgen::generate_simple_self_signed([name.to_owned()]).unwrap();
    let certificate = generated.cert.pem();
    Peer { identity: format!("{certificate}{}", generated.signing_key.serialize_pem()), certificate }
}

fn options(verification: Verification, trusted: &str) -> Options {
    Options {
        is_server: false,
        verification,
        trusted: trusted.to_owned(),
        identity: None,
        protocols: vec!["test".to_owned()],
        tls12: true,
        tls13: true,
    }
}

fn serving(server: &Peer) -> Options {
    Options { is_server: true, identity: Some(server.identity.clone()), ..options(Verification::None, "") }
}

/// Returns the client and the server after their handshake.
fn connect(client: &Options, server: &Options, name: Option<&str>) -> Result<[Session; 2], Error> {
    let context = Context::new(FakeContainer::new(""));
    let mut client = Session::start(&context, &Config::parse(&context, client)?, name.map(str::to_owned))?;
    let mut server = Session::start(&context, &Config::parse(&context, server)?, None)?;
    for _ in 0..3 {
        server.receive(&client.process()?.ciphertext);
        client.receive(&server.process()?.ciphertext);
    }
    Ok([client, server])
}

// Threat model: Guest TLS
#[test]
fn verifies_the_server_as_the_options_specify() {
    let server = peer("db.test");
    let other = peer("db.test");
    for (verification, trusted, name, is_accepted) in [
        (Verification::Name, &server.certificate, "db.test", true),
        (Verification::Name, &server.certificate, "other.test", false),
        (Verification::Name, &other.certificate, "db.test", false),
        (Verification::Name, &String::new(), "db.test", false),
        (Verification::Chain, &server.certificate, "other.test", true),
        (Verification::Chain, &other.certificate, "db.test", false),
        (Verification::Optional, &other.certificate, "db.test", false),
        (Verification::None, &String::new(), "other.test", true),
    ] {
        let result = connect(&options(verification, trusted), &serving(&server), Some(name));
        let case = format!("{verification:?} {name}");
        assert_eq!(result.is_ok(), is_accepted, "{case}");
        assert!(matches!(result, Ok(_) | Err(Error::Certificate(_))), "{case}");
    }
    let unnamed = connect(&options(Verification::Name, &server.certificate), &serving(&server), None);
    assert!(matches!(unnamed, Err(Error::Invalid(_))));
}

#[test]
fn server_can_require_a_client_certificate() {
    let client = peer("client.test");
    let server = Options {
        verification: Verification::Chain,
        trusted: client.certificate.clone(),
        ..serving(&peer("db.test"))
    };
    let anonymous = options(Verification::None, "");
    assert!(connect(&anonymous, &server, None).is_err());

    let identified = Options { identity: Some(client.identity), tls13: false, ..anonymous };
    let [_, server] = connect(&identified, &server, None).unwrap();
    let negotiated = server.negotiated().unwrap();
    assert_eq!(negotiated.chain[0].dns_names, ["client.test"]);
    assert_eq!(negotiated.protocol.as_deref(), Some("test"));
    assert!(!negotiated.is_tls13);
}

#[test]
fn transfers_data_until_it_is_closed() {
    let [mut client, mut server] =
        connect(&options(Verification::None, ""), &serving(&peer("a")), None).unwrap();
    client.send(&vec![7; 60_000]);
    client.close();
    server.receive(&client.process().unwrap().ciphertext);
    let output = server.process().unwrap();
    assert!(output.plaintext == vec![7; 60_000]);
    assert!(output.is_closed);
}

#[test]
fn failed_session_returns_its_alert_and_stays_failed() {
    let [mut client, mut server] =
        connect(&options(Verification::None, ""), &serving(&peer("a")), None).unwrap();
    client.send(b"data");
    let mut record = client.process().unwrap().ciphertext;
    record[6] ^= 1;
    server.receive(&record);
    assert!(matches!(server.process(), Err(Error::Protocol(_))));

    client.receive(&server.process().unwrap().ciphertext);
    assert!(matches!(client.process(), Err(Error::Protocol(_))));
    assert!(server.process().is_err());
}

// Threat model: Guest TLS
#[test]
fn bounds_queues_and_sessions() {
    let [mut client, mut server] =
        connect(&options(Verification::None, ""), &serving(&peer("a")), None).unwrap();
    for _ in 0..1000 {
        client.send(b"a");
        server.receive(&[0; 100]);
    }
    assert!(matches!(client.process(), Err(Error::Limit(_))));
    assert!(matches!(server.process(), Err(Error::Limit(_))));

    let context = Context::new(FakeContainer::new(""));
    let config = Config::parse(&context, &options(Verification::None, "")).unwrap();
    context.budget().set_limit(Resource::Memory, Some(1 << 20));
    let sessions: Result<Vec<_>, _> = (0..10).map(|_| Session::start(&context, &config, None)).collect();
    assert!(matches!(sessions, Err(Error::Limit(_))));
}
