//! The `KV` service.

use std::sync::Arc;

use tonic::{Request, Response, Status, async_trait, metadata::MetadataMap};

use super::{
    convert,
    node::{EtcdMember, into_status},
    pb::etcdserverpb::{
        CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest,
        PutResponse, RangeRequest, RangeResponse, TxnRequest, TxnResponse, kv_server::Kv as Service,
    },
};
use crate::kv::{self, Error, Kv, Op, OpResponse};

/// Cloned for each call, so it has one reference count where the member has five.
#[derive(Clone)]
pub(super) struct KvService {
    node: Arc<EtcdMember>,
}

impl KvService {
    pub(super) fn new(node: &EtcdMember) -> Self {
        Self { node: Arc::new(node.clone()) }
    }

    /// Runs one operation as a transaction and returns the revision and the operation's response.
    async fn run_op(&self, op: Op) -> Result<(i64, OpResponse), Status> {
        let txn = kv::TxnRequest { success: vec![op], ..kv::TxnRequest::default() };
        let mut response = self.node.store.transact(txn).await.map_err(into_status)?;
        let op_response = response.responses.pop().ok_or_else(missing_response)?;
        Ok((response.revision, op_response))
    }

    pub(super) async fn range(
        &self,
        metadata: &MetadataMap,
        request: RangeRequest,
    ) -> Result<RangeResponse, Status> {
        self.node.check_leader(metadata)?;
        let request = convert::range_from_pb(request).map_err(into_status)?;
        let response = self.node.store.read_range(request).await.map_err(into_status)?;
        let header = self.node.header(response.revision);
        Ok(convert::range_response_to_pb(response, header))
    }

    pub(super) async fn put(
        &self,
        metadata: &MetadataMap,
        request: PutRequest,
    ) -> Result<PutResponse, Status> {
        self.node.check_leader(metadata)?;
        let (revision, OpResponse::Put(prev)) = self.run_op(Op::Put(convert::put_from_pb(request))).await?
        else {
            return Err(missing_response());
        };
        let header = Some(self.node.header(revision));
        Ok(PutResponse { header, prev_kv: prev.map(convert::kv_to_pb) })
    }

    pub(super) async fn txn(
        &self,
        metadata: &MetadataMap,
        request: TxnRequest,
    ) -> Result<TxnResponse, Status> {
        self.node.check_leader(metadata)?;
        let request = convert::txn_from_pb(request).map_err(into_status)?;
        let response = self.node.store.transact(request).await.map_err(into_status)?;
        let header = self.node.header(response.revision);
        Ok(convert::txn_response_to_pb(response, header))
    }
}

fn missing_response() -> Status {
    into_status(Error::Io("missing operation response".into()))
}

#[async_trait]
impl Service for KvService {
    async fn range(&self, request: Request<RangeRequest>) -> Result<Response<RangeResponse>, Status> {
        let (metadata, _, request) = request.into_parts();
        Self::range(self, &metadata, request).await.map(Response::new)
    }

    async fn put(&self, request: Request<PutRequest>) -> Result<Response<PutResponse>, Status> {
        let (metadata, _, request) = request.into_parts();
        Self::put(self, &metadata, request).await.map(Response::new)
    }

    async fn delete_range(
        &self,
        request: Request<DeleteRangeRequest>,
    ) -> Result<Response<DeleteRangeResponse>, Status> {
        self.node.check_leader(request.metadata())?;
        let delete = convert::delete_from_pb(request.into_inner()).map_err(into_status)?;
        let (revision, OpResponse::Delete(deleted, prev)) = self.run_op(Op::Delete(delete)).await? else {
            return Err(missing_response());
        };
        Ok(Response::new(DeleteRangeResponse {
            header: Some(self.node.header(revision)),
            deleted,
            prev_kvs: prev.into_iter().map(convert::kv_to_pb).collect(),
        }))
    }

    async fn txn(&self, request: Request<TxnRequest>) -> Result<Response<TxnResponse>, Status> {
        let (metadata, _, request) = request.into_parts();
        Self::txn(self, &metadata, request).await.map(Response::new)
    }

    async fn compact(
        &self,
        request: Request<CompactionRequest>,
    ) -> Result<Response<CompactionResponse>, Status> {
        self.node.check_leader(request.metadata())?;
        let CompactionRequest { revision, physical } = request.into_inner();
        let compacted = match physical {
            true => self.node.store.compact_physically(revision).await,
            false => self.node.store.compact(revision).await,
        };
        compacted.map_err(into_status)?;
        Ok(Response::new(CompactionResponse { header: Some(self.node.current_header()) }))
    }
}
