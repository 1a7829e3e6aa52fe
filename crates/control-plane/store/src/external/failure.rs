//! Classifies etcd's gRPC statuses by whether the request was executed.
//!
//! [`status`](crate::etcd::status) maps the error itself; this module decides whether a retry is safe. A pure
//! function of the status.

use tonic::{Code, ConnectError, Status};

use crate::{etcd::status::from_status, kv::Error};

/// How a request failed.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Failure {
    /// etcd rejected the request. It had no effect, and a retry would fail the same way.
    Rejected(Error),
    /// The request was not executed. It may succeed later or on another member.
    NotExecuted(Error),
    /// The request may or may not have been executed.
    Unknown(Error),
}

impl Failure {
    /// Discards the classification.
    pub(super) fn into_error(self) -> Error {
        match self {
            Self::Rejected(error) | Self::NotExecuted(error) | Self::Unknown(error) => error,
        }
    }
}

/// Classifies a status. [`Error::Compacted`] lacks its revision, which the status does not carry.
pub(super) fn classify(status: &Status) -> Failure {
    if let Some(refused) = connect_error(status) {
        return Failure::NotExecuted(Error::Unavailable(refused));
    }
    let message = status.message();
    match from_status(status) {
        // These are only returned before a request is proposed.
        error @ (Error::NoLeader | Error::NotLeader | Error::TooManyRequests) => Failure::NotExecuted(error),
        error @ (Error::LeaderChanged | Error::Timeout | Error::Unhealthy) => Failure::Unknown(error),
        // grpc-go's own limit, before etcd sees the request.
        Error::Io(_) if message.contains("larger than max") => Failure::Rejected(Error::RequestTooLarge),
        Error::Io(_) if is_interrupted(status.code()) && !message.starts_with("etcdserver: ") => {
            tracing::debug!(%status, "etcd request was interrupted");
            Failure::Unknown(Error::LeaderChanged)
        }
        error => Failure::Rejected(error),
    }
}

/// Whether `code` can result from a lost connection or a stopped server.
fn is_interrupted(code: Code) -> bool {
    matches!(code, Code::Unknown | Code::Internal | Code::Cancelled | Code::Aborted | Code::ResourceExhausted)
}

/// The error message, if the status comes from a failure to connect.
fn connect_error(status: &Status) -> Option<String> {
    let mut source = std::error::Error::source(status);
    while let Some(error) = source {
        if let Some(refused) = error.downcast_ref::<ConnectError>() {
            return Some(refused.to_string());
        }
        source = error.source();
    }
    None
}

/// Classifies a watch's `cancel_reason`.
pub(super) fn classify_cancellation(reason: &str) -> Failure {
    // Some versions put the whole gRPC error into it.
    let message = reason.rsplit("desc = ").next().unwrap_or(reason);
    classify(&Status::new(Code::FailedPrecondition, message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn classifies_etcd_errors() {
        let cases = [
            (Code::OutOfRange, "etcdserver: mvcc: required revision is a future revision"),
            (Code::NotFound, "etcdserver: requested lease not found"),
            (Code::InvalidArgument, "etcdserver: request is too large"),
            (Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded"),
        ];
        for (code, message) in cases {
            let Failure::Rejected(error) = classify(&Status::new(code, message)) else {
                panic!("expected {message} to be a rejection")
            };
            assert_eq!(error.to_string(), message);
        }
        let unavailable = |message: &str| classify(&Status::new(Code::Unavailable, message));
        assert_eq!(unavailable("etcdserver: no leader"), Failure::NotExecuted(Error::NoLeader));
        assert_eq!(unavailable("etcdserver: leader changed"), Failure::Unknown(Error::LeaderChanged));
        let late = "etcdserver: request timed out, possibly due to connection lost";
        assert_eq!(unavailable(late), Failure::Unknown(Error::Timeout));
        assert_eq!(unavailable("transport is closing"), Failure::Unknown(Error::LeaderChanged));
        let denied = classify(&Status::new(Code::PermissionDenied, "etcdserver: permission denied"));
        assert!(matches!(denied, Failure::Rejected(Error::Io(_))), "{denied:?}");
        let cancelled = "rpc error: code = Unavailable desc = etcdserver: no leader";
        assert_eq!(classify_cancellation(cancelled), Failure::NotExecuted(Error::NoLeader));
    }

    #[test]
    fn refused_connection_is_safe_to_retry() {
        let refused = ConnectError("connection refused".into());
        let failure = classify(&Status::from_error(Box::new(refused)));
        assert_eq!(failure, Failure::NotExecuted(Error::Unavailable("connection refused".into())));
    }
}
