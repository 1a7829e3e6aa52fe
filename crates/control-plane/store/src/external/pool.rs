//! Failover between cluster members: one is used until it fails, then the next.
//!
//! Only idempotent requests and those known not to have been executed are retried, until their deadline.

use std::{
    future::Future,
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};

use coracle_util::backoff::Backoff;
use tokio::time::{Instant, sleep, timeout_at};
use tonic::{Request, Response, Status, metadata::MetadataValue, transport::Channel};

use super::failure::{self, Failure};
use crate::kv::Error;

/// Timeout per attempt if the request can be retried on another member.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(3);
/// Initial backoff after all members have failed. It doubles each round.
pub(super) const BACKOFF_MIN: Duration = Duration::from_millis(50);
/// Maximum backoff.
pub(super) const BACKOFF_MAX: Duration = Duration::from_secs(1);

/// When a request may be retried.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RetryPolicy {
    /// Even if the outcome is unknown: for reads and other idempotent requests.
    Always,
    /// Only if the request is known not to have been executed.
    IfNotExecuted,
}

/// A member of the cluster.
pub(super) struct Member {
    pub(super) url: String,
    pub(super) channel: Channel,
}

/// The cluster's members, and which one is in use.
pub(super) struct Pool {
    members: Vec<Member>,
    current: AtomicUsize,
    request_timeout: Duration,
}

impl Pool {
    /// Creates a pool from pairs of URL and channel. There must be at least one.
    pub(super) fn new(channels: Vec<(String, Channel)>, request_timeout: Duration) -> Self {
        let members = channels.into_iter().map(|(url, channel)| Member { url, channel }).collect();
        Self { members, current: AtomicUsize::new(0), request_timeout }
    }

    /// All members, in the order in which they were given.
    pub(super) fn members(&self) -> &[Member] {
        &self.members
    }

    /// The member in use, with its index.
    pub(super) fn current(&self) -> (usize, &Member) {
        let index = self.current.load(Ordering::Relaxed) % self.members.len();
        (index, &self.members[index])
    }

    /// Switches to the member at `index`.
    pub(super) fn set_current(&self, index: usize) {
        self.current.store(index, Ordering::Relaxed);
    }

    /// Switches from the failed member at `index` to the next, unless another caller already has.
    pub(super) fn fail_over(&self, index: usize) {
        let next = (index + 1) % self.members.len();
        if self.current.compare_exchange(index, next, Ordering::Relaxed, Ordering::Relaxed).is_ok()
            && next != index
        {
            tracing::debug!(
                from = self.members[index].url,
                to = self.members[next].url,
                "switching etcd endpoint"
            );
        }
    }

    /// The timeout for a request, including retries.
    pub(super) fn request_timeout(&self) -> Duration {
        self.request_timeout
    }

    /// Sends a request, failing over to the next member as far as `retry` allows.
    pub(super) async fn call<T, F>(&self, retry: RetryPolicy, send: impl Fn(Channel) -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let deadline = Instant::now() + self.request_timeout;
        let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
        for attempt in 1.. {
            let (index, member) = self.current();
            let alone = self.members.len() == 1 || retry == RetryPolicy::IfNotExecuted;
            let until = if alone { deadline } else { deadline.min(Instant::now() + ATTEMPT_TIMEOUT) };
            let failure = match timeout_at(until, send(member.channel.clone())).await {
                Ok(Ok(response)) => return Ok(response.into_inner()),
                Ok(Err(status)) => failure::classify(&status),
                Err(_) => Failure::Unknown(Error::Timeout),
            };
            let error = match failure {
                Failure::Rejected(error) => return Err(error),
                Failure::Unknown(error) if retry == RetryPolicy::IfNotExecuted => {
                    self.fail_over(index);
                    return Err(error);
                }
                Failure::Unknown(error) | Failure::NotExecuted(error) => error,
            };
            self.fail_over(index);
            if attempt % self.members.len() == 0 && !sleep_before(&mut backoff, deadline).await
                || Instant::now() >= deadline
            {
                return Err(error);
            }
        }
        Err(Error::Timeout)
    }
}

