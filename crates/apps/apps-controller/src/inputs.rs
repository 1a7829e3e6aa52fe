//! Reads what a new release is made of: the image behind its tag, and its Secrets and ConfigMaps.

use coracle_apps_types::{App, History, ImageTraits, Release, Template, names, reason};
use coracle_client::Api;
use coracle_client::driver::SnapshotError;
use coracle_images::{CLUSTER_REGISTRY, Digest, Document, Reference, builtin, spin_application};
use coracle_objects::pod::health::FailureReason;
use futures::future::BoxFuture;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use serde::Deserialize;

use crate::plan::{self, Inputs, Problem, SecretData};
use crate::registry;

/// Maximum size of all variables, in bytes. It is that of the Secret that they are copied to.
const VARIABLES_BYTES_MAX: usize = 1 << 20;

/// Why the inputs could not be read.
enum Error {
    /// It is reported in the App's status.
    Problem(Problem),
    /// The reconcile is retried.
    Read(SnapshotError),
}

impl From<Problem> for Error {
    fn from(problem: Problem) -> Self {
        Self::Problem(problem)
    }
}

impl From<registry::Error> for Error {
    fn from(error: registry::Error) -> Self {
        Problem::new(FailureReason::RegistryUnavailable.as_str(), error).into()
    }
}

/// Reads the inputs for an App's spec. Reading from the API server gets values that were changed just before the spec.
pub(crate) async fn read(
    client: &kube::Client,
    app: &App,
    history: &History,
) -> Result<Result<Inputs, Problem>, SnapshotError> {
    let reader = Reader { client, namespace: app.metadata.namespace.as_deref().unwrap_or_default() };
    match reader.inputs(&app.spec.template, history).await {
        Ok(inputs) => Ok(Ok(inputs)),
        Err(Error::Problem(problem)) => Ok(Err(problem)),
        Err(Error::Read(error)) => Err(error),
    }
}

/// Reads what an image of a namespace declares; `None` if the image is invalid.
///
/// # Errors
/// A message, if the cluster's registry is unavailable.
pub fn image_traits<'a>(
    client: &'a kube::Client,
    namespace: &'a str,
    image: &'a str,
) -> BoxFuture<'a, Result<Option<ImageTraits>, String>> {
    Box::pin(async move {
        let reader = Reader { client, namespace };
        match reader.image(image).await {
            Ok((_, traits)) => Ok(Some(traits)),
            Err(Error::Problem(problem)) if problem.reason == FailureReason::InvalidImage.as_str() => {
                Ok(None)
            }
            Err(Error::Problem(problem)) => Err(problem.message),
            Err(Error::Read(error)) => Err(error.to_string()),
        }
    })
}

struct Reader<'a> {
    client: &'a kube::Client,
    namespace: &'a str,
}

