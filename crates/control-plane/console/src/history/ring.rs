//! A memory-bounded ring buffer that holds an hour of samples.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use super::series::{Sample, Series};

/// Memory limit for samples and series labels; beyond it the oldest samples are evicted.
const BYTES_MAX: usize = 4_000_000;
/// Retention in seconds.
const SPAN_S: i64 = 3600;
/// Bounds of the sampling interval.
const PERIOD_MIN: Duration = Duration::from_secs(5);
pub(super) const PERIOD_MAX: Duration = Duration::from_secs(300);

/// Samples, oldest first.
#[derive(Debug, Default)]
pub(super) struct Ring {
    samples: VecDeque<Arc<Sample>>,
    /// Interned series, each with the time of its last point.
    series: HashMap<u64, (Arc<Series>, i64)>,
    sample_bytes: usize,
    series_bytes: usize,
}

impl Ring {
    pub(super) fn push(&mut self, mut sample: Sample) {
        // Streams use the time as a cursor, so it must increase even if the clock does not.
        sample.time = sample.time.max(self.samples.back().map_or(0, |last| last.time + 1));
        for series in &mut sample.series {
            let (interned, last) = self.series.entry(series.fingerprint).or_insert_with(|| {
                self.series_bytes += series.size_bytes();
                (Arc::clone(series), 0)
            });
            *series = Arc::clone(interned);
            *last = sample.time;
        }
        sample.series.shrink_to_fit();
        sample.values.shrink_to_fit();
        self.sample_bytes += sample.size_bytes();
        let start = sample.time - SPAN_S;
        self.samples.push_back(Arc::new(sample));
        // Always keep the newest sample, even if oversized: streams have yet to send it.
        while self.samples.len() > 1 && (self.bytes() > BYTES_MAX || self.samples[0].time < start) {
            self.drop_oldest();
        }
    }

    /// The first sample after `time`.
    pub(super) fn first_after(&self, time: i64) -> Option<Arc<Sample>> {
        self.samples.get(self.samples.partition_point(|sample| sample.time <= time)).cloned()
    }

    /// The sampling interval at which an hour of samples of the latest size fits in memory.
    pub(super) fn sampling_interval(&self) -> Duration {
        let budget = BYTES_MAX.saturating_sub(self.series_bytes).max(1);
        let sample = self.samples.back().map_or(0, |sample| sample.size_bytes());
        let seconds = (sample as u64 * SPAN_S.unsigned_abs()).div_ceil(budget as u64);
        Duration::from_secs(seconds).clamp(PERIOD_MIN, PERIOD_MAX)
    }

    fn bytes(&self) -> usize {
        self.sample_bytes + self.series_bytes
    }

    fn drop_oldest(&mut self) {
        let Some(oldest) = self.samples.pop_front() else { return };
        self.sample_bytes -= oldest.size_bytes();
        for series in &oldest.series {
            if self.series.get(&series.fingerprint).is_some_and(|(_, last)| *last == oldest.time) {
                self.series.remove(&series.fingerprint);
                self.series_bytes -= series.size_bytes();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::series::SeriesKind;

    /// Pushes two hours of samples with `churn` new pods each. Returns the seconds retained.
    fn span_s(ring: &mut Ring, pods: usize, churn: usize) -> i64 {
        let mut time = 1;
        let mut first = 0;
        while time < 2 * SPAN_S {
            let mut sample = Sample::at(time);
            for pod in first..first + pods {
                sample.add(Series::new(SeriesKind::Pod, "default", &format!("app-{pod}")), &[0.1, 1e6]);
            }
            ring.push(sample);
            assert!(ring.bytes() <= BYTES_MAX);
            time += ring.sampling_interval().as_secs() as i64;
            first += churn;
        }
        time - ring.first_after(0).unwrap().time
    }

    #[test]
    fn retains_an_hour_by_sampling_large_clusters_less_often() {
        let mut small = Ring::default();
        let mut large = Ring::default();
        assert!((SPAN_S..SPAN_S + 10).contains(&span_s(&mut small, 10, 1)));
        assert_eq!((small.sampling_interval(), small.series.len()), (PERIOD_MIN, small.samples.len() + 9));
        assert!(span_s(&mut large, 5000, 0) > SPAN_S * 9 / 10);
        assert!(large.sampling_interval() > 10 * PERIOD_MIN);
    }

    // Threat model: Console resource history
    #[test]
    fn pod_churn_counts_toward_the_size_limit() {
        assert!(span_s(&mut Ring::default(), 5000, 5000) < SPAN_S);
    }
}
