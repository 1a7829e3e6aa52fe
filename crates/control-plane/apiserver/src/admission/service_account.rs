//! ServiceAccount: requires a pod's service account to exist, and mounts its token where client libraries
//! expect it.

use std::collections::HashSet;
use std::sync::LazyLock;
use std::time::Duration;

use coracle_api::meta;
use coracle_api::meta::text;
use coracle_api::status::Status;
use coracle_objects::well_known::MIRROR;
use futures::future::BoxFuture;
use memchr::memmem::Finder;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::admission::{Attributes, Handles, Operation, Plugin, get_or_insert, items};

/// The account of pods that name none.
const DEFAULT: &str = "default";
/// Where containers find the token.
const MOUNT_PATH: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
/// The token volume's name prefix; five random characters follow.
const VOLUME_PREFIX: &str = "kube-api-access-";
/// Token lifetime in seconds: just over an hour, which distinguishes it from other tokens.
const TOKEN_TTL_S: i64 = 3_607;
/// Lookup attempts for the default account, which a controller creates shortly after the namespace.
const DEFAULT_ATTEMPTS_MAX: u32 = 10;
/// The delay between attempts.
const DEFAULT_RETRY_DELAY_MS: u64 = 100;

/// The annotation of accounts whose pods may use no secrets but those that the account lists.
const ENFORCE: &str = "kubernetes.io/enforce-mountable-secrets";
/// Finds the annotation in serialized JSON. It is rare, so most accounts need not be parsed.
static ENFORCE_FINDER: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new(ENFORCE));
/// Likewise for the account fields that affect pods.
static POD_FIELD_FINDERS: LazyLock<[Finder<'static>; 2]> =
    LazyLock::new(|| ["automountServiceAccountToken", "imagePullSecrets"].map(Finder::new));
/// The template of the token volume, without its name.
static TOKEN_VOLUME: LazyLock<Value> = LazyLock::new(|| {
    json!({"projected": {"defaultMode": 0o644, "sources": [
        {"serviceAccountToken": {"expirationSeconds": TOKEN_TTL_S, "path": "token"}},
        {"configMap": {"name": "kube-root-ca.crt", "items": [{"key": "ca.crt", "path": "ca.crt"}]}},
        {"downwardAPI": {"items": [
            {"path": "namespace", "fieldRef": {"apiVersion": "v1", "fieldPath": "metadata.namespace"}}]}},
    ]}})
});
/// Fields that reference other objects, each with its message fragment. Mirror pods may have none, since the
/// kubelet runs them without the API server.
const REFERENCES: [(&[&str], &str); 6] = [
    (&["serviceAccount", "serviceAccountName"], "reference service accounts"),
    (
        &["imagePullSecrets", "nodePublishSecretRef", "secret", "secretKeyRef", "secretName", "secretRef"],
        "reference secrets",
    ),
    (&["serviceAccountToken"], "use ServiceAccountToken volume projections"),
    (&["configMap", "configMapKeyRef", "configMapRef"], "reference configmaps"),
    (&["ephemeral", "persistentVolumeClaim"], "reference persistentvolumeclaims"),
    (&["resourceClaims"], "reference resourceclaims"),
];
/// Maps with user-defined keys, which are not searched for references.
const FREE_FORM_MAPS: [&str; 4] = ["matchLabels", "nodeSelector", "options", "volumeAttributes"];

/// The plugin.
pub(super) struct ServiceAccount;

impl Plugin for ServiceAccount {
    fn handles(&self, attributes: &Attributes<'_>) -> bool {
        attributes.is(Operation::Create, "", "pods")
    }

    fn admit<'a>(
        &'a self,
        attributes: &'a Attributes<'_>,
        object: &'a mut Value,
        handles: &'a Handles,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async move {
            // A mirror pod reflects a pod that is already running; it gets no account.
            if meta::annotation(object, MIRROR).is_some() {
                return self.validate(attributes, object, handles).await;
            }
            let Some(spec) = object.get_mut("spec").filter(|spec| spec.is_object()) else { return Ok(()) };
            let named = [text(spec, "serviceAccountName"), text(spec, "serviceAccount"), DEFAULT];
            let name = named.into_iter().find(|name| !name.is_empty()).unwrap_or(DEFAULT).to_owned();
            spec["serviceAccountName"] = json!(name);
            spec["serviceAccount"] = json!(name);
            let account = find_account(attributes.namespace, &name, handles).await?.ok_or_else(|| {
                attributes.forbidden(format!(
                    "error looking up service account {}/{name}: serviceaccount {name:?} not found",
                    attributes.namespace
                ))
            })?;
            let mounts = spec.get("automountServiceAccountToken").and_then(Value::as_bool);
            if mounts.or(account.automount_service_account_token).unwrap_or(true) {
                mount_token(spec);
            }
            if items(spec, "imagePullSecrets").is_empty() && !account.image_pull_secrets.is_empty() {
                spec["imagePullSecrets"] = json!(account.image_pull_secrets);
            }
            Ok(())
        })
    }

    fn validate<'a>(
        &'a self,
        attributes: &'a Attributes<'_>,
        object: &'a Value,
        handles: &'a Handles,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async move {
            let spec = object.get("spec").unwrap_or(&Value::Null);
            let reason = if meta::annotation(object, MIRROR).is_some() {
                let found = REFERENCES.iter().find(|(names, _)| contains_field(spec, names));
                found.map(|(_, what)| format!("a mirror pod may not {what}"))
            } else {
                let name = text(spec, "serviceAccountName");
                let account = handles
                    .lister
                    .get_cached_or_latest("", "serviceaccounts", attributes.namespace, name)
                    .await?;
                let strict = account.filter(|account| ENFORCE_FINDER.find(account.json()).is_some());
                strict
                    .and_then(|account| account.value())
                    .and_then(|account| unlisted_secret_denial(&account, spec))
            };
            reason.map_or(Ok(()), |reason| Err(attributes.forbidden(reason)))
        })
    }
}

