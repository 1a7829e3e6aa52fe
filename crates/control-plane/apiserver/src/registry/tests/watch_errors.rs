//! Watches whose events cannot be encoded.

use super::*;
use crate::resources::ResourceRow;
use crate::storage::{Event, EventType, Object};

struct FailingEncoder;

impl FrameEncoder for FailingEncoder {
    fn needs_served_form(&self) -> bool {
        false
    }

    fn initial(&mut self, _: &ResourceRow, _: &Arc<Object>) -> Result<Bytes, Status> {
        Err(Status::internal("initial"))
    }

    fn change(&mut self, _: &ResourceRow, _: &Event, _: EventType) -> Result<Bytes, Status> {
        Err(Status::internal("change"))
    }

    fn bookmark(&mut self, _: &ResourceRow, _: Value) -> Result<Bytes, Status> {
        Err(Status::internal("bookmark"))
    }

    fn error(&self, _: &Status) -> Bytes {
        Bytes::from("ERROR")
    }
}

#[tokio::test]
async fn nothing_follows_an_error_event() {
    let (registry, _shutdown) = registry().await;
    for name in ["a", "b"] {
        send(&registry, Method::POST, MAPS, map(name, "1")).await.unwrap();
    }
    let reply = registry.handle(&call(Method::GET, &format!("{MAPS}?watch=true"), &Value::Null)).await;
    let Payload::Watch(watch) = reply.unwrap().payload else { panic!("expected a watch") };
    let mut stream = watch.into_frames(FailingEncoder);
    let frames: Vec<Bytes> = stream.by_ref().collect().await;
    assert_eq!(stream.next().await, None, "an ended watch can be polled again");
    assert_eq!(frames.concat(), b"ERROR");
}
