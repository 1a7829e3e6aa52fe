//! Percentiles, and the rules that detect growth in a series of samples.

use std::time::Instant;

/// The minutes of a soak that are not judged: the store retains up to ten minutes of history, and caches fill.
pub const WARM_UP_MINUTES: f64 = 15.0;
/// The shortest soak that is judged. Each half after the warm-up then spans a defragmentation cycle.
pub const JUDGED_MINUTES_MIN: f64 = 45.0;

pub fn elapsed_ms(since: Instant) -> f64 {
    since.elapsed().as_secs_f64() * 1e3
}

pub fn median(values: &[f64]) -> f64 {
    percentile(values, 50.0)
}

/// Interpolates between the two nearest values. Returns NaN if there are none.
pub fn percentile(values: &[f64], percent: f64) -> f64 {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    let Some(last) = sorted.len().checked_sub(1) else { return f64::NAN };
    let rank = last as f64 * percent / 100.0;
    let below = sorted[rank.floor() as usize];
    let above = sorted[rank.ceil() as usize];
    below + (above - below) * rank.fract()
}

/// The first and the last of `parts` equal parts of a series, or `None` if it has too few values.
fn outer_parts(values: &[f64], parts: usize) -> Option<(&[f64], &[f64])> {
    let length = values.len() / parts;
    (length > 0).then(|| (&values[..length], &values[values.len() - length..]))
}

/// How many times larger the last third of a series is than the first. If the values are costs per item, a factor
/// well above one means that the total cost grows faster than the number of items.
pub fn slowdown(values: &[f64]) -> Option<f64> {
    outer_parts(values, 3).map(|(first, last)| median(last) / median(first))
}

/// How a series changed between its first and its second half.
pub struct Trend {
    /// The median of the first half.
    pub level: f64,
    /// The smaller of the changes in the 10th and the 90th percentile. A leak raises both, while spikes and the
    /// phase of a sawtooth affect at most one.
    pub rise: f64,
}

pub fn trend(values: &[f64]) -> Option<Trend> {
    let (first, last) = outer_parts(values, 2)?;
    let change = |percent| percentile(last, percent) - percentile(first, percent);
    Some(Trend { level: median(first), rise: change(10.0).min(change(90.0)) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_interpolate() {
        assert_eq!(median(&[9.0, 1.0, 2.0]), 2.0);
        assert_eq!(median(&[4.0, 1.0]), 2.5);
        assert_eq!([0.0, 75.0, 100.0].map(|percent| percentile(&[0.0, 8.0, 4.0], percent)), [0.0, 6.0, 8.0]);
        assert!(median(&[]).is_nan());
    }

    #[test]
    fn slowdown_compares_outer_thirds() {
        assert_eq!(slowdown(&[1.0, 3.0, 50.0, 50.0, 5.0, 7.0]), Some(3.0));
        assert_eq!(slowdown(&[1.0, 2.0]), None);
    }

    #[test]
    fn trend_finds_leaks_but_not_sawtooths_or_spikes() {
        let rise = |value: &dyn Fn(u32) -> u32| {
            trend(&(0..120).map(|time| f64::from(value(time))).collect::<Vec<_>>())
                .map_or(f64::NAN, |trend| trend.rise)
        };
        for period in [7, 20, 33, 40, 52] {
            for phase in 0..period {
                let sawtooth = |time: u32| 100 * ((time + phase) % period) / period;
                assert!(rise(&sawtooth) < 10.0, "period {period}, phase {phase}");
                assert!(rise(&|time| sawtooth(time) + time) > 39.0, "period {period}, phase {phase}");
            }
        }
        assert_eq!(rise(&|time| if time > 100 && time % 2 == 0 { 900 } else { 100 }), 0.0);
    }
}