/// Whether one of these fields is anywhere in a value.
fn contains_field(value: &Value, names: &[&str]) -> bool {
    match value {
        Value::Object(fields) => fields.iter().any(|(name, value)| {
            let name = name.as_str();
            names.contains(&name) || (!FREE_FORM_MAPS.contains(&name) && contains_field(value, names))
        }),
        Value::Array(items) => items.iter().any(|item| contains_field(item, names)),
        _ => false,
    }
}

/// Describes the pod's first secret that its account does not list, if the account enforces mountable
/// secrets.
fn unlisted_secret_denial(account: &Value, spec: &Value) -> Option<String> {
    if meta::annotation(account, ENFORCE) != Some("true") {
        return None;
    }
    let names = |kind| items(account, kind).iter().map(|one| text(one, "name")).collect::<HashSet<_>>();
    let secrets = names("secrets");
    let pull_secrets = names("imagePullSecrets");
    let reason = |what: &str| {
        format!(
            "is not allowed because service account {} does not reference that {what}",
            meta::name(account)
        )
    };
    for volume in items(spec, "volumes") {
        let name = volume.pointer("/secret/secretName").and_then(Value::as_str);
        if let Some(name) = name.filter(|name| !secrets.contains(name)) {
            return Some(format!("volume with secret.secretName=\"{name}\" {}", reason("secret")));
        }
    }
    for (kind, noun) in [("initContainers", "init container"), ("containers", "container")] {
        for container in items(spec, kind) {
            for variable in items(container, "env") {
                let name = variable.pointer("/valueFrom/secretKeyRef/name").and_then(Value::as_str);
                if let Some(name) = name.filter(|name| !secrets.contains(name)) {
                    let container = text(container, "name");
                    let variable = text(variable, "name");
                    let who = format!("{noun} {container} with envVar {variable}");
                    return Some(format!(
                        "{who} referencing secret.secretName=\"{name}\" {}",
                        reason("secret")
                    ));
                }
            }
        }
    }
    let mut pulls = items(spec, "imagePullSecrets").iter().map(|secret| text(secret, "name")).enumerate();
    let (i, name) = pulls.find(|(_, name)| !pull_secrets.contains(name))?;
    Some(format!("imagePullSecrets[{i}].name=\"{name}\" {}", reason("imagePullSecret")))
}

/// The ServiceAccount fields that affect pods.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Account {
    automount_service_account_token: Option<bool>,
    image_pull_secrets: Vec<Value>,
}

async fn find_account(namespace: &str, name: &str, handles: &Handles) -> Result<Option<Account>, Status> {
    let attempts = if name == DEFAULT { DEFAULT_ATTEMPTS_MAX } else { 1 };
    for attempt in 0..attempts {
        if attempt > 0 {
            tokio::time::sleep(Duration::from_millis(DEFAULT_RETRY_DELAY_MS)).await;
        }
        if let Some(account) =
            handles.lister.get_cached_or_latest("", "serviceaccounts", namespace, name).await?
        {
            if POD_FIELD_FINDERS.iter().all(|finder| finder.find(account.json()).is_none()) {
                return Ok(Some(Account::default()));
            }
            return serde_json::from_slice(account.json()).map(Some).map_err(Status::internal);
        }
    }
    Ok(None)
}

