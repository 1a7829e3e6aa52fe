//! Paginated lists, including expired continue tokens.

use coracle_store::{KeyRange, Op, PutRequest, RangeRequest, TxnRequest};

use super::*;
use crate::storage::RANGE_SPAN_KEYS;

#[tokio::test]
async fn expired_list_continues_at_a_newer_revision() {
    let kv = Embedded::open(EmbeddedConfig::default()).await.unwrap();
    let (registry, _shutdown) = registry_over(kv.clone()).await;
    for name in ["a", "b", "c", "d"] {
        send(&registry, Method::POST, MAPS, map(name, name)).await.unwrap();
    }
    let page = async |token: &Value| {
        get(&registry, &format!("{MAPS}?limit=1&continue={}", token.as_str().unwrap_or_default())).await
    };
    let first = page(&Value::Null).await.unwrap();
    let version =
        |list: &Value| list["metadata"]["resourceVersion"].as_str().unwrap().parse::<i64>().unwrap();
    send(&registry, Method::POST, MAPS, map("e", "e")).await.unwrap();
    kv.compact(version(&first) + 1).await.unwrap();

    let expired = page(&first["metadata"]["continue"]).await.unwrap_err();
    assert_eq!((expired.code, expired.reason.as_str()), (410, "Expired"));
    let mut token = expired.metadata["continue"].clone();
    let mut seen = Vec::new();
    while !token.is_null() {
        let next = page(&token).await.unwrap();
        seen.push((version(&next), next["items"][0]["metadata"]["name"].as_str().unwrap().to_owned()));
        token = next["metadata"]["continue"].clone();
        send(&registry, Method::PATCH, &format!("{MAPS}/a"), map("a", &seen.len().to_string()))
            .await
            .unwrap();
    }
    let newer = seen[0].0;
    assert!(newer > version(&first));
    assert_eq!(seen, ["b", "c", "d", "e"].map(|name| (newer, name.to_owned())));
}

#[tokio::test]
async fn store_pages_span_a_bounded_range_and_omit_nothing() {
    const OBJECTS: usize = RANGE_SPAN_KEYS + 600;
    const PREFIX: &str = "/coracle/registry/core/configmaps/ns/";
    let kv = Embedded::open(EmbeddedConfig::default()).await.unwrap();
    let (registry, _shutdown) = registry_over(kv.clone()).await;
    let name = |number: usize| format!("map{number:05}");
    send(&registry, Method::POST, MAPS, map(&name(0), "a")).await.unwrap();
    let stored = kv.range(RangeRequest::new(KeyRange::prefix(PREFIX))).await.unwrap().kvs.remove(0).value;
    let stored = str::from_utf8(&stored).unwrap();
    // Copying the stored object is much faster than creating each one.
    let copy = |to: &String| Op::Put(PutRequest::new(format!("{PREFIX}{to}"), stored.replace(&name(0), to)));
    let put = async |names: Vec<String>| {
        for names in names.chunks(100) {
            let success = names.iter().map(copy).collect();
            kv.txn(TxnRequest { compare: Vec::new(), success, failure: Vec::new() }).await.unwrap();
        }
        get(&registry, &format!("{MAPS}?limit=1")).await.unwrap()
    };
    let first = put((1..OBJECTS).map(name).collect()).await;
    let token = first["metadata"]["continue"].as_str().unwrap();

    // The cache now has a key that the list's revision lacks. It affects only the estimate.
    put(vec![name(OBJECTS)]).await;
    for limit in [10, RANGE_SPAN_KEYS, OBJECTS] {
        let page = get(&registry, &format!("{MAPS}?limit={limit}&continue={token}")).await.unwrap();
        assert_eq!(page["items"].as_array().unwrap().len(), limit.min(OBJECTS - 1));
        let remaining = match limit {
            10 => json!(OBJECTS - 10),
            RANGE_SPAN_KEYS => json!(OBJECTS - 1 - RANGE_SPAN_KEYS),
            _ => Value::Null,
        };
        assert_eq!(page["metadata"]["remainingItemCount"], remaining, "{limit}");
    }

    // The first span now contains only such keys.
    put((0..RANGE_SPAN_KEYS).map(|number| format!("{}-{number}", name(0))).collect()).await;
    let page = get(&registry, &format!("{MAPS}?limit=1&continue={token}")).await.unwrap();
    assert_eq!(page["items"][0]["metadata"]["name"], name(1));
}
