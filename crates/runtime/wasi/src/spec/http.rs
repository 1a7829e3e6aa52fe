//! Pod annotations that configure how components serve HTTP requests:
//!
//! | annotation | value |
//! |---|---|
//! | `http.coracle.dev/requests-per-instance` | how many requests an instance serves; default 1 for WASI 0.2, so that requests share no state, 128 for WASI 0.3, and unlimited for a reusable WASI 0.2 component |
//! | `http.coracle.dev/instance-concurrency` | maximum concurrent requests of one WASI 0.3 instance; default 16 |
//! | `http.coracle.dev/concurrency` | maximum concurrent requests; default 128 |
//! | `http.coracle.dev/disconnect-grace-seconds` | how long a handler may continue after its client has disconnected; default 30 |
//! | `http.coracle.dev/backlog` | maximum queued requests; default 1,024. Further ones get 503 |
//! | `http.coracle.dev/timeout-seconds` | timeout from leaving the queue to the end of the response; default none. On expiry the request gets 504, or its response is aborted |

use std::collections::HashMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use super::SpecError;

/// A container's HTTP serving settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct HttpSettings {
    /// `None` selects the default for the component.
    pub(crate) requests_per_instance: Option<u32>,
    pub(crate) instance_concurrency: u32,
    pub(crate) disconnect_grace: Duration,
    pub(crate) concurrency: u32,
    pub(crate) backlog: u32,
    pub(crate) timeout: Option<Duration>,
}

impl HttpSettings {
    /// Reads the annotations of a pod.
    ///
    /// # Errors
    /// [`SpecError::Annotation`] if a value is not a number or is out of range.
    pub(crate) fn new(annotations: &HashMap<String, String>) -> Result<Self, SpecError> {
        let number = |name: &'static str, default: u32, bounds: RangeInclusive<u32>| {
            let Some(text) = annotations.get(name) else { return Ok(default) };
            let number = text.parse().ok().filter(|number| bounds.contains(number));
            number.ok_or_else(|| {
                let problem = format!(
                    "invalid value {text:?}: expected a number from {} to {}",
                    bounds.start(),
                    bounds.end()
                );
                SpecError::Annotation { name, problem }
            })
        };
        let timeout_s = number("http.coracle.dev/timeout-seconds", 0, 1..=86_400)?;
        let requests = number("http.coracle.dev/requests-per-instance", 0, 1..=1_000_000)?;
        let grace_s = number("http.coracle.dev/disconnect-grace-seconds", 30, 0..=3600)?;
        Ok(Self {
            requests_per_instance: (requests > 0).then_some(requests),
            instance_concurrency: number("http.coracle.dev/instance-concurrency", 16, 1..=1000)?,
            disconnect_grace: Duration::from_secs(grace_s.into()),
            concurrency: number("http.coracle.dev/concurrency", 128, 1..=10_000)?,
            backlog: number("http.coracle.dev/backlog", 1_024, 0..=100_000)?,
            timeout: (timeout_s > 0).then(|| Duration::from_secs(timeout_s.into())),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn annotations_are_numbers_within_bounds() {
        let read = |name: &str, value: &str| {
            HttpSettings::new(&HashMap::from([(format!("http.coracle.dev/{name}"), value.to_owned())]))
        };
        let default = HttpSettings::new(&HashMap::new()).unwrap();
        assert_eq!(read("something", "else"), Ok(default));
        assert_eq!(read("backlog", "0"), Ok(HttpSettings { backlog: 0, ..default }));
        assert_eq!(read("timeout-seconds", "9").unwrap().timeout, Some(Duration::from_secs(9)));
        for (name, value) in [
            ("concurrency", "0"),
            ("concurrency", "many"),
            ("requests-per-instance", "-1"),
            ("timeout-seconds", "0"),
        ] {
            let error = read(name, value).unwrap_err().to_string();
            assert!(error.contains(name) && error.contains(value), "{error}");
        }
    }
}
