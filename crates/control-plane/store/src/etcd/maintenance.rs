//! The `Maintenance` service.

use bytes::Bytes;
use futures::{StreamExt, stream::BoxStream};
use tonic::{Request, Response, Status, async_trait};

use super::{
    node::{API_VERSION, EtcdMember, into_status},
    pb::etcdserverpb::{
        AlarmMember, AlarmRequest, AlarmResponse, AlarmType, DefragmentRequest, DefragmentResponse,
        DowngradeRequest, DowngradeResponse, HashKvRequest, HashKvResponse, HashRequest, HashResponse,
        MoveLeaderRequest, MoveLeaderResponse, SnapshotRequest, SnapshotResponse, StatusRequest,
        StatusResponse, alarm_request::AlarmAction, maintenance_server::Maintenance as Service,
    },
};
use crate::{
    Alarm, AlarmKind,
    kv::{Error, Kv},
    snapshot::Snapshot,
};

/// The version of the snapshots that are sent.
const SNAPSHOT_VERSION: &str = "coracle-1";

pub(super) struct MaintenanceService {
    node: EtcdMember,
}

impl MaintenanceService {
    pub(super) fn new(node: &EtcdMember) -> Self {
        Self { node: node.clone() }
    }

    /// The active alarms that match `member` and `kind`. Member 0 and `AlarmType::None` match any.
    fn active_alarms(&self, member: u64, kind: AlarmType) -> Vec<Alarm> {
        let mut alarms = self.node.store.alarms();
        alarms.retain(|alarm| {
            (member == 0 || alarm.member == member)
                && (kind == AlarmType::None || alarm_type(alarm.kind) == kind)
        });
        alarms
    }

    async fn activate(&self, member: u64, kind: AlarmType) -> Result<Vec<Alarm>, Error> {
        let Some(kind) = alarm_kind(kind) else { return Ok(Vec::new()) };
        let member = if member == 0 { self.node.store.member_id() } else { member };
        let alarm = Alarm { member, kind };
        self.node.store.set_alarm(alarm, true).await?;
        Ok(vec![alarm])
    }

    async fn deactivate(&self, member: u64, kind: AlarmType) -> Result<Vec<Alarm>, Error> {
        let alarms = self.active_alarms(member, kind);
        for alarm in &alarms {
            self.node.store.set_alarm(*alarm, false).await?;
        }
        Ok(alarms)
    }
}

fn alarm_type(kind: AlarmKind) -> AlarmType {
    match kind {
        AlarmKind::NoSpace => AlarmType::Nospace,
        AlarmKind::Corrupt => AlarmType::Corrupt,
    }
}

fn alarm_kind(kind: AlarmType) -> Option<AlarmKind> {
    match kind {
        AlarmType::None => None,
        AlarmType::Nospace => Some(AlarmKind::NoSpace),
        AlarmType::Corrupt => Some(AlarmKind::Corrupt),
    }
}

fn alarm_member(alarm: Alarm) -> AlarmMember {
    AlarmMember { member_id: alarm.member, alarm: alarm_type(alarm.kind).into() }
}

fn signed(bytes: u64) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}

#[async_trait]
impl Service for MaintenanceService {
    async fn alarm(&self, request: Request<AlarmRequest>) -> Result<Response<AlarmResponse>, Status> {
        let request = request.into_inner();
        let member = request.member_id;
        let kind = request.alarm();
        let alarms = match request.action() {
            AlarmAction::Get => Ok(self.active_alarms(member, kind)),
            AlarmAction::Activate => self.activate(member, kind).await,
            AlarmAction::Deactivate => self.deactivate(member, kind).await,
        };
        let alarms = alarms.map_err(into_status)?.into_iter().map(alarm_member).collect();
        Ok(Response::new(AlarmResponse { header: Some(self.node.current_header()), alarms }))
    }