impl Reader<'_> {
    async fn inputs(&self, template: &Template, history: &History) -> Result<Inputs, Error> {
        let (image, traits) = self.image(&template.image).await?;
        // Pods use this one directly, since it is immutable.
        self.optional_secret(template.secret_variables.as_deref()).await?;

        let earlier = plan::reusable_release(template, history);
        if let Some(earlier) = earlier
            && template.restore_secrets
        {
            let variables = self.optional_secret(earlier.spec.variables_copy.as_deref()).await?;
            let config_maps = self.optional_secret(earlier.config_maps_copy()).await?;
            let runtime_config = self.optional_secret(earlier.spec.runtime_config_copy.as_deref()).await?;
            return Ok(Inputs { image, traits, variables, config_maps, runtime_config });
        }

        let config_maps = match earlier.and_then(Release::config_maps_copy) {
            Some(copy) => self.optional_secret(Some(copy)).await?,
            None => self.config_maps(template).await?,
        };
        let variables = self.variables(template, config_maps.clone()).await?;
        let mut runtime_config = self.optional_secret(template.runtime_config.as_deref()).await?;
        runtime_config.retain(|key, _| key == names::RUNTIME_CONFIG_KEY);
        if let Some(name) = &template.runtime_config
            && runtime_config.is_empty()
        {
            let message = format!("Secret {name} has no key {}", names::RUNTIME_CONFIG_KEY);
            return Err(Problem::new(reason::SOURCE_NOT_FOUND, message).into());
        }
        Ok(Inputs { image, traits, variables, config_maps, runtime_config })
    }

    /// Later ConfigMaps take precedence over earlier ones.
    async fn config_maps(&self, template: &Template) -> Result<SecretData, Error> {
        let mut variables = SecretData::new();
        for name in &template.config_maps {
            let found = Api::<ConfigMap>::namespaced(self.client.clone(), self.namespace).get_opt(name).await;
            let data = require("ConfigMap", name, found)?.data.into_iter().flatten();
            variables.extend(data.map(|(key, value)| (key, ByteString(value.into_bytes()))));
        }
        Ok(variables)
    }

    /// Adds the Secrets to the variables from ConfigMaps. Later values take precedence over earlier ones.
    async fn variables(&self, template: &Template, mut variables: SecretData) -> Result<SecretData, Error> {
        for name in &template.secrets {
            variables.extend(self.optional_secret(Some(name)).await?);
        }
        if variables.values().map(|value| value.0.len()).sum::<usize>() > VARIABLES_BYTES_MAX {
            let message =
                format!("the Secrets and ConfigMaps are larger than {VARIABLES_BYTES_MAX} bytes in total");
            return Err(Problem::new(reason::INVALID_SETTINGS, message).into());
        }
        Ok(variables)
    }

    /// The data of a Secret; empty if there is no name.
    async fn optional_secret(&self, name: Option<&str>) -> Result<SecretData, Error> {
        let Some(name) = name else { return Ok(SecretData::new()) };
        let found = Api::<Secret>::namespaced(self.client.clone(), self.namespace).get_opt(name).await;
        Ok(require("Secret", name, found)?.data.unwrap_or_default())
    }

    /// Pins an image of the cluster's registry to its digest, and reads what it declares. Other images are unchanged.
    async fn image(&self, image: &str) -> Result<(String, ImageTraits), Error> {
        let reference: Reference = image.parse().map_err(invalid_image)?;
        let unchanged = (image.to_owned(), ImageTraits::default());
        if reference.domain() != CLUSTER_REGISTRY || builtin::is_builtin(&reference) {
            return Ok(unchanged);
        }
        if reference.owner().is_some_and(|owner| owner != self.namespace) {
            return Err(invalid_image("the images of other namespaces are private").into());
        }

        let version = reference.digest().map(|digest| digest.to_string());
        let version = version.as_deref().or(reference.tag()).unwrap_or("latest");
        // The image may have been loaded on the nodes.
        let path = format!("/v2/{}/manifests/{version}", reference.path());
        let Some(manifest) = registry::read(self.client, &path).await? else { return Ok(unchanged) };
        let pinned = match reference.digest() {
            Some(_) => image.to_owned(),
            None => reference.with_digest(Digest::of(&manifest)).to_string(),
        };
        Ok((pinned, self.traits(&reference, &manifest).await?))
    }

    async fn traits(&self, image: &Reference, manifest: &[u8]) -> Result<ImageTraits, Error> {
        let Document::Image(manifest) = Document::parse(manifest).map_err(invalid_image)? else {
            return Ok(ImageTraits::default());
        };
        let Some(locked) = spin_application(&manifest) else {
            let annotation = manifest.annotations().as_ref().and_then(|all| all.get(names::CANNOT_SERVE));
            return Ok(ImageTraits {
                cannot_serve: annotation.is_some_and(|value| value == "true"),
                ..ImageTraits::default()
            });
        };

        let path = format!("/v2/{}/blobs/{}", image.path(), locked.digest());
        let text =
            registry::read(self.client, &path).await?.ok_or_else(|| invalid_image("a layer is missing"))?;
        let app: LockedApp = serde_json::from_slice(&text).map_err(invalid_image)?;
        let is_http = |trigger: &LockedTrigger| trigger.trigger_type == "http";
        Ok(ImageTraits {
            cannot_serve: !app.triggers.iter().any(is_http),
            spin: true,
            triggers: !app.triggers.iter().all(is_http),
            sqlite: app.components.iter().any(|component| !component.metadata.databases.is_empty()),
        })
    }
}

fn require<K>(kind: &str, name: &str, found: kube::Result<Option<K>>) -> Result<K, Error> {
    let found = found.map_err(|error| Error::Read(SnapshotError::read(format!("{kind} {name}"), error)))?;
    found
        .ok_or_else(|| Problem::new(reason::SOURCE_NOT_FOUND, format!("{kind} {name} does not exist")).into())
}

fn invalid_image(cause: impl std::fmt::Display) -> Problem {
    Problem::new(FailureReason::InvalidImage.as_str(), format!("invalid image: {cause}"))
}

/// Parts of a locked Spin application. Its other fields could take far more memory than their text.
#[derive(Deserialize)]
struct LockedApp {
    components: Vec<LockedComponent>,
    #[serde(default)]
    triggers: Vec<LockedTrigger>,
}

#[derive(Deserialize)]
struct LockedTrigger {
    trigger_type: String,
}

#[derive(Deserialize)]
struct LockedComponent {
    #[serde(default)]
    metadata: Permissions,
}

#[derive(Default, Deserialize)]
struct Permissions {
    #[serde(default)]
    databases: Vec<serde::de::IgnoredAny>,
}
