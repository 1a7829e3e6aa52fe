//! TokenRequest (`serviceaccounts/<name>/token`): a token for a ServiceAccount, bound to it and, if
//! requested, to a pod, secret or node (KEP-1205).

use coracle_api::field::FieldError;
use coracle_api::meta;
use coracle_api::status::Status;
use coracle_api::time;
use coracle_pki::tokens::{BoundObject, KubernetesClaims, Signer, TokenSpec};
use jiff::Timestamp;
use serde_json::{Value, json};

use super::AUTHENTICATION;
use crate::registry::Registry;
use crate::request::Call;
use crate::storage::{Object, VersionMatch};

/// Default time to live of a ServiceAccount token, in seconds.
const TOKEN_TTL_S: i64 = 3600;
/// The minimum `expirationSeconds`, as in kube-apiserver.
const TTL_S_MIN: i64 = 600;
/// The maximum `expirationSeconds`.
const TTL_S_MAX: i64 = 1 << 32;

/// Issues the requested token.
///
/// # Errors
/// 404 if the ServiceAccount or bound object is missing, 409 on a UID mismatch, 400 or 422 for an invalid
/// request.
pub(super) async fn create(
    signer: &Signer,
    registry: &Registry,
    call: &Call,
    request: &Value,
) -> Result<Value, Status> {
    let namespace = call.info.namespace.as_deref().unwrap_or_default();
    let name = call.info.name.as_deref().unwrap_or_default();
    let at = registry.lister().read_barrier().await?;
    let account = registry.lister().get_at(at, "", "serviceaccounts", namespace, name).await?;
    check_identity(request, namespace, name)?;
    let spec = request.get("spec").unwrap_or(&Value::Null);
    let ttl_s = ttl(spec)?;
    let mut audiences: Vec<String> = spec
        .get("audiences")
        .and_then(Value::as_array)
        .into_iter()
        .flatten()
        .filter_map(Value::as_str)
        .map(str::to_owned)
        .collect();
    if audiences.is_empty() {
        audiences.push(signer.issuer().to_owned());
    }
    let bound_ref = spec.get("boundObjectRef").filter(|reference| !reference.is_null());
    let mut claims = KubernetesClaims {
        namespace: namespace.to_owned(),
        serviceaccount: BoundObject { name: name.to_owned(), uid: account.uid() },
        pod: None,
        node: None,
        secret: None,
    };
    if let Some(reference) = bound_ref {
        bind(&mut claims, registry, at, reference).await?;
    }
    let now = Timestamp::now();
    let token_spec = TokenSpec {
        kubernetes: claims,
        audiences: audiences.clone(),
        ttl_s,
        id: uuid::Uuid::new_v4().to_string(),
    };
    let (token, claims) = signer.issue(token_spec, now.as_second()).map_err(Status::internal)?;
    let expires = Timestamp::from_second(claims.exp).map_err(Status::internal)?;
    Ok(json!({
        "kind": "TokenRequest",
        "apiVersion": "authentication.k8s.io/v1",
        "metadata": { "name": name, "namespace": namespace, "creationTimestamp": time::format_seconds(now) },
        "spec": { "audiences": audiences, "expirationSeconds": ttl_s, "boundObjectRef": bound_ref },
        "status": { "token": token, "expirationTimestamp": time::format_seconds(expires) },
    }))
}

fn check_identity(request: &Value, namespace: &str, name: &str) -> Result<(), Status> {
    let requested = meta::name(request);
    if !requested.is_empty() && requested != name {
        let message =
            format!("the name of the object ({requested}) does not match the name on the URL ({name})");
        return Err(Status::bad_request(message));
    }
    let requested = meta::namespace(request);
    if !requested.is_empty() && requested != namespace {
        let message = "the namespace of the provided object does not match the namespace sent on the request";
        return Err(Status::bad_request(message));
    }
    Ok(())
}

