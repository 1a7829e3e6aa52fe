//! Tests of certificate requests, renewal and order rate limits.

use coracle_objects::gateway::CONTROLLER;
use serde_json::{Value, json};

use super::*;

const ACME: Authority<'_> =
    Authority { issuer: Issuer::Acme, id: "https://ca.example", ca_pem: "", has_wildcards: false };
const CLUSTER: Authority<'_> =
    Authority { issuer: Issuer::Cluster, id: "cluster", ca_pem: "ca", has_wildcards: true };
const DAY_S: i64 = 24 * 60 * 60;

fn at(seconds: i64) -> Timestamp {
    Timestamp::from_second(seconds).unwrap()
}

fn hosts(text: &str) -> BTreeSet<String> {
    text.split_whitespace().map(str::to_owned).collect()
}

fn request(names: &str) -> Request {
    let namespace = "a".to_owned();
    let secret = "tls".to_owned();
    Request {
        namespace,
        secret,
        hosts: hosts(names),
        issuer: Ok(Issuer::Acme),
        regarding: ObjectReference::default(),
        app: None,
    }
}

/// A certificate is the list of its hosts, and is valid for the first 90 days.
fn inspect(chain: &[u8]) -> Option<CertificateInfo> {
    Some((hosts(str::from_utf8(chain).ok()?).into_iter().collect(), at(0), at(90 * DAY_S)))
}

fn stored(names: &str, authority: Authority<'_>) -> Secret {
    let issued = Issued { chain_pem: names.into(), key_pem: "key".into() };
    let Write::Create { object, .. } = request(names).write_secret(authority, None, &issued) else {
        panic!("expected a create")
    };
    serde_json::from_value(object).unwrap()
}

#[test]
fn references_to_one_secret_share_a_certificate() {
    let ingress = |annotations: Value, class: &str, host: &str| {
        let spec = json!({"ingressClassName": class, "tls": [{"secretName": "tls", "hosts": [host]}]});
        Arc::new(
            serde_json::from_value(json!({"metadata": {"annotations": annotations}, "spec": spec})).unwrap(),
        )
    };
    let class = json!({"metadata": {"name": "ours"}, "spec": {"controller": CONTROLLER}});
    let classes = [Arc::new(serde_json::from_value(class).unwrap())];
    let ingresses = [
        ingress(json!({ISSUER: "acme"}), "ours", "own"),
        ingress(json!({"kubernetes.io/tls-acme": "true"}), "ours", "lego"),
        ingress(json!({"cert-manager.io/cluster-issuer": "production"}), "ours", "manager"),
        ingress(json!({ISSUER: "cluster"}), "ours", "other-issuer"),
        ingress(json!({ISSUER: "acme"}), "theirs", "other-class"),
        ingress(json!({}), "ours", "plain"),
    ];
    for (has_acme, expected) in [(true, "own lego manager"), (false, "own")] {
        let requests = requests(&ingresses, &classes, &Objects::default(), has_acme);
        assert_eq!(requests.into_iter().map(|request| request.hosts).collect::<Vec<_>>(), [hosts(expected)]);
    }
}

#[test]
fn secret_belongs_to_the_app_that_controls_the_ingress() {
    let class = json!({"metadata": {"name": "ours"}, "spec": {"controller": CONTROLLER}});
    let classes = [Arc::new(serde_json::from_value(class).unwrap())];
    let issued = Issued { chain_pem: "a.test".into(), key_pem: "key".into() };
    for (api_version, label, is_owned) in [
        ("apps.coracle.dev/v1", APP_LABEL, true),
        ("apps.coracle.dev/v1", "app", false),
        ("example.com/v1", APP_LABEL, false),
    ] {
        let owner = |uid| json!([{"apiVersion": api_version, "kind": "App", "name": "web", "uid": uid, "controller": true}]);
        let ingress = json!({
            "metadata": {"annotations": {ISSUER: "cluster"}, "labels": {label: "web"}, "ownerReferences": owner("new")},
            "spec": {"ingressClassName": "ours", "tls": [{"secretName": "tls", "hosts": ["a.test"]}]},
        });
        let ingresses = [Arc::new(serde_json::from_value(ingress).unwrap())];
        let request = requests(&ingresses, &classes, &Objects::default(), false).remove(0);

        let existing =
            serde_json::from_value(json!({"metadata": {"ownerReferences": owner("old")}})).unwrap();
        let Write::Update { object, .. } = request.write_secret(CLUSTER, Some(&existing), &issued) else {
            panic!("expected an update")
        };
        let metadata = &object["metadata"];
        assert_eq!(metadata["labels"][APP_LABEL] == "web", is_owned, "{api_version} {label}");
        assert_eq!(metadata["ownerReferences"], owner(if is_owned { "new" } else { "old" }));
    }
}

#[test]
fn reissues_after_a_ca_rotation() {
    let secret = stored("a.test", CLUSTER);
    let decide = |authority| request("a.test").decide(Some(authority), Some(&secret), inspect, at(0));
    assert_eq!(decide(CLUSTER), IssuanceDecision::Keep(at(60 * DAY_S)));
    assert_eq!(decide(Authority { ca_pem: "new", ..CLUSTER }), IssuanceDecision::Issue { is_renewal: false });
}

