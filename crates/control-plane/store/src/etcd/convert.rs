//! Conversions between etcd's protobuf messages and the types of `crate::kv`, in both directions: for the
//! server, and for the client of an external etcd. Pure functions that reject only what the store's types
//! cannot represent.

use bytes::{Bytes, BytesMut};

use super::pb::{
    etcdserverpb::{self as pb, compare::TargetUnion, request_op::Request, response_op::Response},
    mvccpb,
};
use crate::kv::{
    Compare, CompareResult, CompareTarget, DeleteRequest, Error, Event, EventKind, KeyRange, KeyValue, Op,
    OpResponse, PutRequest, RangeRequest, RangeResponse, Sort, SortOrder, SortTarget, TxnRequest,
    TxnResponse, WatchFilters, WatchRequest,
};

/// A `range_end` of one zero byte means that the range is unbounded.
const NO_END: &[u8] = b"\0";

/// Converts etcd's `key` and `range_end` to a range.
#[must_use]
pub fn key_range(key: Bytes, range_end: Bytes) -> KeyRange {
    match range_end.as_ref() {
        b"" => KeyRange::Key(key),
        NO_END => KeyRange::From(key),
        _ => KeyRange::Range(key, range_end),
    }
}

/// Converts a range to etcd's `key` and `range_end`. etcd has no empty key, so an empty start becomes the
/// smallest valid key.
#[must_use]
pub fn key_and_end(range: &KeyRange) -> (Bytes, Bytes) {
    let first = |key: &Bytes| if key.is_empty() { Bytes::from_static(NO_END) } else { key.clone() };
    match range {
        KeyRange::Key(key) => (key.clone(), Bytes::new()),
        // Keep an empty range empty: to etcd, an empty end means a single key and a zero byte means
        // unbounded.
        KeyRange::Range(begin, end) if end.as_ref() <= NO_END => (first(begin), first(begin)),
        KeyRange::Range(begin, end) => (first(begin), end.clone()),
        KeyRange::From(begin) => (first(begin), Bytes::from_static(NO_END)),
    }
}

fn require_key(key: &Bytes) -> Result<(), Error> {
    if key.is_empty() { Err(Error::EmptyKey) } else { Ok(()) }
}

/// Converts a range request from protobuf.
///
/// # Errors
/// [`Error::EmptyKey`].
pub fn range_from_pb(request: pb::RangeRequest) -> Result<RangeRequest, Error> {
    require_key(&request.key)?;
    let sort = sort_from_pb(request.sort_order(), request.sort_target());
    Ok(RangeRequest {
        range: key_range(request.key, request.range_end),
        limit: usize::try_from(request.limit).unwrap_or(0),
        revision: request.revision.max(0),
        keys_only: request.keys_only,
        count_only: request.count_only,
        serializable: request.serializable,
        sort,
        min_mod_revision: request.min_mod_revision,
        max_mod_revision: request.max_mod_revision,
        min_create_revision: request.min_create_revision,
        max_create_revision: request.max_create_revision,
    })
}

/// Returns `None` for ascending by key, the store's natural order. A target without an order means ascending.
fn sort_from_pb(order: pb::range_request::SortOrder, target: pb::range_request::SortTarget) -> Option<Sort> {
    use pb::range_request::{SortOrder as Order, SortTarget as Target};
    let target = match target {
        Target::Key => SortTarget::Key,
        Target::Version => SortTarget::Version,
        Target::Create => SortTarget::CreateRevision,
        Target::Mod => SortTarget::ModRevision,
        Target::Value => SortTarget::Value,
    };
    let order = match order {
        Order::None | Order::Ascend => SortOrder::Ascend,
        Order::Descend => SortOrder::Descend,
    };
    let natural = target == SortTarget::Key && order == SortOrder::Ascend;
    (!natural).then_some(Sort { target, order })
}

/// Converts a range request to protobuf.
#[must_use]
pub fn range_to_pb(request: &RangeRequest) -> pb::RangeRequest {
    use pb::range_request::{SortOrder as Order, SortTarget as Target};
    let (key, range_end) = key_and_end(&request.range);
    let order = request.sort.map_or(Order::None, |sort| match sort.order {
        SortOrder::Ascend => Order::Ascend,
        SortOrder::Descend => Order::Descend,
    });
    let target = request.sort.map_or(Target::Key, |sort| match sort.target {
        SortTarget::Key => Target::Key,
        SortTarget::Version => Target::Version,
        SortTarget::CreateRevision => Target::Create,
        SortTarget::ModRevision => Target::Mod,
        SortTarget::Value => Target::Value,
    });
    pb::RangeRequest {
        key,
        range_end,
        limit: i64::try_from(request.limit).unwrap_or(i64::MAX),
        revision: request.revision,
        sort_order: order.into(),
        sort_target: target.into(),
        serializable: request.serializable,
        keys_only: request.keys_only,
        count_only: request.count_only,
        min_mod_revision: request.min_mod_revision,
        max_mod_revision: request.max_mod_revision,
        min_create_revision: request.min_create_revision,
        max_create_revision: request.max_create_revision,
    }
}