fn ttl(spec: &Value) -> Result<i64, Status> {
    let ttl_s = spec.get("expirationSeconds").and_then(Value::as_i64).unwrap_or(TOKEN_TTL_S);
    let message = if ttl_s < TTL_S_MIN {
        "may not specify a duration less than 10 minutes"
    } else if ttl_s > TTL_S_MAX {
        "may not specify a duration larger than 2^32 seconds"
    } else {
        return Ok(ttl_s);
    };
    let error = FieldError::invalid("spec.expirationSeconds", ttl_s, message);
    Err(Status::invalid(AUTHENTICATION, "TokenRequest", "", vec![error]))
}

/// Binds the token to the object that `reference` names, which must exist.
async fn bind(
    claims: &mut KubernetesClaims,
    registry: &Registry,
    at: VersionMatch,
    reference: &Value,
) -> Result<(), Status> {
    let kind = meta::text(reference, "kind");
    let api_version = meta::text(reference, "apiVersion");
    let name = meta::text(reference, "name");
    let namespace = claims.namespace.clone();
    let (plural, namespace) = match (api_version, kind) {
        ("v1", "Pod") => ("pods", &*namespace),
        ("v1", "Secret") => ("secrets", &*namespace),
        ("v1", "Node") => ("nodes", ""),
        _ => {
            let message = format!("cannot bind token to object of type {api_version}, Kind={kind}");
            return Err(Status::bad_request(message));
        }
    };
    let object = registry.lister().get_at(at, "", plural, namespace, name).await?;
    let uid = object.uid();
    let requested = meta::text(reference, "uid");
    if !requested.is_empty() && requested != uid {
        let message = format!(
            "the UID in the bound object reference ({requested}) does not match the UID in record. \
             The object might have been deleted and then recreated"
        );
        return Err(Status::conflict("", plural, name, message));
    }
    let bound = Some(BoundObject { name: name.to_owned(), uid });
    match kind {
        "Pod" => {
            let account = object.attributes.field("spec.serviceAccountName").unwrap_or_default();
            if account != claims.serviceaccount.name {
                let message = format!(
                    "cannot bind token for serviceaccount {:?} to pod running with different serviceaccount name.",
                    claims.serviceaccount.name
                );
                return Err(Status::bad_request(message));
            }
            claims.pod = bound;
            claims.node = node_of(registry, at, &object).await;
        }
        "Secret" => claims.secret = bound,
        _ => claims.node = bound,
    }
    Ok(())
}

/// A pod's node, for the token's informational node claim.
async fn node_of(registry: &Registry, at: VersionMatch, pod: &Object) -> Option<BoundObject> {
    let name = pod.attributes.field("spec.nodeName").filter(|name| !name.is_empty())?;
    let node = registry.lister().get_at(at, "", "nodes", "", name).await.ok();
    let uid = node.map(|node| node.uid()).unwrap_or_default();
    Some(BoundObject { name: name.to_owned(), uid })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bounds_token_expiration() {
        assert_eq!(ttl(&json!({})).unwrap(), TOKEN_TTL_S);
        assert_eq!(ttl(&json!({"expirationSeconds": 600})).unwrap(), 600);
        assert_eq!(ttl(&json!({"expirationSeconds": 599})).unwrap_err().code, 422);
        assert_eq!(ttl(&json!({"expirationSeconds": TTL_S_MAX + 1})).unwrap_err().code, 422);
    }

    #[test]
    fn the_body_may_not_name_another_account() {
        assert!(check_identity(&json!({}), "n", "a").is_ok());
        assert!(check_identity(&json!({"metadata": {"name": "a", "namespace": "n"}}), "n", "a").is_ok());
        assert!(check_identity(&json!({"metadata": {"name": "b"}}), "n", "a").is_err());
        assert!(check_identity(&json!({"metadata": {"namespace": "m"}}), "n", "a").is_err());
    }
}
