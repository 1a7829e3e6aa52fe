//! A validated application. Anything that Coracle cannot honor is rejected here, before a component starts.

mod component;
mod error;
mod events;
mod layout;
mod trigger;

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value, json};

use crate::locked::{LockedApp, Variable};
use crate::routes::{Route, Router, Target};
use crate::variables::{self, Resolver, Template};
pub use component::{Component, Content, Settings};
pub use error::AppError;
pub use events::{EventSource, EventTrigger, Subscription};
pub use layout::ComponentLayout;

/// Maximum components per application, each of which is compiled and kept in memory. More are rejected.
const COMPONENTS_MAX: usize = 256;
/// Maximum triggers per application, which are searched for every request. More are rejected.
const TRIGGERS_MAX: usize = 1024;
/// Maximum MQTT and cron triggers per application, each of which has a task. More are rejected.
const EVENT_TRIGGERS_MAX: usize = 32;
/// The newest known `spin_lock_version`.
const LOCK_VERSION_MAX: u32 = 1;
/// The known values of `must_understand`.
const UNDERSTOOD: [&str; 2] = ["host_requirements", "component_host_requirements"];
/// The supported `host_requirements`. Middleware needs nothing from the host once it is composed.
const HOST_FEATURES: [&str; 2] = ["local_service_chaining", "middleware"];

/// A Spin application.
#[derive(Debug)]
pub struct App {
    /// Its name, which may be empty.
    pub name: String,
    /// Its version.
    pub version: Option<String>,
    /// The components that a trigger names. Others can never run.
    pub components: Vec<Component>,
    /// The declared variables.
    pub variables: BTreeMap<String, Variable>,
    /// Its routes. Every component that they name is in `components`.
    pub router: Router,
    /// Its MQTT and cron triggers. Every component that they name is in `components`.
    pub events: Vec<EventTrigger<Template>>,
}

impl App {
    /// Parses and validates a locked application.
    ///
    /// # Errors
    /// If it is invalid or unsupported.
    pub fn from_json(json: &[u8]) -> Result<Self, AppError> {
        Self::from_locked(
            serde_json::from_slice(json).map_err(|error| AppError::Malformed(error.to_string()))?,
        )
    }

    /// Validates a locked application.
    ///
    /// # Errors
    /// If it is invalid or unsupported.
    pub fn from_locked(locked: LockedApp) -> Result<Self, AppError> {
        check_requirements(&locked)?;
        let LockedApp { metadata, variables, triggers, components: all, .. } = locked;
        variables.keys().try_for_each(|name| variables::validate_name(name))?;
        let metadata = Value::Object(metadata);
        let (events, triggers): (Vec<_>, Vec<_>) =
            triggers.into_iter().partition(|trigger| events::TYPES.contains(&trigger.trigger_type.as_str()));
        check_count("MQTT and cron triggers", events.len(), EVENT_TRIGGERS_MAX)?;
        let only_trigger = &metadata["trigger"];
        let broker =
            if only_trigger["address"].is_null() { &metadata["triggers"]["mqtt"] } else { only_trigger };
        let events = events.into_iter().map(|trigger| EventTrigger::from_locked(trigger, broker, &variables));
        let events = events.collect::<Result<Vec<_>, _>>()?;
        let routes = triggers.into_iter().map(trigger::to_route).collect::<Result<Vec<Route>, _>>()?;
        let mut missing: BTreeSet<&str> = routes.iter().filter_map(component_of).collect();
        missing.extend(events.iter().map(|trigger| trigger.component.as_str()));
        let mut components: Vec<Component> = Vec::new();
        for component in all {
            if missing.remove(component.id.as_str()) {
                components.push(Component::from_locked(component, &variables)?);
            } else if components.iter().any(|earlier| earlier.id == component.id) {
                return Err(AppError::Malformed(format!("duplicate component {:?}", component.id)));
            }
        }
        if let Some(id) = missing.into_iter().next() {
            return Err(AppError::NoComponent(id.to_owned()));
        }
        let base = metadata["triggers"]["http"]["base"].as_str().or(metadata["trigger"]["base"].as_str());
        Ok(Self {
            name: metadata["name"].as_str().unwrap_or_default().to_owned(),
            version: metadata["version"].as_str().filter(|version| !version.is_empty()).map(str::to_owned),
            components,
            variables,
            router: Router::new(base.unwrap_or("/"), routes)?,
            events,
        })
    }

    /// The component with this id.
    #[must_use]
    pub fn component(&self, id: &str) -> Option<&Component> {
        self.components.iter().find(|component| component.id == id)
    }

