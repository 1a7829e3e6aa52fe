//! Objects, events and watchers without a store.

use std::sync::Arc;
use std::time::Instant;

use serde_json::{Value, json};

use super::*;
use crate::storage::cache::ring::{AGE_MAX, Ring, UNEXPIRING_EVENTS};
use crate::storage::cache::watchers::{QUEUE_EVENTS_MAX, Watchers};
use crate::storage::{SelectionAttributes, Stored};

fn object(name: &str, revision: i64, color: &str) -> Arc<Object> {
    let value = json!({"kind": "Secret", "apiVersion": "v1",
        "metadata": {"name": name, "namespace": "ns", "uid": format!("uid-{name}"), "labels": {"color": color},
            "ownerReferences": [{"uid": "another's"}]}, "data": {"uid": "none"}});
    let labels = value["metadata"]["labels"].as_object();
    let attributes = SelectionAttributes::new(labels, vec![("spec.color".into(), color.to_owned())]);
    let stored = Stored::from_value(&value, 1);
    Arc::new(Object::new(Arc::from(format!("ns/{name}")), EventType::Added, &stored, revision, attributes))
}

#[test]
fn object_shares_its_watch_frame_buffer() {
    let object = object("a", 12, "red");
    let frame: Value = serde_json::from_slice(&object.frame(EventType::Added)).unwrap();
    assert_eq!(frame["object"], object.value().unwrap());
    assert_eq!(frame["object"]["metadata"]["resourceVersion"], "12");
    assert_eq!((object.namespace(), object.name(), &*object.uid()), ("ns", "a", "uid-a"));
    let gone: Value = serde_json::from_slice(&object.body_with_revision(1234)).unwrap();
    assert_eq!(gone["metadata"]["resourceVersion"], "1234");
    assert!(object.list_item_json().starts_with(b"\"metadata\":{"));
}

#[test]
fn events_reflect_selector_transitions() {
    let red = object("a", 1, "red");
    let blue = object("a", 2, "blue");
    let is_red = |object: &Object| object.attributes.label("color") == Some("red");
    let turned = Event::new(1, 2, Some(blue.clone()), Some(red.clone()));
    assert_eq!(turned.type_for(is_red), Some(EventType::Deleted));
    let shown: Value = serde_json::from_slice(&turned.body(EventType::Deleted)).unwrap();
    assert_eq!(
        (&shown["metadata"]["labels"]["color"], &shown["metadata"]["resourceVersion"]),
        (&json!("red"), &json!("2"))
    );
    assert_eq!(
        Event::new(2, 2, Some(red.clone()), Some(blue.clone())).type_for(is_red),
        Some(EventType::Added)
    );
    assert_eq!(Event::new(3, 3, None, Some(blue)).type_for(is_red), None);
    assert_eq!(Event::new(4, 3, None, Some(red)).type_for(is_red), Some(EventType::Deleted));
}

#[test]
fn history_grows_and_shrinks_with_the_kind() {
    let changed = object("a", 1, "red");
    let size = changed.size_bytes();
    for (objects, retained) in [(0, 2), (80, 10)] {
        let mut ring = Ring::new(0, 2 * size);
        for sequence in 1..=20_u64 {
            let event = Event::new(sequence, sequence as i64, Some(changed.clone()), None);
            ring.push(Arc::new(event), objects * size, Instant::now());
        }
        assert_eq!(ring.oldest_resumable_revision(), 20 - retained);
        ring.push(Arc::new(Event::new(21, 21, None, Some(changed.clone()))), 0, Instant::now());
        assert_eq!(ring.oldest_resumable_revision(), 19);
    }
}

#[test]
fn history_expires_except_for_the_newest_events() {
    let mut ring = Ring::new(0, usize::MAX);
    let start = Instant::now();
    let mut push = |revision: i64, now| {
        ring.push(Arc::new(Event::new(revision.unsigned_abs(), revision, None, None)), 0, now);
        ring.oldest_resumable_revision()
    };
    for revision in 1..=300 {
        assert_eq!(push(revision, start), 0);
    }
    assert_eq!(push(301, start + AGE_MAX), 0);
    assert_eq!(push(302, start + AGE_MAX * 2), 302 - UNEXPIRING_EVENTS as i64);
}

#[test]
fn notifies_matching_watchers_and_drops_slow_ones() {
    let mut watchers = Watchers::new("spec.color");
    let (_, mut all) = watchers.add(&WatcherScope::All);
    let (_, mut other) = watchers.add(&WatcherScope::Namespace("elsewhere".into()));
    let (_, mut red) = watchers.add(&WatcherScope::Field("red".into()));
    let (id, mut one) = watchers.add(&WatcherScope::Object("ns/a".into()));
    let event = Arc::new(Event::new(1, 2, Some(object("a", 2, "blue")), Some(object("a", 1, "red"))));
    watchers.deliver(&event);
    assert!(all.try_recv().is_ok() && red.try_recv().is_ok() && one.try_recv().is_ok());
    assert!(other.try_recv().is_err());
    watchers.remove(&WatcherScope::Object("ns/a".into()), id);
    assert_eq!(watchers.len(), 3);
    for _ in 0..=QUEUE_EVENTS_MAX {
        watchers.deliver(&event);
    }
    assert_eq!(watchers.len(), 1, "watchers with full queues are dropped");
}
