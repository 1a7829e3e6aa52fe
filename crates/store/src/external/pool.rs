//! The members of the cluster, of which one is used until it fails: then the next.
//!
//! What may have happened is not asked again: only reads, and requests of which it is
//! certain that nothing came of them, are repeated, until their time is up.

use std::{
    future::Future,
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};

use tokio::time::{Instant, sleep, timeout_at};
use tonic::{Request, Response, Status, metadata::MetadataValue, transport::Channel};

use super::failure::{self, Failure};
use crate::kv::Error;

/// How long one member may take to answer what another could answer too.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(3);
/// Pause after every member failed, before the first is asked again; it doubles each time.
pub(super) const BACKOFF_MIN: Duration = Duration::from_millis(50);
/// Longest such pause.
pub(super) const BACKOFF_MAX: Duration = Duration::from_secs(1);

/// Which requests may be sent again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RetryPolicy {
    /// Those that change nothing, or the same twice as once.
    Always,
    /// All others: only when nothing came of it.
    IfNotExecuted,
}

/// A member of the cluster.
pub(super) struct Member {
    pub(super) url: String,
    pub(super) channel: Channel,
}

/// All members.
pub(super) struct Pool {
    members: Vec<Member>,
    current: AtomicUsize,
    request_timeout: Duration,
}

impl Pool {
    /// At least one member, by URL and channel.
    pub(super) fn new(channels: Vec<(String, Channel)>, request_timeout: Duration) -> Self {
        let members = channels.into_iter().map(|(url, channel)| Member { url, channel }).collect();
        Self { members, current: AtomicUsize::new(0), request_timeout }
    }

    /// All members, in the order in which they were given.
    pub(super) fn members(&self) -> &[Member] {
        &self.members
    }

    /// The member in use, and its number.
    pub(super) fn current(&self) -> (usize, &Member) {
        let index = self.current.load(Ordering::Relaxed) % self.members.len();
        (index, &self.members[index])
    }

    /// Uses a member from now on.
    pub(super) fn set_current(&self, index: usize) {
        self.current.store(index, Ordering::Relaxed);
    }

    /// A member failed: unless somebody did so already, uses the next one.
    pub(super) fn fail_over(&self, index: usize) {
        let next = (index + 1) % self.members.len();
        if self.current.compare_exchange(index, next, Ordering::Relaxed, Ordering::Relaxed).is_ok()
            && next != index
        {
            tracing::debug!(
                from = self.members[index].url,
                to = self.members[next].url,
                "changing etcd member"
            );
        }
    }

    /// Longest time of a request, all attempts together.
    pub(super) fn request_timeout(&self) -> Duration {
        self.request_timeout
    }

    /// Makes a request, of the next member too if the one in use fails and `repeat` allows it.
    pub(super) async fn call<T, F>(&self, retry: RetryPolicy, send: impl Fn(Channel) -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let deadline = Instant::now() + self.request_timeout;
        let mut backoff = Backoff::default();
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
            if attempt % self.members.len() == 0 && !backoff.sleep_before(deadline).await
                || Instant::now() >= deadline
            {
                return Err(error);
            }
        }
        Err(Error::Timeout)
    }
}

/// Pauses that double from [`PAUSE_MIN`] to [`PAUSE_MAX`].
#[derive(Debug)]
pub(super) struct Backoff(Duration);

impl Default for Backoff {
    fn default() -> Self {
        Self(BACKOFF_MIN)
    }
}

impl Backoff {
    /// Length of the next pause.
    pub(super) fn next_delay(&self) -> Duration {
        self.0
    }

    /// Pauses.
    pub(super) async fn sleep(&mut self) {
        let delay = self.0;
        self.0 = (delay * 2).min(BACKOFF_MAX);
        sleep(delay).await;
    }

    /// Pauses, unless it would be past `deadline` then.
    async fn sleep_before(&mut self, deadline: Instant) -> bool {
        let in_time = Instant::now() + self.0 < deadline;
        if in_time {
            self.sleep().await;
        }
        in_time
    }
}

/// A request that a member without a leader shall refuse at once, rather than keep waiting
/// or, for a watch, silent.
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

    /// Makes a request that is answered by `answers` in turn, the last one for ever. Gives the
    /// outcome and which members were asked.
    async fn outcome(
        pool: &Pool,
        retry: RetryPolicy,
        responses: &[Result<(), (Code, &str)>],
    ) -> (Result<(), Error>, Vec<usize>) {
        let asked = RefCell::new(Vec::new());
        let result = pool.call(retry, |_| {
            let mut asked = asked.borrow_mut();
            let answer = responses[asked.len().min(responses.len() - 1)];
            asked.push(pool.current().0);
            std::future::ready(answer.map(Response::new).map_err(|(code, text)| Status::new(code, text)))
        });
        let result = result.await;
        (result, asked.into_inner())
    }

    const LOST: (Code, &str) = (Code::Unavailable, "connection reset");
    const NO_LEADER: (Code, &str) = (Code::Unavailable, "etcdserver: no leader");

    #[tokio::test(start_paused = true)]
    async fn only_what_is_safe_is_repeated() {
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
    async fn patience_ends() {
        let began = Instant::now();
        let (result, asked) = outcome(&pool(2), RetryPolicy::IfNotExecuted, &[Err(NO_LEADER)]).await;
        assert_eq!(result, Err(Error::NoLeader));
        assert!(began.elapsed() <= Duration::from_secs(10) && asked.len() > 10, "{asked:?}");
        assert_eq!((asked[0], asked[1], asked[2]), (0, 1, 0), "in turn");
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_member_is_left() {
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
        assert_eq!(pool.current().0, 1, "the next request asks another");
    }
}