/// Converts a put request from protobuf. Key and value are copied into one exact allocation: as slices they
/// would keep the connection's buffers alive for as long as the store holds them.
#[must_use]
pub fn put_from_pb(request: pb::PutRequest) -> PutRequest {
    let mut both = BytesMut::with_capacity(request.key.len() + request.value.len());
    both.extend_from_slice(&request.key);
    both.extend_from_slice(&request.value);
    let mut key = both.freeze();
    let value = key.split_off(request.key.len());
    PutRequest {
        key,
        value,
        lease: request.lease,
        prev_kv: request.prev_kv,
        ignore_value: request.ignore_value,
        ignore_lease: request.ignore_lease,
    }
}

/// Converts a put request to protobuf.
#[must_use]
pub fn put_to_pb(request: &PutRequest) -> pb::PutRequest {
    pb::PutRequest {
        key: request.key.clone(),
        value: request.value.clone(),
        lease: request.lease,
        prev_kv: request.prev_kv,
        ignore_value: request.ignore_value,
        ignore_lease: request.ignore_lease,
    }
}

/// Converts a delete request from protobuf.
///
/// # Errors
/// [`Error::EmptyKey`].
pub fn delete_from_pb(request: pb::DeleteRangeRequest) -> Result<DeleteRequest, Error> {
    require_key(&request.key)?;
    let range = key_range(request.key, request.range_end);
    Ok(DeleteRequest { range, prev_kv: request.prev_kv })
}

/// Converts a delete request to protobuf.
#[must_use]
pub fn delete_to_pb(request: &DeleteRequest) -> pb::DeleteRangeRequest {
    let (key, range_end) = key_and_end(&request.range);
    pb::DeleteRangeRequest { key, range_end, prev_kv: request.prev_kv }
}

/// Converts a transaction from protobuf. The protobuf decoder bounds the nesting depth.
///
/// # Errors
/// [`Error::TooManyOps`] if a list is too long, otherwise [`Error::EmptyKey`]. An empty operation yields
/// [`Error::KeyNotFound`], as in etcd.
pub fn txn_from_pb(request: pb::TxnRequest) -> Result<TxnRequest, Error> {
    let lists = [request.compare.len(), request.success.len(), request.failure.len()];
    if lists.into_iter().any(|n| n > crate::kv::TXN_OPS_MAX) {
        return Err(Error::TooManyOps);
    }
    let ops = |ops: Vec<pb::RequestOp>| ops.into_iter().map(op_from_pb).collect::<Result<Vec<_>, _>>();
    Ok(TxnRequest {
        compare: request.compare.into_iter().map(compare_from_pb).collect::<Result<_, _>>()?,
        success: ops(request.success)?,
        failure: ops(request.failure)?,
    })
}

fn op_from_pb(op: pb::RequestOp) -> Result<Op, Error> {
    Ok(match op.request.ok_or(Error::KeyNotFound)? {
        Request::RequestRange(request) => Op::Range(range_from_pb(request)?),
        Request::RequestPut(request) => Op::Put(put_from_pb(request)),
        Request::RequestDeleteRange(request) => Op::Delete(delete_from_pb(request)?),
        Request::RequestTxn(request) => Op::Txn(txn_from_pb(request)?),
    })
}

/// Converts a transaction to protobuf.
#[must_use]
pub fn txn_to_pb(request: &TxnRequest) -> pb::TxnRequest {
    pb::TxnRequest {
        compare: request.compare.iter().map(compare_to_pb).collect(),
        success: request.success.iter().map(op_to_pb).collect(),
        failure: request.failure.iter().map(op_to_pb).collect(),
    }
}