#[test]
fn issues_missing_expiring_or_mismatched_certificate() {
    let mut replaced = stored("a b", ACME);
    replaced.data.as_mut().unwrap().insert(CERTIFICATE.into(), ByteString(b"b a".to_vec()));
    let new = Some(IssuanceDecision::Issue { is_renewal: false });
    let keep = Some(IssuanceDecision::Keep(at(60 * DAY_S)));
    for (case, secret, day, expected) in [
        ("missing", None, 0, new.clone()),
        ("fresh", Some(stored("a b", ACME)), 59, keep.clone()),
        ("has more names", Some(stored("a b c", ACME)), 59, keep),
        ("due", Some(stored("a b", ACME)), 60, Some(IssuanceDecision::Issue { is_renewal: true })),
        ("lacks a name", Some(stored("a", ACME)), 0, new.clone()),
        ("issued by another CA", Some(stored("a b", CLUSTER)), 0, new),
        ("the user's", Some(Secret::default()), 99, None),
        ("replaced by the user", Some(replaced), 99, None),
    ] {
        let decision = request("a b").decide(Some(ACME), secret.as_ref(), inspect, at(day * DAY_S));
        assert_eq!(
            Some(decision)
                .filter(|decision| !matches!(decision, IssuanceDecision::Refuse("SecretNotOwned", _))),
            expected,
            "{case}"
        );
    }
}

#[test]
fn cluster_ca_signs_only_development_domains() {
    for (authority, names, is_issued) in [
        (CLUSTER, "app.localhost *.shop.test", true),
        (CLUSTER, "localhost", false),
        (CLUSTER, "app.test kubernetes.default.svc", false),
        (CLUSTER, "contest", false),
        (CLUSTER, "", false),
        (ACME, "*.example.com", false),
    ] {
        let decision = request(names).decide(Some(authority), None, inspect, at(0));
        assert_eq!(matches!(decision, IssuanceDecision::Issue { .. }), is_issued, "{names}: {decision:?}");
    }
}

/// When the orders are placed by a controller that orders as soon as it may and restarts after each.
fn order_times(
    orders: usize,
    names: impl Fn(usize) -> String,
    end: impl Fn(&mut Ledger, Timestamp),
) -> Vec<i64> {
    let mut ledger = Ledger::default();
    let mut now = at(1);
    let order = |index| {
        let hosts = hosts(&names(index));
        now = ledger.delay("a", &hosts, false, now).map_or(now, |delay| delay.until);
        assert_eq!(ledger.delay("a", &hosts, false, now), None);
        ledger.record_order("a", &hosts, false, now);
        end(&mut ledger, now);
        ledger = serde_json::from_slice(&ledger.to_json()).unwrap();
        now.as_second() - 1
    };
    (0..orders).map(order).collect()
}

#[test]
fn orders_respect_rate_limits() {
    let fail = |ledger: &mut Ledger, now| ledger.record_failure(0, now);
    let same = |_| "a.example.com".to_owned();
    let failing = order_times(40, same, fail);
    assert_eq!(failing[..6], [0, 60, 180, 420, 900, 3600]);
    assert_eq!(failing[39] - failing[38], DAY_S);
    assert_eq!(order_times(2, same, |ledger, now| ledger.record_failure(5000, now)), [0, 5000]);
    assert_eq!(order_times(6, |index| format!("a.example.com {index}.example.org"), fail)[4..], [0, 3600]);
    assert_eq!(order_times(6, same, Ledger::record_success)[4..], [0, 7 * DAY_S]);
    assert_eq!(
        order_times(6, same, |_, _| {})[5],
        7 * DAY_S,
        "orders with an unknown result may have been issued"
    );
    assert_eq!(
        order_times(51, |index| format!("{index}.example.com"), Ledger::record_success)[49..],
        [0, 7 * DAY_S]
    );
    assert_eq!(
        order_times(301, |index| format!("example-{index}.com"), Ledger::record_success)[299..],
        [0, 3 * 3600]
    );
}

// Threat model: Host names and ACME orders
#[test]
fn one_namespace_cannot_fill_the_ledger() {
    let mut ledger = Ledger::default();
    let own = hosts("shop.example.com");
    let fill = |ledger: &mut Ledger, namespace: &str| {
        for order in 0..40 {
            let long =
                (0..100).map(|host| format!("{}.{namespace}-{order}-{host}.test", "x".repeat(230))).collect();
            if ledger.delay(namespace, &hosts("probe.test"), false, at(1)).is_none() {
                ledger.record_order(namespace, &long, false, at(1));
            }
        }
    };
    fill(&mut ledger, "a");
    assert_eq!(ledger.delay("a", &own, true, at(1)).map(|delay| delay.until), Some(at(1 + 7 * DAY_S)));
    assert_eq!(ledger.delay("shop", &own, false, at(1)), None);
    ["b", "c", "d", "e", "f"].into_iter().for_each(|namespace| fill(&mut ledger, namespace));
    assert!(ledger.delay("shop", &own, false, at(1)).is_some());
    assert_eq!(ledger.delay("shop", &own, true, at(1)), None, "renewals have a reserve");
}
