//! What a release takes over from the one before it, unless a user asks otherwise: its data, its secrets, its
//! restrictions and its type.

use crate::app::{AppType, Template};
use crate::release::{ImageTraits, Release, VOLUME_DEFAULT};

/// New code would turn a service into a worker.
#[derive(Debug, thiserror::Error)]
#[error("the application is a service, but the module does not serve HTTP: expected the type worker or job")]
pub struct StopsServing;

impl Template {
    /// Mounts the data that `previous` mounts at `/data`, if it mounts any. The traits are those of the two images.
    pub fn keep_volume(&mut self, traits: ImageTraits, previous: &Self, previous_traits: ImageTraits) {
        if !previous.mounts_data(previous_traits) {
            return;
        }
        if previous.names_storage() {
            self.volume.clone_from(&previous.volume);
        }
        self.volume_claim.clone_from(&previous.volume_claim);
        self.host_path.clone_from(&previous.host_path);

        // A database has implied the volume so far.
        if !self.mounts_data(traits) {
            self.volume = Some(VOLUME_DEFAULT.to_owned());
        }
    }

    /// Uses the secret variables, the Secrets and the runtime configuration of `previous`.
    pub fn keep_secrets(&mut self, previous: &Self) {
        self.secret_variables.clone_from(&previous.secret_variables);
        self.secrets.clone_from(&previous.secrets);
        self.runtime_config.clone_from(&previous.runtime_config);
    }

    /// Keeps a rollback from lifting the restrictions of `previous`: a sandbox remains one and has a time limit if it
    /// had one, and no host is added.
    pub fn keep_restrictions(&mut self, previous: &Self) {
        let is_offline = self.restricts_network() && self.allowed_hosts.is_empty();
        if previous.restricts_network() && !is_offline {
            self.no_network = previous.no_network;
            self.allowed_hosts.clone_from(&previous.allowed_hosts);
        }
        self.sandbox |= previous.sandbox;
        if previous.sandbox && self.time_limit.is_none() {
            self.time_limit.clone_from(&previous.time_limit);
        }
    }

    /// Removes the settings that locate data. A rollback does not restore them.
    pub(crate) fn without_storage(self) -> Self {
        Self { volume: None, volume_claim: None, host_path: None, key_value_store: None, ..self }
    }

    /// Whether pods mount a volume at `/data`, if their image has these traits.
    #[must_use]
    pub fn mounts_data(&self, traits: ImageTraits) -> bool {
        self.names_storage() || self.has_database() || traits.sqlite
    }
}

impl Release {
    /// Checks that a release with this template and an image with these traits may replace this one.
    ///
    /// # Errors
    /// If only its image would turn a service into a worker.
    pub fn check_successor(&self, template: &Template, traits: ImageTraits) -> Result<(), StopsServing> {
        if self.app_type() == AppType::Service && template.type_.is_none() && traits.cannot_serve {
            return Err(StopsServing);
        }
        Ok(())
    }

    /// Whether `template` is a rollback to this release, without changes other than those that a rollback makes.
    #[must_use]
    pub fn is_restored_by(&self, template: &Template) -> bool {
        let mut own = Template { restore_secrets: template.restore_secrets, ..self.rollback_template() };
        own.keep_restrictions(template);
        if !template.restore_secrets {
            own.keep_secrets(template);
            // A rollback omits the variables that have since become secrets.
            own.env.retain(|name, _| template.env.contains_key(name));
        }
        own.without_storage() == template.clone().without_storage()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::tests::spec;

    /// A template and its image. `+` at the end stands for an image that declares a database.
    fn version(text: &str) -> (Template, ImageTraits) {
        let traits = ImageTraits { sqlite: text.ends_with('+'), ..ImageTraits::default() };
        (spec(text.trim_end_matches('+')).unwrap().template, traits)
    }

    #[test]
    fn data_stays_mounted() {
        for (previous, next, expected) in [
            ("", "volume=2Gi", "volume=2Gi"),
            ("volume=5Gi", "", "volume=5Gi"),
            ("volume=5Gi", "sqlite=a", "volume=5Gi&sqlite=a"),
            ("volumeClaim=new", "volumeClaim=old", "volumeClaim=new"),
            ("hostPath=/srv", "volume=1Gi", "hostPath=/srv"),
            ("migrations=sql", "", "volume=1Gi"),
            ("migrations=sql", "sqlite=a", "sqlite=a"),
            ("sqlite=a", "volumeClaim=old", "volume=1Gi"),
            ("+", "", "volume=1Gi"),
            ("+", "+", ""),
        ] {
            let (previous_template, previous_traits) = version(previous);
            let (mut template, traits) = version(next);
            template.keep_volume(traits, &previous_template, previous_traits);
            assert_eq!(template, version(expected).0, "{previous} {next}");
        }
    }

    // Threat model: Runs
    #[test]
    fn rollback_lifts_no_restriction() {
        for (current, target, expected) in [
            ("noNetwork=true", "", "noNetwork=true"),
            ("sandbox=true", "allowedHost=a", "sandbox=true"),
            ("allowedHost=a", "allowedHost=a&allowedHost=b", "allowedHost=a"),
            ("sandbox=true&allowedHost=a", "sandbox=true", "sandbox=true"),
            ("sandbox=true&timeLimit=5s", "", "sandbox=true&timeLimit=5s"),
            ("sandbox=true&timeLimit=5s", "timeLimit=9s", "sandbox=true&timeLimit=9s"),
            ("", "sandbox=true&allowedHost=a", "sandbox=true&allowedHost=a"),
        ] {
            let mut release = Release::default();
            release.spec.template = version(target).0;
            let mut template = release.rollback_template();
            template.keep_restrictions(&version(current).0);

            assert!(release.is_restored_by(&template), "{current} {target}");
            template.from_release = None;
            assert_eq!(template, version(expected).0, "{current} {target}");
        }
    }

    #[test]
    fn only_an_explicit_type_turns_a_service_into_a_worker() {
        let command = ImageTraits { cannot_serve: true, ..ImageTraits::default() };
        let mut release = Release::default();
        release.check_successor(&version("").0, command).unwrap_err();
        release.check_successor(&version("type=worker").0, command).unwrap();
        release.check_successor(&version("").0, ImageTraits::default()).unwrap();

        release.spec.traits = command;
        release.check_successor(&version("").0, command).unwrap();
    }
}
