//! Parses a workload's annotations. An invalid one is reported and falls back to its default: a typo must not
//! keep an application from waking.

use std::time::Duration;

use coracle_objects::object;
use coracle_objects::well_known::{ACTIVATION_TIMEOUT, IDLE_TIME, MAX_REPLICAS, SCALING_PAUSED};
use coracle_routing::services::activation::{Activation, TIMEOUT_MAX};
use jiff::SignedDuration;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

const PREFIX: &str = "scale.coracle.dev/";
const TARGET_CONCURRENCY: &str = "scale.coracle.dev/target-concurrency";
const IGNORED_PATHS: &str = "scale.coracle.dev/ignored-paths";
const IGNORED_USER_AGENTS: &str = "scale.coracle.dev/ignored-user-agents";

/// Requests and connections for one pod, as in Knative.
const TARGET_CONCURRENCY_DEFAULT: i32 = 100;
/// Bounds how far any client can scale a workload up.
const MAX_REPLICAS_DEFAULT: i32 = 10;
const ACTIVATION_TIMEOUT_DEFAULT: Duration = Duration::from_secs(30);
/// The shortest and the longest idle time. Load is not reported more exactly than the first.
const IDLE_TIME_MIN: Duration = Duration::from_secs(1);
const IDLE_TIME_MAX: Duration = Duration::from_secs(365 * 24 * 3600);

/// A workload's scale-to-zero settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Settings {
    /// `None` if missing or invalid: the workload then never scales to zero.
    pub(super) idle_time: Option<Duration>,
    pub(super) target_concurrency: i32,
    pub(super) max_replicas: i32,
    /// The activation for its Services, with `reason` unset.
    pub(super) activation: Activation,
    pub(super) problems: Vec<String>,
}

impl Settings {
    /// Parses the annotations; `None` if the workload has no idle time and is not paused.
    pub(super) fn of(meta: &ObjectMeta) -> Option<Self> {
        let is_paused = object::annotation(meta, SCALING_PAUSED).map(str::trim) == Some("true");
        if !is_paused && object::annotation(meta, IDLE_TIME).is_none() {
            return None;
        }

        let mut settings = Self {
            idle_time: None,
            target_concurrency: TARGET_CONCURRENCY_DEFAULT,
            max_replicas: MAX_REPLICAS_DEFAULT,
            activation: Activation { timeout: ACTIVATION_TIMEOUT_DEFAULT, ..Activation::default() },
            problems: Vec::new(),
        };
        for (key, value) in meta.annotations.iter().flatten() {
            if key.starts_with(PREFIX)
                && let Err(problem) = settings.set(key, value.trim())
            {
                settings.problems.push(format!("{key}: {problem}"));
            }
        }
        Some(settings)
    }

    fn set(&mut self, key: &str, value: &str) -> Result<(), String> {
        match key {
            SCALING_PAUSED => {
                self.activation.is_paused =
                    value.parse().map_err(|_| format!("invalid value {value:?}: expected true or false"))?;
            }
            IDLE_TIME => self.idle_time = Some(duration(value, IDLE_TIME_MIN, IDLE_TIME_MAX)?),
            TARGET_CONCURRENCY => self.target_concurrency = count(value)?,
            MAX_REPLICAS => self.max_replicas = count(value)?,
            ACTIVATION_TIMEOUT => {
                self.activation.timeout = duration(value, Duration::from_secs(1), TIMEOUT_MAX)?
            }
            IGNORED_PATHS => {
                let (paths, others) = list(value).partition(|path| path.starts_with('/'));
                self.activation.ignored_paths = paths;
                if let Some(other) = others.first() {
                    return Err(format!("invalid path {other:?}: expected a leading slash"));
                }
            }
            IGNORED_USER_AGENTS => self.activation.ignored_user_agents = list(value).collect(),
            _ => return Err("unknown setting".to_owned()),
        }
        Ok(())
    }
}

fn duration(text: &str, min: Duration, max: Duration) -> Result<Duration, String> {
    let parsed = text.parse::<SignedDuration>().ok().and_then(|time| Duration::try_from(time).ok());
    let parsed =
        parsed.ok_or_else(|| format!("invalid duration {text:?}: expected a value such as 30s or 5m"))?;
    if parsed < min || parsed > max {
        return Err(format!("{text:?} is not between {min:?} and {max:?}"));
    }
    Ok(parsed)
}

fn count(text: &str) -> Result<i32, String> {
    text.parse().ok().filter(|count| *count > 0).ok_or_else(|| format!("{text:?} is not a positive number"))
}

fn list(text: &str) -> impl Iterator<Item = String> {
    text.split(',').map(str::trim).filter(|item| !item.is_empty()).map(str::to_owned)
}
