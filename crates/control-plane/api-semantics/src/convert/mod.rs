//! Conversion between a kind's storage version and the other versions and groups that serve it.
//!
//! A [`Conversion`] converts between the storage version and one served version; two served versions convert
//! through the storage version. Conversion is lossless: fields that a version lacks are carried in
//! annotations. The built-in conversions are here; those of custom resources implement the same trait.
//!
//! Defaulting, validation and comparison always use the storage version.

use coracle_api::resource::{self, Resource};
use coracle_api::schema::{self, Schema};
use coracle_api::{Status, meta};
use serde_json::Value;

mod autoscaler;
mod event;

/// Converts between the storage version of a kind and a served one.
pub trait Conversion: Send + Sync {
    /// Converts a stored object to the served version.
    ///
    /// # Errors
    /// If the conversion fails; built-in conversions never do.
    fn to_served(&self, stored: Value) -> Result<Value, Status>;

    /// Converts a client's object to the storage version, without applying defaults.
    ///
    /// # Errors
    /// If the conversion fails; built-in conversions never do.
    fn to_stored(&self, served: Value) -> Result<Value, Status>;

    /// Like [`Conversion::to_served`], for a batch of objects, as conversion webhooks need.
    ///
    /// # Errors
    /// If any object fails to convert.
    fn all_to_served(&self, stored: Vec<Value>) -> Result<Vec<Value>, Status> {
        stored.into_iter().map(|object| self.to_served(object)).collect()
    }
}

impl<C: Conversion + ?Sized> Conversion for &C {
    fn to_served(&self, stored: Value) -> Result<Value, Status> {
        (**self).to_served(stored)
    }

    fn to_stored(&self, served: Value) -> Result<Value, Status> {
        (**self).to_stored(served)
    }

    fn all_to_served(&self, stored: Vec<Value>) -> Result<Vec<Value>, Status> {
        (**self).all_to_served(stored)
    }
}

/// A built-in resource that is stored in another group or version.
pub struct Alias {
    /// Group, version and plural of the resource.
    pub served: [&'static str; 3],
    /// Group, version and plural of the storage version.
    pub stored: [&'static str; 3],
    /// The conversion between the two.
    pub conversion: &'static dyn Conversion,
}

const ALIASES: &[Alias] = &[
    Alias {
        served: ["autoscaling", "v1", "horizontalpodautoscalers"],
        stored: ["autoscaling", "v2", "horizontalpodautoscalers"],
        conversion: &autoscaler::Autoscaler,
    },
    Alias {
        served: ["events.k8s.io", "v1", "events"],
        stored: ["", "v1", "events"],
        conversion: &event::Event,
    },
];

/// Returns the alias of a built-in resource; `None` if it is its own storage version.
#[must_use]
pub fn builtin(group: &str, version: &str, plural: &str) -> Option<&'static Alias> {
    ALIASES.iter().find(|alias| alias.served == [group, version, plural])
}

/// Converts a built-in object to `api_version`, and returns it with that version's schema. `None` if the
/// resource is not served in `api_version`.
#[must_use]
pub fn to_version(object: &Value, api_version: &str) -> Option<(Value, &'static Schema)> {
    let kind = meta::kind(object);
    let from = find_resource(meta::api_version(object), kind)?;
    let to = find_resource(api_version, kind)?;
    if from.storage_group() != to.storage_group() || from.plural != to.plural {
        return None;
    }
    let alias_of = |row: &Resource| builtin(&row.group, &row.version, &row.plural);
    let stored = match alias_of(from) {
        Some(alias) => alias.conversion.to_stored(object.clone()).ok()?,
        None => object.clone(),
    };
    let served = match alias_of(to) {
        Some(alias) => alias.conversion.to_served(stored).ok()?,
        None => stored,
    };
    Some((served, schema::builtin(&to.schema)?))
}

/// Whether a built-in kind is served in an `apiVersion`.
#[must_use]
pub fn is_served(api_version: &str, kind: &str) -> bool {
    find_resource(api_version, kind).is_some()
}

fn find_resource(api_version: &str, kind: &str) -> Option<&'static Resource> {
    resource::builtin().iter().find(|row| row.kind == kind && row.api_version() == api_version)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn every_alias_maps_to_another_registered_resource() {
        for alias in ALIASES {
            for [group, version, plural] in [alias.served, alias.stored] {
                let row = resource::find(group, version, plural).unwrap();
                assert_eq!(row.storage_group(), alias.stored[0], "{group}/{version} {plural}");
            }
            let [group, version, plural] = alias.stored;
            assert!(builtin(group, version, plural).is_none());
        }
    }

    #[test]
    fn finds_equivalent_resources_by_version() {
        let event = json!({"apiVersion": "v1", "kind": "Event", "metadata": {"name": "e"}, "message": "m"});
        let (served, schema) = to_version(&event, "events.k8s.io/v1").unwrap();
        assert_eq!((&served["note"], schema.short_definition()), (&json!("m"), "Event"));
        let (back, _) = to_version(&served, "v1").unwrap();
        assert_eq!(back["message"], "m");
        assert!(to_version(&event, "apps/v1").is_none());
        assert!(to_version(&json!({"apiVersion": "a.b/v1", "kind": "Kite"}), "a.b/v2").is_none());
    }
}
