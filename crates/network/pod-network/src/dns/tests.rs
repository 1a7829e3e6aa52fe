//! Queries with their expected responses as text, and malformed messages.

use std::str::FromStr as _;

use hickory_proto::op::{Edns, Message, MessageType, OpCode, Query as QuestionEntry};
use hickory_proto::rr::{DNSClass, Record};

use super::*;
use crate::fixtures::{ip, names};
use crate::names::{NamedEndpoint, PortNames, ServiceNames};

/// The authority section of every negative response.
const ABSENT: &str =
    "| cluster.local. SOA ns.dns.cluster.local. hostmaster.cluster.local. 1700000000 7200 1800 86400 30";
const ID: u16 = 0;

fn question(name: &str, kind: &str) -> Message {
    let mut message = Message::new(ID, MessageType::Query, OpCode::Query);
    message.metadata.recursion_desired = true;
    message.add_query(QuestionEntry::query(
        Name::from_ascii(name).unwrap(),
        RecordType::from_str(kind).unwrap(),
    ));
    message
}

fn send(message: &Message, transport: Transport) -> Reply {
    respond(&names(), &message.to_vec().unwrap(), transport)
}

fn answer(message: &Message) -> Message {
    let Reply::Message(bytes) = send(message, Transport::Udp) else {
        panic!("expected a response to {message}")
    };
    Message::from_vec(&bytes).unwrap()
}

/// Renders the response code and the sections, omitting the usual owner name and TTL.
fn text(message: &Message) -> String {
    let asked = message.queries[0].name();
    let record = |record: &Record| {
        let owner = if record.name == *asked { String::new() } else { format!("{} ", record.name) };
        let ttl = if record.ttl == 30 { String::new() } else { format!("{} ", record.ttl) };
        format!("{owner}{ttl}{} {}", record.record_type(), record.data)
    };
    let mut words = vec![format!("{:?}", message.metadata.response_code)];
    words.extend(message.answers.iter().map(record));
    for section in [&message.authorities, &message.additionals] {
        if !section.is_empty() {
            words.push("|".to_owned());
            words.extend(section.iter().map(record));
        }
    }
    words.join(" ")
}

