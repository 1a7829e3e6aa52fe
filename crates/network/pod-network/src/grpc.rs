//! The node network API (`proto/coracle/network/v1`) over a fabric: `Sync`, `SyncService` and
//! `WatchLoad` for the proxy, `Dial` for port forwarding, `Ask` for probes.

use std::net::IpAddr;
use std::pin::Pin;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use coracle_cri::network::v1::dial_request::Frame as RequestFrame;
use coracle_cri::network::v1::dial_response::Frame as ResponseFrame;
use coracle_cri::network::v1::node_network_server::{NodeNetwork, NodeNetworkServer};
use coracle_cri::network::v1::{
    AskRequest, AskResponse, DialOpen, DialRequest, DialResponse, Load, SyncRequest, SyncResponse,
    SyncServiceRequest, SyncServiceResponse, WatchLoadRequest,
};
use futures::Stream as FuturesStream;
use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::service::Routes;
use tonic::{Code, Request, Response, Status, Streaming};

use crate::error::Error;
use crate::fabric::Fabric;
use crate::stream::Stream;

/// Maximum size of a sync request: about 100,000 endpoints. A larger one is rejected with OUT_OF_RANGE, and
/// the routes stay unchanged.
pub const SYNC_BYTES_MAX: usize = 32 * 1024 * 1024;
/// The status code of a dial that a NetworkPolicy denies. No other error of a dial has it.
pub const DENIED_BY_POLICY: Code = Code::Unauthenticated;
/// Maximum size of a `data` frame sent to a client.
const FRAME_BYTES: usize = 16 * 1024;
/// Frames buffered for a slow client before backpressure applies.
const FRAMES_MAX: usize = 4;
/// Maximum length of the line that `Ask` returns.
const LINE_BYTES_MAX: usize = 4 * 1024;
/// How long a client may take to send its `open` frame.
const OPEN_TIMEOUT: Duration = Duration::from_secs(10);

type Frames = mpsc::Sender<Result<DialResponse, Status>>;

/// The service over a fabric; see [`node_network_routes`].
#[derive(Debug, Clone)]
struct NodeNetworkService {
    fabric: Fabric,
}

/// The gRPC routes of a fabric's node network API.
#[must_use]
pub fn node_network_routes(fabric: Fabric) -> Routes {
    Routes::new(
        NodeNetworkServer::new(NodeNetworkService { fabric }).max_decoding_message_size(SYNC_BYTES_MAX),
    )
}

#[tonic::async_trait]
impl NodeNetwork for NodeNetworkService {
    type DialStream = Pin<Box<dyn FuturesStream<Item = Result<DialResponse, Status>> + Send>>;
    type WatchLoadStream = Pin<Box<dyn FuturesStream<Item = Result<Load, Status>> + Send>>;

    async fn sync(&self, request: Request<SyncRequest>) -> Result<Response<SyncResponse>, Status> {
        if request.get_ref().generation == 0 {
            return Err(Status::invalid_argument("network configuration generation must not be 0"));
        }
        self.fabric.sync(request.get_ref()).map(Response::new).map_err(|error| status(&error))
    }

    async fn sync_service(
        &self,
        request: Request<SyncServiceRequest>,
    ) -> Result<Response<SyncServiceResponse>, Status> {
        self.fabric.sync_service(request.get_ref()).map_err(|error| status(&error))?;
        Ok(Response::new(SyncServiceResponse {}))
    }

    async fn watch_load(
        &self,
        _: Request<WatchLoadRequest>,
    ) -> Result<Response<Self::WatchLoadStream>, Status> {
        let loads = futures::stream::unfold(self.fabric.watch_load(), |mut watch| async move {
            Some((Ok(watch.next().await?), watch))
        });
        Ok(Response::new(Box::pin(loads) as Self::WatchLoadStream))
    }

    async fn dial(
        &self,
        request: Request<Streaming<DialRequest>>,
    ) -> Result<Response<Self::DialStream>, Status> {
        let mut requests = request.into_inner();
        let first = tokio::time::timeout(OPEN_TIMEOUT, requests.message())
            .await
            .map_err(|_| Status::deadline_exceeded("timed out waiting for the open frame"))??;
        let Some(RequestFrame::Open(open)) = first.and_then(|request| request.frame) else {
            return Err(Status::invalid_argument("the first frame must be an open frame"));
        };
        let stream = self.open(open).await?;
        let (frames, responses) = mpsc::channel(FRAMES_MAX);
        tokio::spawn(relay(stream, requests, frames));
        Ok(Response::new(Box::pin(ReceiverStream::new(responses)) as Self::DialStream))
    }

    async fn ask(&self, request: Request<AskRequest>) -> Result<Response<AskResponse>, Status> {
        let AskRequest { open, data } = request.into_inner();
        let open = open.ok_or_else(|| Status::invalid_argument("missing destination"))?;
        let mut stream = self.open(open).await?;
        stream.write_all(&data).await.map_err(|error| io_status(&error))?;
        let mut line = BytesMut::new();
        while line.len() < LINE_BYTES_MAX && !line.contains(&b'\n') {
            if stream.read_buf(&mut line).await.map_err(|error| io_status(&error))? == 0 {
                break;
            }
        }
        let end = line.iter().position(|byte| *byte == b'\n').map_or(line.len(), |at| at + 1);
        line.truncate(end.min(LINE_BYTES_MAX));
        Ok(Response::new(AskResponse { line: line.freeze() }))
    }
}

