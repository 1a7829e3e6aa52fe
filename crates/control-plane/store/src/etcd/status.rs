//! Maps errors to and from gRPC statuses. Uses etcd's codes and exact messages, since clients match on them.

use tonic::{Code, Status};

use crate::kv::Error;

/// The errors that are identified by their message alone, with their codes.
const ERRORS: &[(Code, Error)] = &[
    (Code::OutOfRange, Error::FutureRevision),
    (Code::NotFound, Error::LeaseNotFound),
    (Code::OutOfRange, Error::LeaseTtlTooLarge),
    (Code::FailedPrecondition, Error::LeaseExists),
    (Code::InvalidArgument, Error::KeyNotFound),
    (Code::InvalidArgument, Error::EmptyKey),
    (Code::InvalidArgument, Error::ValueProvided),
    (Code::InvalidArgument, Error::LeaseProvided),
    (Code::InvalidArgument, Error::DuplicateKey),
    (Code::InvalidArgument, Error::TooManyOps),
    (Code::InvalidArgument, Error::RequestTooLarge),
    (Code::Unavailable, Error::NoLeader),
    (Code::Unavailable, Error::LeaderChanged),
    (Code::Unavailable, Error::Timeout),
    (Code::ResourceExhausted, Error::NoSpace),
    (Code::DataLoss, Error::Corrupt),
    (Code::ResourceExhausted, Error::TooManyRequests),
    (Code::FailedPrecondition, Error::NotLeader),
    (Code::FailedPrecondition, Error::BadLeaderTransferee),
    (Code::Unavailable, Error::NotCapable),
    (Code::Unavailable, Error::NotSupportedForLearner),
    (Code::Unavailable, Error::Unhealthy),
    (Code::FailedPrecondition, Error::MemberExists),
    (Code::FailedPrecondition, Error::PeerUrlExists),
    (Code::FailedPrecondition, Error::NotEnoughStarted),
    (Code::InvalidArgument, Error::BadMemberUrls),
    (Code::NotFound, Error::MemberNotFound),
    (Code::Unavailable, Error::MemberRemoved),
    (Code::FailedPrecondition, Error::NotLearner),
    (Code::FailedPrecondition, Error::LearnerNotReady),
    (Code::FailedPrecondition, Error::TooManyLearners),
];

/// etcd's error message during shutdown.
const STOPPED: &str = "etcdserver: server stopped";
/// The common prefix of etcd's timeout messages.
const TIMED_OUT: &str = "etcdserver: request timed out";

/// Converts an error to the status sent to the client.
#[must_use]
pub fn to_status(error: &Error) -> Status {
    let code = match error {
        Error::Compacted { .. } => Code::OutOfRange,
        Error::KeyTooLong(_) => Code::InvalidArgument,
        Error::Closed => return Status::unavailable(STOPPED),
        Error::WatchLagging => Code::Cancelled,
        Error::Io(_) => Code::Unknown,
        other => ERRORS.iter().find(|(_, known)| known == other).map_or(Code::Unknown, |(code, _)| *code),
    };
    Status::new(code, error.to_string())
}

/// Converts a status from etcd to an error. The status carries no compact revision, so it is set to 0.
/// Unrecognized errors become [`Error::Io`]. A stopped server or lost connection becomes
/// [`Error::LeaderChanged`], because the request's outcome is unknown.
#[must_use]
pub fn from_status(status: &Status) -> Error {
    let message = status.message();
    if let Some((_, known)) = ERRORS.iter().find(|(_, known)| known.to_string() == message) {
        return known.clone();
    }
    match message {
        _ if message == (Error::Compacted { compact_revision: 0 }).to_string() => {
            Error::Compacted { compact_revision: 0 }
        }
        _ if message.starts_with(TIMED_OUT) => Error::Timeout,
        STOPPED => Error::LeaderChanged,
        _ => match status.code() {
            Code::DeadlineExceeded => Error::Timeout,
            Code::Unavailable => Error::LeaderChanged,
            code => Error::Io(format!("etcd: {message} ({code:?})")),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_round_trip() {
        let compacted = (Code::OutOfRange, Error::Compacted { compact_revision: 0 });
        for (code, error) in ERRORS.iter().chain([&compacted]) {
            let status = to_status(error);
            assert_eq!(status.code(), *code, "{error}");
            assert!(status.message().starts_with("etcdserver: "), "{error}");
            assert_eq!(from_status(&status), *error);
        }
        assert_eq!(to_status(&Error::Closed).message(), "etcdserver: server stopped");
        let late = "etcdserver: request timed out, possibly due to previous leader failure";
        assert_eq!(from_status(&Status::unavailable(late)), Error::Timeout);
    }
}
