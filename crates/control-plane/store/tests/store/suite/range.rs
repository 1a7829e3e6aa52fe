//! Reads.

use super::{Subject, key, names, prefix, put};
use coracle_store::{
    Error, KeyRange, Op, OpResponse, RangeRequest, RangeResponse, Sort, SortOrder, SortTarget, TxnRequest,
};

pub(super) async fn put_and_get(s: &Subject) {
    assert_eq!(s.get("/pg/a").await, None);
    let first = s.put("/pg/a", "1").await;
    let second = s.put("/pg/a", "2").await;
    assert_eq!(second, first + 1, "each put should create one revision");
    let kv = s.get("/pg/a").await.unwrap();
    assert_eq!(
        (kv.value.as_ref(), kv.create_revision, kv.mod_revision, kv.version, kv.lease),
        (&b"2"[..], first, second, 2, 0)
    );
    s.delete(key("/pg/a")).await;
    assert_eq!(s.get("/pg/a").await, None);
    let again = s.put("/pg/a", "3").await;
    let kv = s.get("/pg/a").await.unwrap();
    assert_eq!((kv.create_revision, kv.version), (again, 1), "a recreated key should start at version 1");
    let empty = s.put("/pg/empty", "").await;
    assert_eq!(s.get("/pg/empty").await.unwrap().mod_revision, empty, "an empty value should be stored");
}

async fn range(s: &Subject, request: RangeRequest) -> RangeResponse {
    s.kv.range(request).await.unwrap()
}

pub(super) async fn bounds_limits_and_counts(s: &Subject) {
    let puts = ["a", "b", "b/1", "b/2", "c", "\u{7f}"]
        .iter()
        .map(|name| put(&format!("/bl/{name}"), name))
        .collect();
    s.txn(TxnRequest { success: puts, ..TxnRequest::default() }).await;
    let read = |range: KeyRange| RangeRequest::new(range);
    let ranges = [
        (key("/bl/b"), vec!["/bl/b"]),
        (prefix("/bl/b"), vec!["/bl/b", "/bl/b/1", "/bl/b/2"]),
        (KeyRange::Range("/bl/b".into(), "/bl/c".into()), vec!["/bl/b", "/bl/b/1", "/bl/b/2"]),
        (KeyRange::Range("/bl/c".into(), "/bl/b".into()), vec![]),
        (KeyRange::Range("/bl/b".into(), "/bl/b".into()), vec![]),
        (KeyRange::Range("/bl/b/2".into(), "/bm".into()), vec!["/bl/b/2", "/bl/c", "/bl/\u{7f}"]),
    ];
    for (keys, expected) in ranges {
        assert_eq!(names(&range(s, read(keys.clone())).await.kvs), expected, "{keys:?}");
    }
    assert!(range(s, read(KeyRange::From("/bl/c".into()))).await.count >= 2);
    assert!(range(s, read(prefix(""))).await.count >= 6, "everything");
    let limited = range(s, RangeRequest { limit: 2, ..read(prefix("/bl/")) }).await;
    assert_eq!((names(&limited.kvs), limited.more, limited.count), (vec!["/bl/a", "/bl/b"], true, 6));
    let exact = range(s, RangeRequest { limit: 6, ..read(prefix("/bl/")) }).await;
    assert_eq!((exact.kvs.len(), exact.more), (6, false));
    let counted = range(s, RangeRequest { count_only: true, ..read(prefix("/bl/")) }).await;
    assert_eq!((counted.kvs.len(), counted.more, counted.count), (0, false, 6));
    let keys = range(s, RangeRequest { keys_only: true, serializable: true, ..read(prefix("/bl/")) }).await;
    assert!(keys.kvs.iter().all(|kv| kv.value.is_empty() && kv.version == 1) && keys.kvs.len() == 6);
    assert_eq!(s.kv.range(read(key(""))).await, Err(Error::EmptyKey));
}