/// Adds the token's volume and a mount to every container that has nothing at its path.
fn mount_token(spec: &mut Value) {
    let existing = items(spec, "volumes")
        .iter()
        .map(|volume| text(volume, "name"))
        .find(|name| name.starts_with(VOLUME_PREFIX))
        .map(str::to_owned);
    let volume =
        existing.clone().unwrap_or_else(|| format!("{VOLUME_PREFIX}{}", crate::storage::random_suffix()));
    let mut used = false;
    for list in ["initContainers", "containers"] {
        for container in spec.get_mut(list).and_then(Value::as_array_mut).into_iter().flatten() {
            if items(container, "volumeMounts").iter().any(|mount| text(mount, "mountPath") == MOUNT_PATH) {
                continue;
            }
            if let Some(mounts) =
                get_or_insert(container, "volumeMounts", json!([])).and_then(Value::as_array_mut)
            {
                mounts.push(json!({"name": volume, "readOnly": true, "mountPath": MOUNT_PATH}));
                used = true;
            }
        }
    }
    if used
        && existing.is_none()
        && let Some(volumes) = get_or_insert(spec, "volumes", json!([])).and_then(Value::as_array_mut)
    {
        volumes.push(token_volume(&volume));
    }
}

fn token_volume(name: &str) -> Value {
    let mut volume = TOKEN_VOLUME.clone();
    volume["name"] = name.into();
    volume
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mounts_token_unless_container_has_a_custom_mount() {
        let mut spec = json!({"containers": [{"name": "one"},
            {"name": "two", "volumeMounts": [{"name": "own", "mountPath": MOUNT_PATH}]}],
            "initContainers": [{"name": "prep"}], "volumes": [{"name": "own"}]});
        mount_token(&mut spec);
        let volume = text(&spec["volumes"][1], "name").to_owned();
        assert!(volume.starts_with(VOLUME_PREFIX) && volume.len() == VOLUME_PREFIX.len() + 5);
        assert_eq!(spec["containers"][0]["volumeMounts"][0]["name"], json!(volume));
        assert_eq!(items(&spec["containers"][1], "volumeMounts").len(), 1);
        assert_eq!(items(&spec["initContainers"][0], "volumeMounts").len(), 1);
        assert_eq!(spec["volumes"][1]["projected"]["defaultMode"], 420);
    }

    #[test]
    fn skips_token_volume_if_all_containers_have_custom_mounts() {
        let mut spec = json!({"containers": [{"volumeMounts": [{"name": "own", "mountPath": MOUNT_PATH}]}]});
        mount_token(&mut spec);
        assert!(spec.get("volumes").is_none());
    }

    #[test]
    fn mirror_pods_cannot_reference_other_objects() {
        let what = |spec: Value| {
            REFERENCES.iter().find(|(names, _)| contains_field(&spec, names)).map(|(_, what)| *what)
        };
        assert_eq!(what(json!({"serviceAccountName": "a"})), Some("reference service accounts"));
        let env = json!({"containers": [{"env": [{"valueFrom": {"secretKeyRef": {"name": "s"}}}]}]});
        assert_eq!(what(env), Some("reference secrets"));
        assert_eq!(what(json!({"volumes": [{"hostPath": {}}], "nodeSelector": {"secret": "x"}})), None);
    }

    #[test]
    fn enforces_mountable_secrets() {
        let account = |strict: &str| json!({"metadata": {"name": "a", "annotations": {ENFORCE: strict}}, "secrets": [{"name": "mine"}]});
        let mount = |name: &str| json!({"volumes": [{"secret": {"secretName": name}}]});
        assert_eq!(unlisted_secret_denial(&account("true"), &mount("mine")), None);
        assert_eq!(unlisted_secret_denial(&account("false"), &mount("other")), None);
        assert_eq!(
            unlisted_secret_denial(&account("true"), &mount("other")).unwrap(),
            "volume with secret.secretName=\"other\" is not allowed because service account a does not reference that secret"
        );
        let pull = json!({"imagePullSecrets": [{"name": "x"}]});
        assert!(
            unlisted_secret_denial(&account("true"), &pull)
                .unwrap()
                .starts_with("imagePullSecrets[0].name=\"x\"")
        );
    }
}
