//! The `Runs` service, which passes calls to the node's runners.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use coracle_cri::runs::v1::runs_server::Runs;
use coracle_cri::runs::v1::start_request::Part;
use coracle_cri::runs::v1::{Attempt, CancelRequest, Empty, Event, StartRequest};
use futures::{StreamExt as _, TryStreamExt as _};
use tonic::{Request, Response, Status, Streaming};

use super::ResponseStream;
use crate::node::{EventStream, NodeRuntime};

pub(crate) struct RunService(pub(crate) Arc<NodeRuntime>);

#[tonic::async_trait]
impl Runs for RunService {
    type StartStream = ResponseStream<Event>;
    type FollowStream = ResponseStream<Event>;
    type ReadStream = ResponseStream<Event>;

    async fn start(
        &self,
        request: Request<Streaming<StartRequest>>,
    ) -> Result<Response<ResponseStream<Event>>, Status> {
        let mut messages = request.into_inner();
        let Some(Part::Header(mut header)) = messages.message().await?.and_then(|first| first.part) else {
            return Err(Status::invalid_argument("invalid first message: expected a header"));
        };
        let attempt = header.attempt.take().ok_or_else(missing_attempt)?;

        let input = messages.scan((), |_, message| ready(data_of(message)));
        Ok(respond(self.0.start_attempt(&attempt, header, Box::pin(input))))
    }

    async fn follow(&self, request: Request<Attempt>) -> Result<Response<ResponseStream<Event>>, Status> {
        Ok(respond(self.0.follow_attempt(request.get_ref(), true)))
    }

    async fn read(&self, request: Request<Attempt>) -> Result<Response<ResponseStream<Event>>, Status> {
        Ok(respond(self.0.follow_attempt(request.get_ref(), false)))
    }

    async fn cancel(&self, request: Request<CancelRequest>) -> Result<Response<Empty>, Status> {
        let CancelRequest { attempt, grace_seconds } = request.into_inner();
        let attempt = attempt.ok_or_else(missing_attempt)?;
        self.0.cancel_attempt(&attempt, Duration::from_secs(grace_seconds.into()));
        Ok(Response::new(Empty {}))
    }

    async fn release(&self, request: Request<Attempt>) -> Result<Response<Empty>, Status> {
        self.0.release_attempt(request.get_ref())?;
        Ok(Response::new(Empty {}))
    }
}

/// Returns `None` for anything but file contents, which ends the input.
fn data_of(message: Result<StartRequest, Status>) -> Option<Bytes> {
    match message.ok()?.part? {
        Part::Data(data) => Some(data),
        Part::Header(_) => None,
    }
}

fn respond(events: EventStream) -> Response<ResponseStream<Event>> {
    let events =
        events.map_err(|error| Status::internal(format!("failed to read the run's events: {error}")));
    Response::new(events.boxed())
}

fn missing_attempt() -> Status {
    Status::invalid_argument("the attempt is missing")
}
