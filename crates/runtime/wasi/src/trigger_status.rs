//! Reports whether MQTT and cron handlers work, which the kubelet checks before it confirms an update.
//!
//! The `ExecSync` command [`coracle_cri::TRIGGER_STATUS_COMMAND`] exits with 1 and a reason if a trigger has only failed,
//! with 2 if one has not
//! handled an event yet, and otherwise with 0.

use parking_lot::Mutex;

/// A trigger's first success, or else its latest failure.
#[derive(Debug, Default)]
pub(crate) struct TriggerStatus(Mutex<Option<Result<(), String>>>);

impl TriggerStatus {
    pub(crate) fn record(&self, result: Result<(), String>) {
        let mut status = self.0.lock();
        if *status != Some(Ok(())) {
            *status = Some(result);
        }
    }
}

/// The exit code and output of the command.
pub(crate) fn report<'a>(triggers: impl IntoIterator<Item = &'a TriggerStatus>) -> (i32, String) {
    let mut code = 0;
    for trigger in triggers {
        let status = trigger.0.lock().clone();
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
