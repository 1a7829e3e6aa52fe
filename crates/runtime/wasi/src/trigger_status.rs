//! Reports whether MQTT and cron handlers work, which the kubelet checks before it confirms an update.
//!
//! The `ExecSync` command [`coracle_cri::TRIGGER_STATUS_COMMAND`] exits with 1 and a reason if a trigger has only failed,
//! with 2 if one has not
//! handled an event yet, and otherwise with 0.

use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

/// The results of a trigger's handler.
#[derive(Debug, Default)]
pub(crate) struct TriggerStatus {
    /// The first success, or else the latest failure.
    result: Mutex<Option<Result<(), String>>>,
    failures: AtomicU64,
}

impl TriggerStatus {
    pub(crate) fn failures(&self) -> u64 {
        self.failures.load(Ordering::Relaxed)
    }

    pub(crate) fn record(&self, result: Result<(), String>) {
        self.failures.fetch_add(result.is_err().into(), Ordering::Relaxed);
        let mut status = self.result.lock();
        if *status != Some(Ok(())) {
            *status = Some(result);
        }
    }
}

/// The exit code and output of the command.
pub(crate) fn report<'a>(triggers: impl IntoIterator<Item = &'a TriggerStatus>) -> (i32, String) {
    let mut code = 0;
    for trigger in triggers {
        let status = trigger.result.lock().clone();
        match status {
            Some(Ok(())) => {}
            Some(Err(reason)) => return (1, reason),
            None => code = 2,
        }
    }
    (code, String::new())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_count_only_until_the_first_success() {
        let triggers: [TriggerStatus; 2] = Default::default();
        for (index, succeeds, code) in [(1, false, 1), (1, true, 2), (0, true, 0), (0, false, 0)] {
            triggers[index].record(if succeeds { Ok(()) } else { Err("trap".to_owned()) });
            assert_eq!(report(&triggers).0, code);
        }
    }
}