pub(super) async fn past_and_future_revisions(s: &Subject) {
    let begin = s.put("/pf/a", "1").await;
    s.put("/pf/b", "1").await;
    s.put("/pf/a", "2").await;
    s.delete(prefix("/pf/")).await;
    let end = s.put("/pf/b", "2").await;
    let expected: [&[(&str, &str)]; 5] = [
        &[("/pf/a", "1")],
        &[("/pf/a", "1"), ("/pf/b", "1")],
        &[("/pf/a", "2"), ("/pf/b", "1")],
        &[],
        &[("/pf/b", "2")],
    ];
    for (revision, expected) in (begin..).zip(expected) {
        let response = range(s, RangeRequest { revision, ..RangeRequest::new(prefix("/pf/")) }).await;
        let kvs: Vec<_> = response.kvs.iter().map(|kv| (kv.key.as_ref(), kv.value.as_ref())).collect();
        let expected: Vec<_> = expected.iter().map(|(k, v)| (k.as_bytes(), v.as_bytes())).collect();
        assert_eq!(kvs, expected, "at revision {}", revision - begin);
        assert_eq!(response.revision, end, "the header should report the current revision");
    }
    let future = RangeRequest { revision: end + 1, ..RangeRequest::new(prefix("/pf/")) };
    assert_eq!(s.kv.range(future).await, Err(Error::FutureRevision));
}

pub(super) async fn order(s: &Subject) {
    // Versions 2, 1, 3; created a, b, c; last changed b, a, c; values z, y, x.
    for (name, value) in [("a", "-"), ("b", "y"), ("c", "-"), ("a", "z"), ("c", "-"), ("c", "x")] {
        s.put(&format!("/ord/{name}"), value).await;
    }
    let cases = [
        (SortTarget::Key, ["a", "b", "c"]),
        (SortTarget::Version, ["b", "a", "c"]),
        (SortTarget::CreateRevision, ["a", "b", "c"]),
        (SortTarget::ModRevision, ["b", "a", "c"]),
        (SortTarget::Value, ["c", "b", "a"]),
    ];
    for (target, expected) in cases {
        for order in [SortOrder::Ascend, SortOrder::Descend] {
            let mut expected: Vec<String> = expected.iter().map(|name| format!("/ord/{name}")).collect();
            if order == SortOrder::Descend {
                expected.reverse();
            }
            let request =
                RangeRequest { sort: Some(Sort { target, order }), ..RangeRequest::new(prefix("/ord/")) };
            assert_eq!(names(&range(s, request.clone()).await.kvs), expected, "{target:?} {order:?}");
            let request = RangeRequest { limit: 2, keys_only: true, ..request };
            let limited = range(s, request.clone()).await;
            assert_eq!(
                (names(&limited.kvs), limited.more, limited.count),
                (expected[..2].iter().map(String::as_str).collect(), true, 3)
            );
            assert!(limited.kvs.iter().all(|kv| kv.value.is_empty()));
            // The same read inside a write transaction, which goes through Raft.
            let txn = TxnRequest {
                success: vec![put("/ord-scratch", ""), Op::Range(request)],
                ..TxnRequest::default()
            };
            let response = s.txn(txn).await;
            assert!(matches!(&response.responses[1], OpResponse::Range(r) if r.kvs == limited.kvs));
        }
    }
}

pub(super) async fn bounds_of_revisions(s: &Subject) {
    let begin = s.put("/bor/a", "").await;
    s.put("/bor/b", "").await;
    s.put("/bor/c", "").await;
    s.put("/bor/a", "").await;
    let all = || RangeRequest::new(prefix("/bor/"));
    let cases = [
        (RangeRequest { min_mod_revision: begin + 2, ..all() }, vec!["/bor/a", "/bor/c"]),
        (RangeRequest { max_mod_revision: begin + 2, ..all() }, vec!["/bor/b", "/bor/c"]),
        (RangeRequest { min_create_revision: begin + 1, ..all() }, vec!["/bor/b", "/bor/c"]),
        (RangeRequest { max_create_revision: begin, ..all() }, vec!["/bor/a"]),
        (
            RangeRequest { min_create_revision: begin + 1, max_mod_revision: begin + 1, ..all() },
            vec!["/bor/b"],
        ),
        (RangeRequest { min_mod_revision: begin + 9, ..all() }, vec![]),
    ];
    for (request, expected) in cases {
        let found = range(s, request.clone()).await;
        assert_eq!(names(&found.kvs), expected, "{request:?}");
        assert_eq!((found.count, found.more), (3, false), "the count should ignore revision bounds");
        let limited = range(s, RangeRequest { limit: 1, ..request }).await;
        assert_eq!((limited.kvs.len(), limited.more), (expected.len().min(1), expected.len() > 1));
    }
}