fn op_to_pb(op: &Op) -> pb::RequestOp {
    let request = match op {
        Op::Range(request) => Request::RequestRange(range_to_pb(request)),
        Op::Put(request) => Request::RequestPut(put_to_pb(request)),
        Op::Delete(request) => Request::RequestDeleteRange(delete_to_pb(request)),
        Op::Txn(request) => Request::RequestTxn(txn_to_pb(request)),
    };
    pb::RequestOp { request: Some(request) }
}

/// An operand that does not match the target is treated as zero or empty.
fn compare_from_pb(compare: pb::Compare) -> Result<Compare, Error> {
    use pb::compare::{CompareResult as Result_, CompareTarget as Target};
    require_key(&compare.key)?;
    let result = compare.result();
    let target = compare.target();
    let target = match (target, compare.target_union) {
        (Target::Version, Some(TargetUnion::Version(n))) => CompareTarget::Version(n),
        (Target::Version, _) => CompareTarget::Version(0),
        (Target::Create, Some(TargetUnion::CreateRevision(n))) => CompareTarget::CreateRevision(n),
        (Target::Create, _) => CompareTarget::CreateRevision(0),
        (Target::Mod, Some(TargetUnion::ModRevision(n))) => CompareTarget::ModRevision(n),
        (Target::Mod, _) => CompareTarget::ModRevision(0),
        (Target::Value, Some(TargetUnion::Value(value))) => CompareTarget::Value(value),
        (Target::Value, _) => CompareTarget::Value(Bytes::new()),
        (Target::Lease, Some(TargetUnion::Lease(n))) => CompareTarget::Lease(n),
        (Target::Lease, _) => CompareTarget::Lease(0),
    };
    let result = match result {
        Result_::Equal => CompareResult::Equal,
        Result_::Greater => CompareResult::Greater,
        Result_::Less => CompareResult::Less,
        Result_::NotEqual => CompareResult::NotEqual,
    };
    Ok(Compare { range: key_range(compare.key, compare.range_end), result, target })
}

fn compare_to_pb(compare: &Compare) -> pb::Compare {
    use pb::compare::{CompareResult as Result_, CompareTarget as Target};
    let (key, range_end) = key_and_end(&compare.range);
    let (target, operand) = match &compare.target {
        CompareTarget::Version(n) => (Target::Version, TargetUnion::Version(*n)),
        CompareTarget::CreateRevision(n) => (Target::Create, TargetUnion::CreateRevision(*n)),
        CompareTarget::ModRevision(n) => (Target::Mod, TargetUnion::ModRevision(*n)),
        CompareTarget::Value(value) => (Target::Value, TargetUnion::Value(value.clone())),
        CompareTarget::Lease(n) => (Target::Lease, TargetUnion::Lease(*n)),
    };
    let result = match compare.result {
        CompareResult::Equal => Result_::Equal,
        CompareResult::Greater => Result_::Greater,
        CompareResult::Less => Result_::Less,
        CompareResult::NotEqual => Result_::NotEqual,
    };
    pb::Compare { result: result.into(), target: target.into(), key, range_end, target_union: Some(operand) }
}

/// Converts a key-value to protobuf.
#[must_use]
pub fn kv_to_pb(kv: KeyValue) -> mvccpb::KeyValue {
    mvccpb::KeyValue {
        key: kv.key,
        create_revision: kv.create_revision,
        mod_revision: kv.mod_revision,
        version: kv.version,
        value: kv.value,
        lease: kv.lease,
    }
}

/// Converts a key-value from protobuf.
#[must_use]
pub fn kv_from_pb(kv: mvccpb::KeyValue) -> KeyValue {
    KeyValue {
        key: kv.key,
        value: kv.value,
        create_revision: kv.create_revision,
        mod_revision: kv.mod_revision,
        version: kv.version,
        lease: kv.lease,
    }
}

/// Converts a watch event to protobuf.
#[must_use]
pub fn event_to_pb(event: Event) -> mvccpb::Event {
    let kind = match event.kind {
        EventKind::Put => mvccpb::event::EventType::Put,
        EventKind::Delete => mvccpb::event::EventType::Delete,
    };
    mvccpb::Event { r#type: kind.into(), kv: Some(kv_to_pb(event.kv)), prev_kv: event.prev.map(kv_to_pb) }
}

/// Converts a watch event from protobuf.
#[must_use]
pub fn event_from_pb(event: mvccpb::Event) -> Event {
    let kind = match event.r#type() {
        mvccpb::event::EventType::Put => EventKind::Put,
        mvccpb::event::EventType::Delete => EventKind::Delete,
    };
    let kv = kv_from_pb(event.kv.unwrap_or_default());
    Event { kind, kv, prev: event.prev_kv.map(kv_from_pb) }
}

