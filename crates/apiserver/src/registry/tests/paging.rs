//! Paginated lists, including expired continue tokens.

use super::*;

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
