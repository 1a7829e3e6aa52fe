//! The `Cluster` service. etcd addresses peers by URL and this store by `host:port`, so the scheme is added
//! and stripped here.

use std::time::Duration;

use tonic::{Request, Response, Status, async_trait};

use super::{
    node::{EtcdMember, into_status},
    pb::etcdserverpb::{
        Member, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse,
        MemberPromoteRequest, MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse,
        MemberUpdateRequest, MemberUpdateResponse, cluster_server::Cluster as Service,
    },
};
use crate::{
    MemberInfo,
    kv::{Error, KeyRange, Kv, RangeRequest},
};

pub(super) struct ClusterService {
    node: EtcdMember,
}

impl ClusterService {
    pub(super) fn new(node: &EtcdMember) -> Self {
        Self { node: node.clone() }
    }

    fn member(&self, info: MemberInfo) -> Member {
        let own = info.id == self.node.store.member_id();
        let client_urls = match info.client_urls.is_empty() && own {
            true => self.node.client_urls.to_vec(),
            false => info.client_urls,
        };
        // Clients treat a member without a name as unstarted.
        let name = if info.name.is_empty() && own { format!("{:x}", info.id) } else { info.name };
        let peer_ur_ls = match info.peer_address.is_empty() {
            true => Vec::new(),
            false => vec![format!("https://{}", info.peer_address)],
        };
        Member { id: info.id, name, peer_ur_ls, client_ur_ls: client_urls, is_learner: info.is_learner }
    }

    fn members(&self) -> Vec<Member> {
        self.node.store.members().into_iter().map(|info| self.member(info)).collect()
    }
}

/// Interval between attempts to promote a member that was added as a voter.
const PROMOTE_RETRY: Duration = Duration::from_secs(1);
/// How long promotion is retried. After that, the member must be promoted manually.
const PROMOTE_TIMEOUT: Duration = Duration::from_secs(3_600);

/// Promotes a learner as soon as it has caught up.
async fn promote(node: EtcdMember, id: u64) {
    let attempts = async {
        loop {
            tokio::time::sleep(PROMOTE_RETRY).await;
            match node.store.member_promote(id).await {
                Ok(()) => return,
                // Already promoted, or removed, or the store is closing.
                Err(Error::NotLearner | Error::MemberNotFound | Error::Closed) => return,
                Err(error) => tracing::debug!(member = id, %error, "failed to promote learner; retrying"),
            }
        }
    };
    tokio::select! {
        () = node.stopping.cancelled() => {}
        done = tokio::time::timeout(PROMOTE_TIMEOUT, attempts) => {
            if done.is_err() {
                tracing::warn!(member = id, "timed out waiting for new member to catch up; not promoting it to voter");
            }
        }
    }
}

/// `host:port` of the one URL given.
fn peer_address(urls: &[String]) -> Result<&str, Error> {
    let [url] = urls else { return Err(Error::BadMemberUrls) };
    let rest = url.strip_prefix("https://").or_else(|| url.strip_prefix("http://"));
    let address = rest.ok_or(Error::BadMemberUrls)?;
    let (host, port) = address.rsplit_once(':').ok_or(Error::BadMemberUrls)?;
    let odd = |c: char| c == '/' || c == '@' || c == '?' || c == '#' || c.is_whitespace();
    if host.is_empty() || host.contains(odd) || port.parse::<u16>().is_err() {
        return Err(Error::BadMemberUrls);
    }
    Ok(address)
}

#[async_trait]
impl Service for ClusterService {
    /// A voter is added as a learner and promoted once it has caught up, so that an unstarted member does not
    /// count toward the quorum.
    async fn member_add(
        &self,
        request: Request<MemberAddRequest>,
    ) -> Result<Response<MemberAddResponse>, Status> {
        self.node.check_leader(request.metadata())?;
        let request = request.into_inner();
        let address = peer_address(&request.peer_ur_ls).map_err(into_status)?;
        let added = self.node.store.member_add(None, "", address).await.map_err(into_status)?;
        if !request.is_learner {
            tokio::spawn(promote(self.node.clone(), added.id));
        }
        let member = Some(self.member(added));
        let header = Some(self.node.current_header());
        Ok(Response::new(MemberAddResponse { header, member, members: self.members() }))
    }

    async fn member_remove(
        &self,
        request: Request<MemberRemoveRequest>,
    ) -> Result<Response<MemberRemoveResponse>, Status> {
        self.node.check_leader(request.metadata())?;
        self.node.store.member_remove(request.into_inner().id).await.map_err(into_status)?;
        let header = Some(self.node.current_header());
        Ok(Response::new(MemberRemoveResponse { header, members: self.members() }))
    }

    async fn member_update(
        &self,
        request: Request<MemberUpdateRequest>,
    ) -> Result<Response<MemberUpdateResponse>, Status> {
        self.node.check_leader(request.metadata())?;
        let MemberUpdateRequest { id, peer_ur_ls } = request.into_inner();
        let address = peer_address(&peer_ur_ls).map_err(into_status)?;
        self.node.store.member_update(id, address).await.map_err(into_status)?;
        let header = Some(self.node.current_header());
        Ok(Response::new(MemberUpdateResponse { header, members: self.members() }))
    }

    async fn member_list(
        &self,
        request: Request<MemberListRequest>,
    ) -> Result<Response<MemberListResponse>, Status> {
        self.node.check_leader(request.metadata())?;
        if request.into_inner().linearizable {
            // After a linearizable read, all earlier membership changes are applied.
            let read = RangeRequest { count_only: true, ..RangeRequest::new(KeyRange::Key("\0".into())) };
            self.node.store.range(read).await.map_err(into_status)?;
        }
        let header = Some(self.node.current_header());
        Ok(Response::new(MemberListResponse { header, members: self.members() }))
    }

    async fn member_promote(
        &self,
        request: Request<MemberPromoteRequest>,
    ) -> Result<Response<MemberPromoteResponse>, Status> {
        self.node.check_leader(request.metadata())?;
        self.node.store.member_promote(request.into_inner().id).await.map_err(into_status)?;
        let header = Some(self.node.current_header());
        Ok(Response::new(MemberPromoteResponse { header, members: self.members() }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requires_exactly_one_peer_url() {
        let address = |urls: &[&str]| {
            let urls: Vec<String> = urls.iter().map(|url| (*url).to_owned()).collect();
            peer_address(&urls).map(str::to_owned)
        };
        for (url, expected) in [
            ("https://10.0.0.1:2380", "10.0.0.1:2380"),
            ("http://host.example:1", "host.example:1"),
            ("https://[::1]:2380", "[::1]:2380"),
        ] {
            assert_eq!(address(&[url]).as_deref(), Ok(expected));
        }
        for bad in [
            "",
            "10.0.0.1:2380",
            "https://host",
            "https://host:99999",
            "https://host:1/x",
            "ftp://h:1",
            "https://:1",
        ] {
            assert_eq!(address(&[bad]), Err(Error::BadMemberUrls), "{bad}");
        }
        assert_eq!(address(&[]), Err(Error::BadMemberUrls));
        assert_eq!(address(&["https://a:1", "https://b:1"]), Err(Error::BadMemberUrls));
    }
}
