//! Configuration values: `wasi:config` and Spin's variables.

use std::sync::Arc;

use coracle_spin::variables::{env_name, validate_name};
use wasmtime::StoreContextMut;
use wasmtime::component::{Accessor, ComponentType, Linker, Lower};

use crate::CapabilitiesView;

/// The names of Spin 1's interface for variables.
pub(crate) const SPIN1_INTERFACES: [&str; 2] = ["spin-config", "fermyon:spin/config"];

/// The names under which `wasi:config` has been published. They have the same functions.
pub(crate) const CONFIG_INTERFACES: [&str; 4] = [
    "wasi:config/store@0.2.0-rc.1",
    "wasi:config/store@0.2.0-draft",
    "wasi:config/store@0.2.0-draft-2024-09-27",
    "wasi:config/runtime@0.2.0-draft",
];
/// Longer names are invalid, which bounds the errors that quote them.
const NAME_BYTES_MAX: usize = 256;

/// The configuration of a component, as pairs of a name and a value.
#[derive(Debug, Clone)]
pub enum Variables {
    /// The container's environment. Spin's variable `name` is `SPIN_VARIABLE_NAME`.
    Environment(Arc<[(String, String)]>),
    /// The variables that a Spin manifest declares for the component.
    Declared(Arc<[(String, String)]>),
}

impl Default for Variables {
    fn default() -> Self {
        Self::Environment(Arc::default())
    }
}

/// The error type of `wasi:config`.
#[derive(ComponentType, Lower)]
#[component(variant)]
#[expect(dead_code, reason = "values are in memory, so reading cannot fail")]
enum ConfigError {
    #[component(name = "upstream")]
    Upstream(String),
    #[component(name = "io")]
    Io(String),
}

/// The error type of Spin's `variables`.
#[derive(Debug, PartialEq, Eq, ComponentType, Lower)]
#[component(variant)]
enum SpinError {
    #[component(name = "invalid-name")]
    InvalidName(String),
    #[component(name = "undefined")]
    Undefined(String),
    #[component(name = "provider")]
    #[expect(dead_code, reason = "variables are resolved before the container starts")]
    Provider(String),
    #[component(name = "other")]
    #[expect(dead_code, reason = "variables are resolved before the container starts")]
    Other(String),
}

/// The error type of Spin 1's interface.
#[derive(ComponentType, Lower)]
#[component(variant)]
enum Spin1Error {
    #[component(name = "provider")]
    Provider(String),
    #[component(name = "invalid-key")]
    InvalidKey(String),
    #[component(name = "invalid-schema")]
    #[expect(dead_code, reason = "variables are resolved before the container starts")]
    InvalidSchema(String),
    #[component(name = "other")]
    Other(String),
}

impl From<SpinError> for Spin1Error {
    fn from(error: SpinError) -> Self {
        match error {
            SpinError::InvalidName(text) => Self::InvalidKey(text),
            SpinError::Undefined(text) | SpinError::Provider(text) => Self::Provider(text),
            SpinError::Other(text) => Self::Other(text),
        }
    }
}

impl Variables {
    fn all(&self) -> &[(String, String)] {
        let (Self::Environment(pairs) | Self::Declared(pairs)) = self;
        pairs
    }

    fn get(&self, name: &str) -> Option<String> {
        self.all().iter().rfind(|(key, _)| key == name).map(|(_, value)| value.clone())
    }

    fn get_for_spin(&self, name: &str) -> Result<String, SpinError> {
        if name.len() > NAME_BYTES_MAX {
            return Err(SpinError::InvalidName(format!("the name exceeds {NAME_BYTES_MAX} bytes")));
        }
        validate_name(name).map_err(|error| SpinError::InvalidName(error.to_string()))?;
        let value = match self {
            Self::Environment(_) => self.get(&env_name(name)),
            Self::Declared(_) => self.get(name),
        };
        value.ok_or_else(|| SpinError::Undefined(format!("variable {name:?} is not defined")))
    }
}

pub(crate) fn add_to_linker<T: CapabilitiesView>(linker: &mut Linker<T>) -> wasmtime::Result<()> {
    for name in CONFIG_INTERFACES {
        let mut interface = linker.instance(name)?;
        interface.func_wrap("get", |mut store: StoreContextMut<'_, T>, (name,): (String,)| {
            Ok((Ok::<_, ConfigError>(variables(store.data_mut()).get(&name)),))
        })?;
        interface.func_wrap("get-all", |mut store: StoreContextMut<'_, T>, (): ()| {
            Ok((Ok::<_, ConfigError>(variables(store.data_mut()).all().to_vec()),))
        })?;
    }
    for name in SPIN1_INTERFACES {
        linker.instance(name)?.func_wrap(
            "get-config",
            |mut store: StoreContextMut<'_, T>, (name,): (String,)| {
                Ok((variables(store.data_mut()).get_for_spin(&name).map_err(Spin1Error::from),))
            },
        )?;
    }
    linker.instance("fermyon:spin/variables@2.0.0")?.func_wrap(
        "get",
        |mut store: StoreContextMut<'_, T>, (name,): (String,)| {
            Ok((variables(store.data_mut()).get_for_spin(&name),))
        },
    )?;
    if linker.engine().get_concurrency_support() {
        linker.instance("spin:variables/variables@3.0.0")?.func_wrap_concurrent(
            "get",
            |host: &Accessor<T>, (name,): (String,)| {
                Box::pin(async move {
                    Ok((host.with(|mut store| variables(store.data_mut()).get_for_spin(&name)),))
                })
            },
        )?;
    }
    Ok(())
}

fn variables<T: CapabilitiesView>(data: &mut T) -> &Variables {
    &data.capabilities().grants.variables
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spin_variables_come_from_the_manifest_or_the_environment() {
        let pairs: Arc<[_]> = [("SPIN_VARIABLE_API_KEY", "from env"), ("api_key", "declared")]
            .map(|(name, value)| (name.into(), value.into()))
            .into();
        let environment = Variables::Environment(pairs.clone());
        let declared = Variables::Declared(pairs);
        assert_eq!(environment.get_for_spin("api_key").unwrap(), "from env");
        assert_eq!(declared.get_for_spin("api_key").unwrap(), "declared");
        assert!(matches!(declared.get_for_spin("4th"), Err(SpinError::InvalidName(_))));
        assert!(matches!(declared.get_for_spin("other"), Err(SpinError::Undefined(_))));
        assert!(matches!(declared.get_for_spin("SPIN_VARIABLE_API_KEY"), Err(SpinError::InvalidName(_))));
    }
}
