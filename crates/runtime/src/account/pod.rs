//! Pod-level resource limits (KEP-2837), shared by the pod's containers. They arrive as cgroup settings:
//! `memory.max` and `cpu.max` in the sandbox's `unified` resources. The sums that kubelets put in the other
//! fields are not enforced.

use std::sync::Arc;
use std::time::Duration;

use coracle_cri::runtime::v1::PodSandboxConfig;

use super::MemoryBudget;
use crate::cpu::Quota;
use crate::spec::SpecError;

const MEMORY: &str = "memory.max";
const CPU: &str = "cpu.max";
/// The cgroup notation for "unlimited".
const NO_LIMIT: &str = "max";

/// A pod's limits and usage.
#[derive(Debug, Default)]
pub(crate) struct PodAccount {
    pub(crate) memory: MemoryBudget,
    pub(crate) cpu: Arc<Quota>,
}

impl PodAccount {
    /// Reads the limits from a sandbox's configuration.
    ///
    /// # Errors
    /// [`SpecError::Limit`] if a value is not in cgroup syntax.
    pub(crate) fn new(config: &PodSandboxConfig) -> Result<Self, SpecError> {
        let resources = config.linux.as_ref().and_then(|linux| linux.resources.as_ref());
        let value = |name: &str| resources.and_then(|resources| resources.unified.get(name));
        let pool = Self::default();
        if let Some(text) = value(MEMORY) {
            pool.memory.set_limit(parse_limit(text).ok_or_else(|| invalid_limit(MEMORY, text))?);
        }
        if let Some(text) = value(CPU) {
            let mut words = text.splitn(2, ' ');
            let quota = words.next().and_then(parse_limit).ok_or_else(|| invalid_limit(CPU, text))?;
            let period = words.next().map(str::parse).transpose().map_err(|_| invalid_limit(CPU, text))?;
            pool.cpu.set(quota.map(Duration::from_micros), period.map(Duration::from_micros));
        }
        Ok(pool)
    }
}

/// Parses a number, or `max` as `Some(None)`. Returns `None` if invalid.
fn parse_limit(text: &str) -> Option<Option<u64>> {
    if text == NO_LIMIT { Some(None) } else { text.parse().ok().map(Some) }
}

fn invalid_limit(name: &'static str, text: &str) -> SpecError {
    SpecError::Limit { name, text: text.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use coracle_cri::runtime::v1::{LinuxContainerResources, LinuxPodSandboxConfig};

    fn pool(name: &str, text: &str) -> Result<PodAccount, SpecError> {
        let unified = [(name.to_owned(), text.to_owned())].into();
        let resources = Some(LinuxContainerResources { unified, ..Default::default() });
        let linux = Some(LinuxPodSandboxConfig { resources, ..Default::default() });
        PodAccount::new(&PodSandboxConfig { linux, ..Default::default() })
    }

    #[test]
    fn limits_use_cgroup_format() {
        assert_eq!(pool("memory.max", "1000").unwrap().memory.limit(), Some(1000));
        assert_eq!(pool("memory.max", "max").unwrap().memory.limit(), None);
        assert_eq!(pool("memory.high", "what").unwrap().memory.limit(), None);
        assert!(pool("cpu.max", "50000 100000").is_ok() && pool("cpu.max", "max").is_ok());
        for (name, text) in [("memory.max", "1Gi"), ("cpu.max", "-1"), ("cpu.max", "5 x")] {
            let error = pool(name, text).unwrap_err().to_string();
            assert!(error.contains(name) && error.contains(text), "{error}");
        }
    }

    #[test]
    fn reserves_memory_up_to_the_limit() {
        let memory = pool("memory.max", "100").unwrap().memory;
        assert_eq!((memory.charge(60), memory.charge(41), memory.charge(40)), (Some(60), None, Some(100)));
        memory.release(100);
        assert_eq!(memory.charge(100), Some(100));
    }
}