impl NodeNetworkService {
    async fn open(&self, open: DialOpen) -> Result<Stream, Status> {
        let port = u16::try_from(open.port)
            .ok()
            .filter(|port| *port != 0)
            .ok_or_else(|| Status::invalid_argument(format!("invalid port {}", open.port)))?;
        let dialled = if !open.client.is_empty() {
            let client = open
                .client
                .parse()
                .map_err(|_| Status::invalid_argument(format!("invalid client address {:?}", open.client)))?;
            let peer = if open.is_http_proxy { crate::Peer::Gateway } else { crate::Peer::Other };
            self.fabric.dial_as(peer, client, &open.address, port).await
        } else if open.pod_sandbox_id.is_empty() {
            let address: IpAddr = open
                .address
                .parse()
                .map_err(|_| Status::invalid_argument(format!("invalid address {:?}", open.address)))?;
            self.fabric.dial(address, port).await
        } else {
            self.fabric.dial_sandbox(&open.pod_sandbox_id, port).await
        };
        dialled.map_err(|error| status(&error))
    }
}

/// Relays a dialed stream until both sides finish, one fails, or the client disconnects.
async fn relay(stream: Stream, requests: Streaming<DialRequest>, frames: Frames) {
    let opened = DialResponse { frame: Some(ResponseFrame::Opened(true)) };
    if frames.send(Ok(opened)).await.is_err() {
        return;
    }
    let (mut reader, mut writer) = tokio::io::split(stream);
    let result = {
        let both = async {
            tokio::try_join!(copy_to_client(&mut reader, &frames), copy_from_client(requests, &mut writer))
        };
        tokio::select! {
            () = frames.closed() => Err(Status::cancelled("the client disconnected")),
            result = both => result.map(|_| ()),
        }
    };
    if let Err(status) = result {
        reader.unsplit(writer).abort();
        // The client may have disconnected.
        let _ = frames.send(Err(status)).await;
    }
}

async fn copy_to_client(reader: &mut ReadHalf<Stream>, frames: &Frames) -> Result<(), Status> {
    let mut buffer = vec![0; FRAME_BYTES];
    loop {
        let count = reader.read(&mut buffer).await.map_err(|error| io_status(&error))?;
        let frame = match count {
            0 => ResponseFrame::HalfClose(true),
            count => ResponseFrame::Data(Bytes::copy_from_slice(&buffer[..count])),
        };
        let response = DialResponse { frame: Some(frame) };
        frames.send(Ok(response)).await.map_err(|_| Status::cancelled("the client disconnected"))?;
        if count == 0 {
            return Ok(());
        }
    }
}

/// The end of the request stream also counts as a half-close.
async fn copy_from_client(
    mut requests: Streaming<DialRequest>,
    writer: &mut WriteHalf<Stream>,
) -> Result<(), Status> {
    while let Some(request) = requests.message().await? {
        match request.frame {
            Some(RequestFrame::Data(data)) => {
                writer.write_all(&data).await.map_err(|error| io_status(&error))?;
            }
            Some(RequestFrame::HalfClose(_)) => break,
            Some(RequestFrame::Open(_)) | None => {
                return Err(Status::invalid_argument("only the first frame may be an open frame"));
            }
        }
    }
    writer.shutdown().await.map_err(|error| io_status(&error))
}

fn io_status(error: &std::io::Error) -> Status {
    Status::aborted(error.to_string())
}

/// Maps a fabric error to a gRPC status.
fn status(error: &Error) -> Status {
    let code = match error {
        Error::ConnectionRefused(_) | Error::Unreachable { .. } => Code::Unavailable,
        Error::DeniedByPolicy(_) => DENIED_BY_POLICY,
        Error::TimedOut(_) | Error::LookupTimedOut(_) => Code::DeadlineExceeded,
        Error::AccessDenied { .. } | Error::HostNetwork => Code::PermissionDenied,
        Error::StaleGeneration { .. } | Error::NoPodCidr | Error::Detached => Code::FailedPrecondition,
        Error::InvalidRequest(_) | Error::AddressNotAvailable(_) | Error::AddressOutOfRange { .. } => {
            Code::InvalidArgument
        }
        Error::AddressInUse(_) | Error::HostPort { .. } | Error::SandboxExists(_) => Code::AlreadyExists,
        Error::PortsExhausted(_) | Error::AddressesExhausted(_) | Error::Exhausted(_) => {
            Code::ResourceExhausted
        }
        Error::SandboxUnknown(_) | Error::NameNotFound(_) => Code::NotFound,
        Error::Listen { .. } | Error::NoRuntime => Code::Internal,
    };
    Status::new(code, error.to_string())
}