#[test]
fn responses_match_coredns() {
    let authority = ABSENT.replace("| cluster.local.", "NoError");
    // A dash stands for a response with only the SOA record.
    let rows = [
        ("web.default.svc.cluster.local.", "A", "NoError A 10.0.0.9"),
        ("WEB.default.svc.Cluster.local.", "A", "NoError A 10.0.0.9"),
        ("web.default.svc.cluster.local.", "AAAA", "NoError -"),
        ("web.default.svc.cluster.local.", "TXT", "NoError -"),
        ("web.default.svc.cluster.local.", "HTTPS", "NoError -"),
        ("nope.default.svc.cluster.local.", "A", "NXDomain -"),
        ("nope.default.svc.cluster.local.", "AAAA", "NXDomain -"),
        ("cluster.local.", "A", "NoError -"),
        ("svc.cluster.local.", "A", "NoError -"),
        ("default.svc.cluster.local.", "A", "NoError -"),
        ("nowhere.svc.cluster.local.", "A", "NXDomain -"),
        ("else.cluster.local.", "A", "NXDomain -"),
        (
            "web.default.svc.cluster.local.",
            "SRV",
            "NoError SRV 0 100 80 web.default.svc.cluster.local. | A 10.0.0.9",
        ),
        (
            "_http._tcp.web.default.svc.cluster.local.",
            "SRV",
            "NoError SRV 0 100 80 web.default.svc.cluster.local. | web.default.svc.cluster.local. A 10.0.0.9",
        ),
        ("_http._udp.web.default.svc.cluster.local.", "SRV", "NXDomain -"),
        ("db.data.svc.cluster.local.", "A", "NoError A 10.128.0.2 A 10.128.0.3"),
        (
            "_sql._tcp.db.data.svc.cluster.local.",
            "SRV",
            "NoError SRV 0 50 5432 db-0.db.data.svc.cluster.local. \
             SRV 0 50 5432 10-128-0-3.db.data.svc.cluster.local. \
             | db-0.db.data.svc.cluster.local. A 10.128.0.2 10-128-0-3.db.data.svc.cluster.local. A 10.128.0.3",
        ),
        ("db-0.db.data.svc.cluster.local.", "A", "NoError A 10.128.0.2"),
        ("10-128-0-3.db.data.svc.cluster.local.", "A", "NoError A 10.128.0.3"),
        ("10-1-2-3.default.pod.cluster.local.", "A", "NoError A 10.1.2.3"),
        ("fd00--7.default.pod.cluster.local.", "AAAA", "NoError AAAA fd00::7"),
        ("out.default.svc.cluster.local.", "CNAME", "NoError CNAME example.org."),
        ("out.default.svc.cluster.local.", "SRV", "NoError -"),
        (
            "inward.default.svc.cluster.local.",
            "A",
            "NoError CNAME web.default.svc.cluster.local. web.default.svc.cluster.local. A 10.0.0.9",
        ),
        ("inward.default.svc.cluster.local.", "AAAA", "NoError -"),
        ("cycle.default.svc.cluster.local.", "A", "NoError -"),
        ("9.0.0.10.in-addr.arpa.", "PTR", "NoError PTR web.default.svc.cluster.local."),
        ("2.0.128.10.in-addr.arpa.", "PTR", "NoError PTR db-0.db.data.svc.cluster.local."),
        ("dns-version.cluster.local.", "TXT", "NoError 28800 TXT 1.1.0"),
        ("cluster.local.", "SOA", authority.as_str()),
        (
            "cluster.local.",
            "NS",
            "NoError NS kube-dns.kube-system.svc.cluster.local. \
             | kube-dns.kube-system.svc.cluster.local. A 10.0.0.10",
        ),
        ("ns.dns.cluster.local.", "A", "NoError A 10.0.0.10"),
        ("web.default.svc.cluster.local.", "AXFR", "Refused"),
    ];
    for (name, kind, expected) in rows {
        let expected =
            expected.strip_suffix(" -").map_or(expected.to_owned(), |code| format!("{code} {ABSENT}"));
        let answer = answer(&question(name, kind));
        let found = text(&answer).replace("| SOA", "| cluster.local. SOA");
        assert_eq!(found, expected, "{name} {kind}");
        assert_eq!(answer.queries[0].name().to_ascii(), name, "the query name is echoed unchanged");
        assert!(
            answer.metadata.authoritative != (expected == "Refused") && answer.metadata.recursion_desired
        );
    }
}

#[test]
fn forwards_external_names_upstream() {
    for (name, kind) in [
        ("example.org.", "A"),
        ("web.", "A"),
        (".", "NS"),
        ("9.9.0.10.in-addr.arpa.", "PTR"),
        ("0.10.in-addr.arpa.", "PTR"),
        ("7.0.in-addr.arpa.", "SOA"),
    ] {
        let message = question(name, kind);
        let Reply::Forward(question) = send(&message, Transport::Udp) else { panic!("{name}") };
        assert_eq!(question.message(), message.to_vec().unwrap());
        assert!(!question.tcp_fallback());
        let failed = Message::from_vec(&question.into_response(None)).unwrap();
        assert_eq!(text(&failed), "ServFail");
    }
    let Reply::Forward(question) = send(&question("example.org.", "A"), Transport::Tcp) else {
        panic!("outside")
    };
    assert!(question.tcp_fallback());
    assert_eq!(question.into_response(Some(vec![9, 9, 1, 2])), [0, 0, 1, 2], "with the client's id");
}

#[test]
fn cname_response_includes_target_records() {
    let asked = question("out.default.svc.cluster.local.", "A");
    let Reply::Forward(outside) = send(&asked, Transport::Udp) else {
        panic!("expected an upstream query for the external target")
    };
    let mut theirs = Message::from_vec(outside.message()).unwrap().into_response();
    assert_eq!(theirs.queries[0].to_string(), question("example.org.", "A").queries[0].to_string());
    theirs.add_answer(Record::from_rdata(
        Name::from_ascii("example.org.").unwrap(),
        5,
        ip("192.0.2.1").into(),
    ));
    let answer = Message::from_vec(&outside.into_response(Some(theirs.to_vec().unwrap()))).unwrap();
    assert_eq!(text(&answer), "NoError CNAME example.org. example.org. 5 A 192.0.2.1");
}

