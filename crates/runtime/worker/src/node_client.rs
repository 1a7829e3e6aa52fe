//! A worker's requests to its node, other than those for files and the network.

use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::{Arc, OnceLock};

use async_trait::async_trait;
use bytes::Bytes;
use coracle_containers::pod::NodeServices;
use coracle_engine::ProgramError;
use coracle_engine::code::CodeSource;
use coracle_engine::native::NativeCode;
use coracle_host_interfaces::keyvalue::cluster::Transport;
use coracle_images::Digest;
use coracle_util::ipc::Channel;
use coracle_wasi::http::NODE_CERTIFICATES;
use coracle_wasi::log::LogFiles;
use futures::future::BoxFuture;
use http::StatusCode;
use serde::de::DeserializeOwned;
use tokio::sync::Semaphore;

use crate::protocol::{CodeInfo, KEY_VALUE_BYTES_MAX, NODE_CALLS_MAX, NodeCall, UNLIMITED};

static SERVICES: OnceLock<Channel> = OnceLock::new();

// Slow calls must not fill the node's queue, or a blocking call would wait for them.
static KEY_VALUE_CALLS: Semaphore = Semaphore::const_new(NODE_CALLS_MAX / 4);
static CODE_CALLS: Semaphore = Semaphore::const_new(NODE_CALLS_MAX / 2);

#[derive(Debug)]
struct NodeClient;

/// Sends the requests of this process to `services`.
pub(crate) fn connect(services: Channel) {
    SERVICES.get_or_init(|| services);
    NODE_CERTIFICATES.get_or_init(|| || Ok(call_blocking(&NodeCall::Certificates)?.0));
}

pub(crate) fn services(has_cluster: bool) -> NodeServices {
    NodeServices {
        code: Arc::new(NodeClient),
        cluster: has_cluster.then(|| Arc::new(NodeClient) as _),
        logs: &NodeClient,
    }
}

impl CodeSource for NodeClient {
    fn code(&self, module: Digest) -> BoxFuture<'_, Result<(NativeCode, bool), ProgramError>> {
        Box::pin(async move {
            let (CodeInfo { is_component, is_cached }, descriptors) =
                call(NodeCall::Code(module), None).await.map_err(program_error)?;
            Ok((
                NativeCode::Shared { file: file(descriptors).map_err(program_error)?, is_component },
                is_cached,
            ))
        })
    }

    fn instance_bytes(&self, module: Digest) -> BoxFuture<'_, Result<u64, ProgramError>> {
        Box::pin(
            async move { Ok(call(NodeCall::InstanceBytes(module), None).await.map_err(program_error)?.0) },
        )
    }
}

impl LogFiles for NodeClient {
    fn open(&self, path: &Path) -> io::Result<File> {
        file(call_blocking::<()>(&NodeCall::OpenLog(path.to_owned()))?.1)
    }

    fn rotate(&self, path: &Path) -> io::Result<()> {
        call_blocking::<()>(&NodeCall::RotateLog(path.to_owned())).map(drop)
    }
}

#[async_trait]
impl Transport for NodeClient {
    async fn post(&self, path: &str, body: Bytes) -> io::Result<(StatusCode, Bytes)> {
        if body.len() > KEY_VALUE_BYTES_MAX {
            return Ok((StatusCode::PAYLOAD_TOO_LARGE, Bytes::from_static(b"the request is too large")));
        }
        let ((status, body), _) =
            call::<(u16, serde_bytes::ByteBuf)>(NodeCall::KeyValue(path.to_owned()), Some(&body)).await?;
        Ok((StatusCode::from_u16(status).map_err(io::Error::other)?, body.into_vec().into()))
    }
}

async fn call<T: DeserializeOwned>(request: NodeCall, body: Option<&[u8]>) -> io::Result<(T, Vec<OwnedFd>)> {
    let _permit = if body.is_some() { &KEY_VALUE_CALLS } else { &CODE_CALLS }.acquire().await;
    let call = SERVICES.get().ok_or(io::ErrorKind::NotConnected)?.dial().await?;
    call.send(&request, &[]).await?;
    if let Some(body) = body {
        call.send(&serde_bytes::Bytes::new(body), &[]).await?;
    }
    into_result(call.receive(UNLIMITED).await?)
}

fn call_blocking<T: DeserializeOwned>(request: &NodeCall) -> io::Result<(T, Vec<OwnedFd>)> {
    let call = SERVICES.get().ok_or(io::ErrorKind::NotConnected)?.dial_blocking()?;
    call.send_blocking(request, &[])?;
    into_result(call.receive_blocking(UNLIMITED)?)
}

fn into_result<T>((reply, descriptors): (Result<T, String>, Vec<OwnedFd>)) -> io::Result<(T, Vec<OwnedFd>)> {
    Ok((reply.map_err(io::Error::other)?, descriptors))
}

fn file(mut descriptors: Vec<OwnedFd>) -> io::Result<File> {
    descriptors.pop().map(File::from).ok_or_else(|| io::Error::other("a descriptor is missing"))
}

fn program_error(error: io::Error) -> ProgramError {
    ProgramError::Node(error.to_string())
}