    /// Computes each component's settings, by id. `env` returns the value of an environment variable, such as
    /// `SPIN_VARIABLE_API_KEY`.
    ///
    /// # Errors
    /// If a required variable is not set, or a value makes an outbound host invalid.
    pub fn settings(
        &self,
        env: impl Fn(&str) -> Option<String>,
    ) -> Result<BTreeMap<String, Settings>, AppError> {
        let resolver = Resolver::new(&self.variables, env)?;
        let mut settings = BTreeMap::new();
        for component in &self.components {
            settings.insert(component.id.clone(), component.settings(&resolver)?);
        }
        Ok(settings)
    }

    /// Returns the MQTT and cron triggers with the values of variables. `env` is as for [`Self::settings`].
    ///
    /// # Errors
    /// If a required variable is not set.
    pub fn event_triggers(
        &self,
        env: impl Fn(&str) -> Option<String>,
    ) -> Result<Vec<EventTrigger>, AppError> {
        let resolver = Resolver::new(&self.variables, env)?;
        self.events.iter().map(|trigger| trigger.expand(&resolver)).collect()
    }

    /// Whether an HTTP trigger names this component.
    #[must_use]
    pub fn has_route_to(&self, id: &str) -> bool {
        self.router.routes().iter().any(|route| component_of(route) == Some(id))
    }

    /// Returns the application with only these components and their triggers, as `spin up --component-id` does.
    ///
    /// # Errors
    /// If a component does not exist, or is allowed to call one that is not selected.
    pub fn retain_components(&self, ids: &[&str]) -> Result<Self, AppError> {
        for &id in ids {
            let component = self.component(id).ok_or_else(|| AppError::NoComponent(id.to_owned()))?;
            let hosts = component.literal_hosts()?;
            if let Some(target) = hosts.chained_components().find(|target| !ids.contains(target)) {
                return Err(AppError::ChainsToUnselected {
                    component: id.to_owned(),
                    target: target.to_owned(),
                });
            }
        }
        let routes = self.router.routes().iter();
        let routes = routes.filter(|route| component_of(route).is_some_and(|id| ids.contains(&id)));
        Ok(Self {
            name: self.name.clone(),
            version: self.version.clone(),
            components: self
                .components
                .iter()
                .filter(|component| ids.contains(&component.id.as_str()))
                .cloned()
                .collect(),
            variables: self.variables.clone(),
            router: Router::new(self.router.base(), routes.cloned().collect())?,
            events: self
                .events
                .iter()
                .filter(|event| ids.contains(&event.component.as_str()))
                .cloned()
                .collect(),
        })
    }

    /// The JSON body for [`INFO_PATH`](crate::routes::INFO_PATH).
    #[must_use]
    pub fn info(&self, image_digest: &str) -> String {
        let mut info = json!({"name": self.name, "oci_image_digest": image_digest});
        if let Some(version) = &self.version {
            info["version"] = json!(version);
        }
        format!("{info:#}")
    }
}

fn component_of(route: &Route) -> Option<&str> {
    match &route.target {
        Target::Component(id) => Some(id.as_str()),
        Target::Static(_) => None,
    }
}

fn check_requirements(locked: &LockedApp) -> Result<(), AppError> {
    if locked.spin_lock_version > LOCK_VERSION_MAX {
        return Err(AppError::Unsupported(format!("spin_lock_version {}", locked.spin_lock_version)));
    }
    if let Some(field) = locked.must_understand.iter().find(|field| !UNDERSTOOD.contains(&field.as_str())) {
        return Err(AppError::Unsupported(format!("{field:?}")));
    }
    if locked.triggers.is_empty() {
        return Err(AppError::Malformed("expected at least one trigger".to_owned()));
    }
    check_count("components", locked.components.len(), COMPONENTS_MAX)?;
    check_count("triggers", locked.triggers.len(), TRIGGERS_MAX)?;
    check_host_requirements(&locked.host_requirements)
}

fn check_host_requirements(requirements: &Map<String, Value>) -> Result<(), AppError> {
    for (feature, level) in requirements {
        if level.as_str() != Some("optional") && !HOST_FEATURES.contains(&feature.as_str()) {
            return Err(AppError::Unsupported(format!("{feature:?}")));
        }
    }
    Ok(())
}

/// Whether any of a trigger's lists of dependencies has an entry.
fn has_dependencies(lists: &Map<String, Value>) -> bool {
    lists.values().any(|list| list.as_array().is_none_or(|list| !list.is_empty()))
}

fn check_count(what: &'static str, count: usize, max: usize) -> Result<(), AppError> {
    if count > max { Err(AppError::TooMany { what, max }) } else { Ok(()) }
}

#[cfg(test)]
mod tests;