#[test]
fn truncates_response_to_client_size_limit() {
    let endpoint = |number: u16| {
        let [high, low] = number.to_be_bytes();
        NamedEndpoint { address: [10, 128, high, low].into(), port: 80, hostname: "".into() }
    };
    let endpoints = (1..=5000).map(endpoint).collect();
    let port = PortNames { name: String::new(), protocol: Default::default(), port: 80, endpoints };
    let mut names = names();
    names.add("default", "many", ServiceNames { ports: vec![port], ..ServiceNames::default() });
    for (payload, transport, bytes_max, records_min) in [
        (None, Transport::Udp, 512, 28),
        (Some(100), Transport::Udp, 512, 27),
        (Some(1232), Transport::Udp, 1232, 70),
        (None, Transport::Tcp, 65_535, 1400),
    ] {
        for kind in ["A", "SRV"] {
            let mut message = question("many.default.svc.cluster.local.", kind);
            if let Some(payload) = payload {
                message.set_edns(Edns::new()).edns.as_mut().unwrap().set_max_payload(payload);
            }
            let Reply::Message(bytes) = respond(&names, &message.to_vec().unwrap(), transport) else {
                panic!()
            };
            let answer = Message::from_vec(&bytes).unwrap();
            assert!(answer.metadata.truncation && bytes.len() <= bytes_max, "{} bytes", bytes.len());
            assert!(kind == "SRV" || answer.answers.len() >= records_min, "{} records", answer.answers.len());
            assert_eq!(answer.edns.is_some(), payload.is_some());
        }
    }
}

#[test]
fn omitting_additional_records_is_not_truncation() {
    let members = (1..=9).map(|number| NamedEndpoint {
        address: [10, 128, 0, number].into(),
        port: 80,
        hostname: format!("a-name-of-some-length-{number}").into(),
    });
    let port = PortNames {
        name: String::new(),
        protocol: Default::default(),
        port: 80,
        endpoints: members.collect(),
    };
    let mut names = names();
    names.add("default", "nine", ServiceNames { ports: vec![port], ..ServiceNames::default() });
    let asked = question("nine.default.svc.cluster.local.", "SRV").to_vec().unwrap();
    let Reply::Message(bytes) = respond(&names, &asked, Transport::Udp) else {
        panic!("expected a response")
    };
    let answer = Message::from_vec(&bytes).unwrap();
    assert!(answer.additionals.len() < 9);
    assert_eq!(answer.metadata.truncation, answer.answers.len() < 9);
}

#[test]
fn rejects_invalid_queries() {
    let plain = question("web.default.svc.cluster.local.", "A");
    let with = |change: &dyn Fn(&mut Message)| {
        let mut message = plain.clone();
        change(&mut message);
        format!("{:?}", answer(&message).metadata.response_code)
    };
    assert_eq!(with(&|message| message.metadata.op_code = OpCode::Notify), "NotImp");
    assert_eq!(with(&|message| message.metadata.op_code = OpCode::Update), "NotImp");
    assert_eq!(with(&|message| message.queries.clear()), "FormErr");
    assert_eq!(with(&|message| message.queries.push(message.queries[0].clone())), "FormErr");
    for class in [DNSClass::CH, DNSClass::ANY] {
        let change = |message: &mut Message| {
            message.queries[0].set_query_class(class);
        };
        assert_eq!(with(&change), "Refused");
    }
    let mut newer = Edns::new();
    newer.set_version(1);
    // BADVERS and BADSIG share a code.
    assert_eq!(with(&|message| message.edns = Some(newer.clone())), "BADSIG");
    let response = plain.clone().into_response();
    assert!(matches!(send(&response, Transport::Udp), Reply::Ignore));
    assert!(matches!(respond(&names(), &[0; 11], Transport::Udp), Reply::Ignore));
}
