//! Shares CPU time by weight between consumers whose threads the kernel schedules without regard to their weights.
//!
//! An unprivileged process cannot give the kernel those weights. So this is a feedback controller: while a consumer
//! waits for a CPU and gets less than its share, more and more CPU time is withheld from those that exceed theirs.
//! Nothing is withheld without contention. A node applies it to its workers, and a worker to its containers.
//!
//! All amounts are in cores.

use std::time::Duration;

/// The time between two updates.
pub const PERIOD: Duration = Duration::from_millis(100);

/// A pause is a fraction of each window of this length.
pub const PAUSE_WINDOW: Duration = Duration::from_millis(20);

/// The largest fraction of a window that is paused, so that every consumer makes progress.
pub const PAUSE_MAX: f64 = 0.95;

/// A consumer is starved if it gets less than this fraction of what it needs and is entitled to.
const SATISFIED: f64 = 0.97;

/// The weight of a request for one core.
const WEIGHT_PER_CORE: f64 = 1024.0;

/// Smaller amounts are noise.
const NEGLIGIBLE: f64 = 0.005;

/// Active consumers may use this much together, whatever their weights.
const FREE: f64 = 0.1;

/// How much more is withheld after a period with starvation, and how much less after one without.
const STEP_UP: f64 = 0.25;
const STEP_DOWN: f64 = 0.01;

/// At most this multiple of the protected demand is withheld. Starvation beyond that has another cause, such as other
/// programs on the machine.
const WITHHELD_FACTOR_MAX: f64 = 4.0;

/// The recent CPU use of a consumer.
#[derive(Debug, Clone, Copy, Default)]
pub struct Load {
    /// Time spent running.
    pub used: f64,
    /// Time spent runnable, but not running.
    pub waited: f64,
}

/// A worker or a container.
#[derive(Debug, Clone, Copy)]
pub struct Consumer {
    /// Its CPU shares.
    pub weight: u64,
    /// Its CPU limit.
    pub limit: Option<f64>,
    /// What it has used recently.
    pub load: Load,
}

/// The state of the controller.
#[derive(Debug, Default)]
pub struct FairShare {
    withheld: f64,
}

impl Load {
    /// Adds a period of length `elapsed` to the moving averages.
    pub fn record(&mut self, elapsed: Duration, used: Duration, waited: Duration) {
        let elapsed = elapsed.max(Duration::from_millis(1));
        self.used = self.used.midpoint(used.div_duration_f64(elapsed));
        self.waited = self.waited.midpoint(waited.div_duration_f64(elapsed));
    }
}

impl FairShare {
    /// What the restricted consumers must leave to the others.
    #[must_use]
    pub fn withheld(&self) -> f64 {
        self.withheld
    }

    /// Ends a period. Returns for each consumer whether it is restricted during the next one.
    pub fn update(&mut self, cores: f64, consumers: &[Consumer]) -> Vec<bool> {
        let active =
            || consumers.iter().filter(|consumer| consumer.load.used + consumer.load.waited > NEGLIGIBLE);
        let total_weight = active().map(|consumer| consumer.weight as f64).sum::<f64>().max(1.0);
        let free = FREE / active().count().max(1) as f64;

        let mut restricted = Vec::with_capacity(consumers.len());
        let mut protected = 0.0;
        let mut is_any_starved = false;
        for Consumer { weight, limit, load } in consumers {
            let request = (*weight as f64 / WEIGHT_PER_CORE).min(cores);
            let share = (cores * *weight as f64 / total_weight).max(request);
            let exceeds_share = load.used > share.max(free);
            restricted.push(exceeds_share);

            let demand = (load.used + load.waited).min(share).min(limit.unwrap_or(cores));
            if !exceeds_share {
                protected += demand;
            }
            is_any_starved |= load.used < demand * SATISFIED - NEGLIGIBLE;
        }

        let step = if is_any_starved && restricted.contains(&true) { STEP_UP } else { -STEP_DOWN };
        let withheld_max = (protected * WITHHELD_FACTOR_MAX).min(protected + 1.0).min(cores);
        // The maximum is low while a protected consumer briefly exceeds its share, so it is approached gradually.
        let ceiling = withheld_max.max(self.withheld - STEP_UP);
        self.withheld = (self.withheld + step).min(ceiling).max(0.0);
        if self.withheld <= 0.0 {
            restricted.fill(false);
        }
        restricted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates a kernel that shares two cores equally between threads. Each consumer has a weight and a number of
    /// threads that always compute. Returns the average usage of each.
    fn simulate(busy: &[(u64, f64)]) -> Vec<f64> {
        let mut fair_share = FairShare::default();
        let mut consumers: Vec<_> = busy
            .iter()
            .map(|(weight, _)| Consumer { weight: *weight, limit: None, load: Load::default() })
            .collect();
        let mut restricted = vec![false; busy.len()];
        let mut totals = vec![0.0; busy.len()];
        for _ in 0..300 {
            let pause = fair_share.withheld().min(PAUSE_MAX);
            let all: f64 = busy.iter().map(|(_, threads)| threads).sum();
            let unpaused: f64 =
                busy.iter().zip(&restricted).filter(|(_, is)| !**is).map(|(one, _)| one.1).sum();
            for (index, (_, threads)) in busy.iter().enumerate() {
                let mut used = (1.0 - pause) * threads * (2.0 / all).min(1.0);
                let mut runnable = (1.0 - pause) * threads;
                if !restricted[index] {
                    used += pause * threads * (2.0 / unpaused).min(1.0);
                    runnable = *threads;
                }
                let waited = (runnable - used).max(0.0);
                consumers[index].load.record(PERIOD, PERIOD.mul_f64(used), PERIOD.mul_f64(waited));
                totals[index] += used / 300.0;
            }
            restricted = fair_share.update(2.0, &consumers);
        }
        totals
    }

    #[test]
    fn weights_prevail_over_thread_counts() {
        let usage = simulate(&[(1024, 1.0), (24, 12.0)]);
        assert!(usage[0] > 0.9 && usage[1] > 0.05, "{usage:?}");
        let usage = simulate(&[(512, 1.0), (1024, 50.0)]);
        assert!(usage[0] > 0.45 && usage[1] > 0.9, "{usage:?}");
    }

    #[test]
    fn nothing_is_withheld_without_contention() {
        let usage = simulate(&[(1024, 1.0), (2, 1.0)]);
        assert!(usage.iter().all(|used| *used > 0.999), "{usage:?}");
    }

    #[test]
    fn consumer_within_its_request_is_never_restricted() {
        let consumer = |weight, used| Consumer { weight, limit: None, load: Load { used, waited: 0.5 } };
        let consumers = [consumer(1024, 0.9), consumer(256, 0.01), consumer(2, 0.09)];
        assert_eq!(FairShare::default().update(1.0, &consumers), [false, false, true]);
    }

    #[test]
    fn small_demand_withholds_little() {
        let light = Consumer { weight: 1024, limit: None, load: Load { used: 0.01, waited: 0.03 } };
        let heavy = Consumer { weight: 2, limit: None, load: Load { used: 1.0, waited: 1.0 } };
        let mut fair_share = FairShare::default();
        for _ in 0..100 {
            assert_eq!(fair_share.update(2.0, &[light, heavy]), [false, true]);
        }
        assert!(fair_share.withheld() < 0.2, "{fair_share:?}");
    }
}
