//! Limits the rate of events per object and per namespace.
//!
//! Events are stored for an hour. A workload whose pods are replaced without end has a new object each time, so
//! only the limit per namespace bounds the memory that its events take.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::ObjectReference;

use super::{HashedCache, Type, object_key};

/// The limit per object, as in client-go: one event in five minutes. Further events are dropped.
const OBJECT_RATE: Rate = Rate { burst: 25.0, per_s: 1.0 / 300.0 };
/// The limit per namespace and event type. Further events are dropped.
const NAMESPACE_RATE: Rate = Rate { burst: 10_000.0, per_s: 2.0 };
/// Capacity of each LRU cache of buckets; an evicted object or namespace may burst again.
const CACHED_BUCKETS_MAX: usize = 4096;

/// The rate limits of one component.
pub(super) struct SpamFilter {
    objects: HashedCache<TokenBucket>,
    namespaces: HashedCache<TokenBucket>,
}

#[derive(Clone, Copy)]
struct Rate {
    burst: f64,
    per_s: f64,
}

/// A token bucket, driven by event timestamps.
struct TokenBucket {
    tokens: f64,
    filled: Timestamp,
}

impl SpamFilter {
    pub(super) fn new() -> Self {
        Self {
            objects: HashedCache::new(CACHED_BUCKETS_MAX),
            namespaces: HashedCache::new(CACHED_BUCKETS_MAX),
        }
    }

    /// Counts an event, and returns whether it may be written.
    pub(super) fn allows(&mut self, regarding: &ObjectReference, kind: Type, at: Timestamp) -> bool {
        let full = |rate: Rate| move || TokenBucket { tokens: rate.burst, filled: at };
        self.objects.get_or_insert(object_key(regarding), full(OBJECT_RATE)).take(OBJECT_RATE, at)
            && regarding.namespace.as_ref().is_none_or(|namespace| {
                self.namespaces
                    .get_or_insert((namespace, kind), full(NAMESPACE_RATE))
                    .take(NAMESPACE_RATE, at)
            })
    }
}

impl TokenBucket {
    fn take(&mut self, rate: Rate, now: Timestamp) -> bool {
        let elapsed = now.duration_since(self.filled).as_secs_f64().max(0.0);
        self.tokens = (self.tokens + elapsed * rate.per_s).min(rate.burst);
        self.filled = now;
        let allowed = self.tokens >= 1.0;
        if allowed {
            self.tokens -= 1.0;
        }
        allowed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Timestamp = Timestamp::UNIX_EPOCH;

    fn pod(namespace: &str, index: usize) -> ObjectReference {
        let namespace = Some(namespace.to_owned());
        let name = Some(format!("p{index}"));
        ObjectReference { namespace, name, ..ObjectReference::default() }
    }

    #[test]
    fn an_object_gets_a_burst_and_refills_slowly() {
        let mut filter = SpamFilter::new();
        let mut passed = |at| (0..40).filter(|_| filter.allows(&pod("a", 0), Type::Normal, at)).count();
        assert_eq!((passed(START), passed(Timestamp::from_second(301).unwrap())), (25, 1));
    }

    // Threat model: Component events
    #[test]
    fn new_objects_cannot_exceed_the_rate_of_their_namespace() {
        let mut filter = SpamFilter::new();
        let passed = (0..11_000).filter(|index| filter.allows(&pod("a", *index), Type::Normal, START));
        assert_eq!(passed.count(), 10_000);
        assert!(filter.allows(&pod("a", 0), Type::Warning, START));
        assert!(filter.allows(&pod("b", 0), Type::Normal, START));
    }
}