/// Sleeps for the next delay and returns `true`, unless the delay would reach `deadline`.
pub(super) async fn sleep_before(backoff: &mut Backoff, deadline: Instant) -> bool {
    let delay = backoff.next_delay();
    let in_time = Instant::now() + delay < deadline;
    if in_time {
        sleep(delay).await;
    }
    in_time
}

/// Builds a request that a member without a leader rejects at once, instead of blocking it or leaving a watch
/// silent.
pub(super) fn require_leader<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("hasleader", MetadataValue::from_static("true"));
    request
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use tonic::{Code, transport::Endpoint};

    use super::*;

    fn pool(members: usize) -> Pool {
        let channel =
            |index| (format!("http://{index}"), Endpoint::from_static("http://[::1]:1").connect_lazy());
        Pool::new((0..members).map(channel).collect(), Duration::from_secs(10))
    }

    /// Sends a request whose attempts get `responses` in order, repeating the last. Returns the result and
    /// the members that were tried.
    async fn outcome(
        pool: &Pool,
        retry: RetryPolicy,
        responses: &[Result<(), (Code, &str)>],
    ) -> (Result<(), Error>, Vec<usize>) {
        let tried = RefCell::new(Vec::new());
        let result = pool.call(retry, |_| {
            let mut tried = tried.borrow_mut();
            let answer = responses[tried.len().min(responses.len() - 1)];
            tried.push(pool.current().0);
            std::future::ready(answer.map(Response::new).map_err(|(code, text)| Status::new(code, text)))
        });
        let result = result.await;
        (result, tried.into_inner())
    }

    const LOST: (Code, &str) = (Code::Unavailable, "connection reset");
    const NO_LEADER: (Code, &str) = (Code::Unavailable, "etcdserver: no leader");

    #[tokio::test(start_paused = true)]
    async fn retries_only_when_safe() {
        let cases = [
            (RetryPolicy::Always, vec![Err(LOST), Ok(())], Ok(()), vec![0, 1]),
            (RetryPolicy::IfNotExecuted, vec![Err(LOST), Ok(())], Err(Error::LeaderChanged), vec![0]),
            (RetryPolicy::IfNotExecuted, vec![Err(NO_LEADER), Err(NO_LEADER), Ok(())], Ok(()), vec![0, 1, 2]),
            (
                RetryPolicy::Always,
                vec![Err((Code::NotFound, "etcdserver: requested lease not found"))],
                Err(Error::LeaseNotFound),
                vec![0],
            ),
        ];
        for (retry, responses, expected, members) in cases {
            assert_eq!(outcome(&pool(3), retry, &responses).await, (expected, members), "{responses:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn retries_are_bounded() {
        let began = Instant::now();
        let (result, tried) = outcome(&pool(2), RetryPolicy::IfNotExecuted, &[Err(NO_LEADER)]).await;
        assert_eq!(result, Err(Error::NoLeader));
        assert!(began.elapsed() <= Duration::from_secs(10) && tried.len() > 10, "{tried:?}");
        assert_eq!((tried[0], tried[1], tried[2]), (0, 1, 0), "members are tried in turn");
    }

    #[tokio::test(start_paused = true)]
    async fn fails_over_from_unresponsive_member() {
        let pool = pool(2);
        let read = pool.call(RetryPolicy::Always, |_| {
            let silent = pool.current().0 == 0;
            async move {
                if silent {
                    std::future::pending::<()>().await;
                }
                Ok(Response::new(()))
            }
        });
        assert_eq!(read.await, Ok(()));
        pool.set_current(0);
        let write =
            pool.call(RetryPolicy::IfNotExecuted, |_| std::future::pending::<Result<Response<()>, Status>>());
        assert_eq!(write.await, Err(Error::Timeout));
        assert_eq!(pool.current().0, 1, "the next request goes to another member");
    }
}