/// Converts a range response to protobuf. Inside a transaction, the header has only the revision.
#[must_use]
pub fn range_response_to_pb(response: RangeResponse, header: pb::ResponseHeader) -> pb::RangeResponse {
    pb::RangeResponse {
        header: Some(header),
        kvs: response.kvs.into_iter().map(kv_to_pb).collect(),
        more: response.more,
        count: response.count,
    }
}

/// Converts a range response from protobuf.
#[must_use]
pub fn range_response_from_pb(response: pb::RangeResponse) -> RangeResponse {
    RangeResponse {
        revision: revision_of(response.header.as_ref()),
        kvs: response.kvs.into_iter().map(kv_from_pb).collect(),
        more: response.more,
        count: response.count,
    }
}

fn revision_of(header: Option<&pb::ResponseHeader>) -> i64 {
    header.map_or(0, |header| header.revision)
}

/// Converts a transaction response to protobuf.
#[must_use]
pub fn txn_response_to_pb(response: TxnResponse, header: pb::ResponseHeader) -> pb::TxnResponse {
    let inner = |revision| pb::ResponseHeader { revision, ..pb::ResponseHeader::default() };
    let revision = response.revision;
    let responses = response.responses.into_iter().map(|response| {
        let response = match response {
            OpResponse::Range(range) => {
                let header = inner(range.revision);
                Response::ResponseRange(range_response_to_pb(range, header))
            }
            OpResponse::Put(prev) => Response::ResponsePut(pb::PutResponse {
                header: Some(inner(revision)),
                prev_kv: prev.map(kv_to_pb),
            }),
            OpResponse::Delete(deleted, prev) => Response::ResponseDeleteRange(pb::DeleteRangeResponse {
                header: Some(inner(revision)),
                deleted,
                prev_kvs: prev.into_iter().map(kv_to_pb).collect(),
            }),
            OpResponse::Txn(nested) => {
                let header = inner(nested.revision);
                Response::ResponseTxn(txn_response_to_pb(nested, header))
            }
        };
        pb::ResponseOp { response: Some(response) }
    });
    pb::TxnResponse { responses: responses.collect(), header: Some(header), succeeded: response.succeeded }
}

/// Converts a transaction response from protobuf.
///
/// # Errors
/// [`Error::Io`] if an operation's response is missing.
pub fn txn_response_from_pb(response: pb::TxnResponse) -> Result<TxnResponse, Error> {
    let revision = revision_of(response.header.as_ref());
    let responses = response.responses.into_iter().map(|response| {
        let missing = || Error::Io("missing operation response".into());
        Ok(match response.response.ok_or_else(missing)? {
            Response::ResponseRange(range) => OpResponse::Range(range_response_from_pb(range)),
            Response::ResponsePut(put) => OpResponse::Put(put.prev_kv.map(kv_from_pb)),
            Response::ResponseDeleteRange(delete) => {
                OpResponse::Delete(delete.deleted, delete.prev_kvs.into_iter().map(kv_from_pb).collect())
            }
            Response::ResponseTxn(nested) => OpResponse::Txn(txn_response_from_pb(nested)?),
        })
    });
    let responses = responses.collect::<Result<_, Error>>()?;
    Ok(TxnResponse { revision, succeeded: response.succeeded, responses })
}

/// Converts a watch request from protobuf. An empty key becomes the smallest valid key.
#[must_use]
pub fn watch_from_pb(request: pb::WatchCreateRequest, group: u64) -> WatchRequest {
    let mut filters = WatchFilters::default();
    for filter in request.filters() {
        match filter {
            pb::watch_create_request::FilterType::Noput => filters.no_put = true,
            pb::watch_create_request::FilterType::Nodelete => filters.no_delete = true,
        }
    }
    let key = if request.key.is_empty() { Bytes::from_static(NO_END) } else { request.key };
    WatchRequest {
        range: key_range(key, request.range_end),
        start_revision: request.start_revision.max(0),
        prev_kv: request.prev_kv,
        progress_notify: request.progress_notify,
        filters,
        group,
    }
}

