//! Client-side message helpers beyond the plain conversions of [`convert`]. Pure.

use crate::{
    etcd::{
        convert,
        pb::etcdserverpb::{self as pb, watch_request::RequestUnion},
    },
    kv::{Error, KeyRange, LeaseInfo, WatchRequest},
};

/// Whether no key can lie in the range.
pub(super) fn is_empty(range: &KeyRange) -> bool {
    match range {
        KeyRange::Key(_) | KeyRange::From(_) => false,
        // Before the zero byte there is only the empty key, which does not exist.
        KeyRange::Range(start, end) => end <= start || end.as_ref() <= &b"\0"[..],
    }
}

/// Builds a watch request from `start_revision`. Fragmentation bounds the message size, and progress
/// notifications let a watch of idle keys resume after a compaction.
pub(super) fn watch(request: &WatchRequest, start_revision: i64) -> pb::WatchRequest {
    let create = pb::WatchCreateRequest {
        start_revision,
        progress_notify: true,
        fragment: true,
        ..convert::watch_to_pb(request)
    };
    pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
}

/// Builds a progress request for a watch stream.
pub(super) fn progress_request() -> pb::WatchRequest {
    pb::WatchRequest { request_union: Some(RequestUnion::ProgressRequest(pb::WatchProgressRequest {})) }
}

/// The header's revision, or 0 without a header.
pub(super) fn revision(header: Option<&pb::ResponseHeader>) -> i64 {
    header.map_or(0, |header| header.revision)
}

/// Converts a time-to-live response. etcd reports an unknown lease as a negative TTL.
pub(super) fn lease_info(response: pb::LeaseTimeToLiveResponse) -> Result<LeaseInfo, Error> {
    if response.ttl < 0 {
        return Err(Error::LeaseNotFound);
    }
    let mut keys = response.keys;
    keys.sort_unstable();
    Ok(LeaseInfo {
        id: response.id,
        granted_ttl_s: response.granted_ttl,
        remaining_ttl_s: response.ttl,
        keys,
    })
}