    async fn status(&self, _: Request<StatusRequest>) -> Result<Response<StatusResponse>, Status> {
        let store = &self.node.store;
        let status = store.status().await.map_err(into_status)?;
        let leader = store.leader();
        let alarms = store.alarms().into_iter();
        let mut errors: Vec<String> = alarms
            .map(|alarm| format!("memberID:{} alarm:{}", alarm.member, alarm_type(alarm.kind).as_str_name()))
            .collect();
        if leader.is_none() {
            errors.push(Error::NoLeader.to_string());
        }
        let own = store.member_id();
        let is_learner = store.members().iter().any(|member| member.id == own && member.is_learner);
        Ok(Response::new(StatusResponse {
            header: Some(self.node.header(status.revision)),
            version: API_VERSION.into(),
            db_size: signed(status.db_bytes),
            leader: leader.unwrap_or(0),
            raft_index: status.applied_index,
            raft_term: status.term,
            raft_applied_index: status.applied_index,
            errors,
            db_size_in_use: signed(store.db_bytes_in_use()),
            is_learner,
            storage_version: API_VERSION.into(),
            db_size_quota: signed(store.settings.quota_bytes),
        }))
    }

    async fn defragment(
        &self,
        _: Request<DefragmentRequest>,
    ) -> Result<Response<DefragmentResponse>, Status> {
        self.node.store.defragment().await.map_err(into_status)?;
        Ok(Response::new(DefragmentResponse { header: Some(self.node.current_header()) }))
    }

    async fn hash(&self, _: Request<HashRequest>) -> Result<Response<HashResponse>, Status> {
        let hash = self.node.store.hash().await.map_err(into_status)?;
        Ok(Response::new(HashResponse { header: Some(self.node.header(hash.revision)), hash: hash.hash }))
    }

    async fn hash_kv(&self, request: Request<HashKvRequest>) -> Result<Response<HashKvResponse>, Status> {
        let hash = self.node.store.hash_kv(request.into_inner().revision).await.map_err(into_status)?;
        Ok(Response::new(HashKvResponse {
            header: Some(self.node.header(hash.revision)),
            hash: hash.hash,
            compact_revision: hash.compact_revision,
            hash_revision: hash.hash_revision,
        }))
    }

    type SnapshotStream = BoxStream<'static, Result<SnapshotResponse, Status>>;

    async fn snapshot(&self, _: Request<SnapshotRequest>) -> Result<Response<Self::SnapshotStream>, Status> {
        let Snapshot { bytes, revision, chunks, .. } =
            self.node.store.snapshot().await.map_err(into_status)?;
        let header = self.node.header(revision);
        let node = self.node.clone();
        let sent = futures::stream::unfold((chunks, bytes), move |(mut chunks, remaining)| {
            let header = header;
            let node = node.clone();
            async move {
                let chunk = tokio::select! {
                    () = node.stopping.cancelled() => Some(Err(Error::Closed)),
                    chunk = chunks.recv() => chunk,
                }?;
                let chunk: Result<Bytes, Status> = chunk.map_err(into_status);
                let remaining =
                    remaining.saturating_sub(chunk.as_ref().map_or(0, |chunk| chunk.len() as u64));
                let response = chunk.map(|blob| SnapshotResponse {
                    header: Some(header),
                    remaining_bytes: remaining,
                    blob,
                    version: SNAPSHOT_VERSION.into(),
                });
                Some((response, (chunks, remaining)))
            }
        });
        Ok(Response::new(sent.boxed()))
    }

    async fn move_leader(
        &self,
        request: Request<MoveLeaderRequest>,
    ) -> Result<Response<MoveLeaderResponse>, Status> {
        let store = &self.node.store;
        if store.leader() != Some(store.member_id()) {
            return Err(into_status(Error::NotLeader));
        }
        store.move_leader(request.into_inner().target_id).await.map_err(|error| match error {
            // etcd does not distinguish an unknown member from a non-voter here.
            Error::MemberNotFound => into_status(Error::BadLeaderTransferee),
            other => into_status(other),
        })?;
        Ok(Response::new(MoveLeaderResponse { header: Some(self.node.current_header()) }))
    }

    async fn downgrade(&self, _: Request<DowngradeRequest>) -> Result<Response<DowngradeResponse>, Status> {
        Err(Status::unimplemented(
            "the downgrade API is not needed: the VERSION file in the data directory specifies which \
             versions can read the datastore",
        ))
    }
}