/// Converts a watch request to protobuf.
#[must_use]
pub fn watch_to_pb(request: &WatchRequest) -> pb::WatchCreateRequest {
    use pb::watch_create_request::FilterType;
    let (key, range_end) = key_and_end(&request.range);
    let filters =
        [(request.filters.no_put, FilterType::Noput), (request.filters.no_delete, FilterType::Nodelete)];
    let filters = filters.into_iter().filter(|(on, _)| *on).map(|(_, filter)| filter.into()).collect();
    pb::WatchCreateRequest {
        key,
        range_end,
        start_revision: request.start_revision,
        progress_notify: request.progress_notify,
        filters,
        prev_kv: request.prev_kv,
        watch_id: 0,
        fragment: false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn every_op() -> TxnRequest {
        let compare =
            |target| Compare { range: KeyRange::prefix("/a"), result: CompareResult::NotEqual, target };
        let read = RangeRequest {
            limit: 5,
            revision: 7,
            keys_only: true,
            serializable: true,
            sort: Some(Sort { target: SortTarget::ModRevision, order: SortOrder::Descend }),
            min_mod_revision: 1,
            max_mod_revision: 2,
            min_create_revision: 3,
            max_create_revision: 4,
            ..RangeRequest::new(KeyRange::From("b".into()))
        };
        let put = PutRequest { lease: -9, prev_kv: true, ignore_lease: true, ..PutRequest::new("k", "v") };
        let nested = TxnRequest { failure: vec![Op::Put(put.clone())], ..TxnRequest::default() };
        TxnRequest {
            compare: vec![
                compare(CompareTarget::Version(1)),
                compare(CompareTarget::CreateRevision(2)),
                compare(CompareTarget::ModRevision(3)),
                compare(CompareTarget::Value("v".into())),
                compare(CompareTarget::Lease(-1)),
            ],
            success: vec![
                Op::Range(read),
                Op::Put(put),
                Op::Delete(DeleteRequest { range: KeyRange::Key("k".into()), prev_kv: true }),
                Op::Txn(nested),
            ],
            failure: vec![],
        }
    }

    #[test]
    fn requests_round_trip() {
        let request = every_op();
        let back = txn_from_pb(txn_to_pb(&request)).unwrap();
        assert_eq!(format!("{back:?}"), format!("{request:?}"));
        let filters = WatchFilters { no_put: true, no_delete: false };
        let watch = WatchRequest {
            start_revision: 5,
            prev_kv: true,
            filters,
            ..WatchRequest::new(KeyRange::prefix("p"))
        };
        assert_eq!(format!("{:?}", watch_from_pb(watch_to_pb(&watch), 0)), format!("{watch:?}"));
    }

    #[test]
    fn responses_round_trip() {
        let kv = KeyValue {
            key: "k".into(),
            value: "v".into(),
            create_revision: 1,
            mod_revision: 2,
            version: 3,
            lease: 4,
        };
        let range = RangeResponse { revision: 9, kvs: vec![kv.clone()], more: true, count: 5 };
        let nested = TxnResponse { revision: 9, succeeded: true, responses: vec![] };
        let response = TxnResponse {
            revision: 9,
            succeeded: false,
            responses: vec![
                OpResponse::Range(range),
                OpResponse::Put(Some(kv.clone())),
                OpResponse::Delete(2, vec![kv.clone()]),
                OpResponse::Txn(nested),
            ],
        };
        let header = pb::ResponseHeader { revision: 9, ..Default::default() };
        assert_eq!(txn_response_from_pb(txn_response_to_pb(response.clone(), header)), Ok(response));
        let event = Event { kind: EventKind::Delete, kv: kv.clone(), prev: Some(kv) };
        assert_eq!(event_from_pb(event_to_pb(event.clone())), event);
    }

    #[test]
    fn rejects_invalid_requests() {
        let empty = pb::RangeRequest::default();
        assert_eq!(range_from_pb(empty).map(drop), Err(Error::EmptyKey));
        let silent = pb::TxnRequest { success: vec![pb::RequestOp { request: None }], ..Default::default() };
        assert_eq!(txn_from_pb(silent).map(drop), Err(Error::KeyNotFound));
        let many = vec![pb::Compare::default(); crate::kv::TXN_OPS_MAX + 1];
        let many = pb::TxnRequest { compare: many, ..Default::default() };
        assert_eq!(txn_from_pb(many).map(drop), Err(Error::TooManyOps));
        let strange = pb::RangeRequest { key: "k".into(), limit: -5, sort_order: 99, ..Default::default() };
        let strange = range_from_pb(strange).unwrap();
        assert_eq!((strange.limit, strange.sort), (0, None));
        let everything = key_and_end(&KeyRange::From(Bytes::new()));
        assert_eq!(everything, (Bytes::from_static(b"\0"), Bytes::from_static(b"\0")));
    }
}
