//! The `Lease` service.

use futures::{StreamExt, stream::BoxStream};
use tonic::{Request, Response, Status, Streaming, async_trait};

use super::{
    node::{EtcdMember, into_status},
    pb::etcdserverpb::{
        LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
        LeaseLeasesRequest, LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseStatus,
        LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, lease_server::Lease as Service,
    },
};
use crate::kv::{Error, Kv};

pub(super) struct LeaseService {
    node: EtcdMember,
}

impl LeaseService {
    pub(super) fn new(node: &EtcdMember) -> Self {
        Self { node: node.clone() }
    }
}

/// Renews a lease. An expired or unknown lease yields a TTL of 0, not a stream error.
async fn keep_alive(node: &EtcdMember, id: i64) -> Result<LeaseKeepAliveResponse, Status> {
    let ttl = match node.store.lease_keep_alive(id).await {
        Ok(lease) => lease.ttl_s,
        Err(Error::LeaseNotFound) => 0,
        Err(error) => return Err(into_status(error)),
    };
    Ok(LeaseKeepAliveResponse { header: Some(node.current_header()), id, ttl })
}

/// Waits for the next request on a keep-alive stream and returns its response.
async fn next_keep_alive(
    (node, mut requests): (EtcdMember, Streaming<LeaseKeepAliveRequest>),
) -> Option<(Result<LeaseKeepAliveResponse, Status>, (EtcdMember, Streaming<LeaseKeepAliveRequest>))> {
    let request = tokio::select! {
        () = node.stopping.cancelled() => Err(into_status(Error::Closed)),
        request = requests.message() => request,
    };
    let response = match request {
        Ok(Some(request)) => keep_alive(&node, request.id).await,
        Ok(None) => return None,
        Err(status) => Err(status),
    };
    Some((response, (node, requests)))
}

#[async_trait]
impl Service for LeaseService {
    async fn lease_grant(
        &self,
        request: Request<LeaseGrantRequest>,
    ) -> Result<Response<LeaseGrantResponse>, Status> {
        self.node.check_leader(request.metadata())?;
        let LeaseGrantRequest { ttl, id } = request.into_inner();
        let lease = self.node.store.lease_grant(id, ttl).await.map_err(into_status)?;
        let header = Some(self.node.current_header());
        Ok(Response::new(LeaseGrantResponse { header, id: lease.id, ttl: lease.ttl_s, error: String::new() }))
    }

    async fn lease_revoke(
        &self,
        request: Request<LeaseRevokeRequest>,
    ) -> Result<Response<LeaseRevokeResponse>, Status> {
        self.node.check_leader(request.metadata())?;
        self.node.store.lease_revoke(request.into_inner().id).await.map_err(into_status)?;
        Ok(Response::new(LeaseRevokeResponse { header: Some(self.node.current_header()) }))
    }

    type LeaseKeepAliveStream = BoxStream<'static, Result<LeaseKeepAliveResponse, Status>>;

    async fn lease_keep_alive(
        &self,
        request: Request<Streaming<LeaseKeepAliveRequest>>,
    ) -> Result<Response<Self::LeaseKeepAliveStream>, Status> {
        self.node.check_leader(request.metadata())?;
        let state = (self.node.clone(), request.into_inner());
        // The first error ends the stream, as the client expects.
        let responses = futures::stream::unfold(Some(state), async |state| {
            let (response, state) = next_keep_alive(state?).await?;
            let state = response.is_ok().then_some(state);
            Some((response, state))
        });
        Ok(Response::new(responses.boxed()))
    }

    async fn lease_time_to_live(
        &self,
        request: Request<LeaseTimeToLiveRequest>,
    ) -> Result<Response<LeaseTimeToLiveResponse>, Status> {
        self.node.check_leader(request.metadata())?;
        let LeaseTimeToLiveRequest { id, keys } = request.into_inner();
        let (ttl, granted_ttl, keys) = match self.node.store.lease_time_to_live(id, keys).await {
            Ok(info) => (info.remaining_ttl_s, info.granted_ttl_s, info.keys),
            // etcd reports an expired lease as a TTL of -1.
            Err(Error::LeaseNotFound) => (-1, 0, Vec::new()),
            Err(error) => return Err(into_status(error)),
        };
        let header = Some(self.node.current_header());
        Ok(Response::new(LeaseTimeToLiveResponse { header, id, ttl, granted_ttl, keys }))
    }

    async fn lease_leases(
        &self,
        request: Request<LeaseLeasesRequest>,
    ) -> Result<Response<LeaseLeasesResponse>, Status> {
        self.node.check_leader(request.metadata())?;
        let ids = self.node.store.lease_list().await.map_err(into_status)?;
        let leases = ids.into_iter().map(|id| LeaseStatus { id }).collect();
        Ok(Response::new(LeaseLeasesResponse { header: Some(self.node.current_header()), leases }))
    }
}
