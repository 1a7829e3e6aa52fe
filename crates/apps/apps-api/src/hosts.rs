//! Decides whether an application may have its hosts. Kubernetes accepts a conflicting Ingress, but the gateway
//! would send its requests to the older one.

use std::sync::{Arc, LazyLock};

use coracle_api::status::Status;
use coracle_host_ownership::nginx::is_canary;
use coracle_host_ownership::owners::Claimant;
use coracle_host_ownership::{claims, served};
use coracle_objects::object;
use coracle_util::fair::Turns;
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};

use crate::caller::Client;
use crate::id::AppId;
use crate::reason::HOST_CONFLICT;

/// Checks that list all Ingresses at a time, in total and for one namespace. Others wait.
static CHECKS: LazyLock<Turns> = LazyLock::new(|| Turns::new(8, 2));

/// 409 if a host is unavailable. The message does not identify other namespaces or their objects.
///
/// This reads the Ingresses of all namespaces, so the user must be known to be allowed to write one.
pub(crate) async fn check_available(client: &Client, id: &AppId, hosts: &[String]) -> Result<(), Status> {
    let _turn = CHECKS.wait(&id.namespace).await;
    let reader = client.privileged();
    let ingresses = reader.find(|ingress| may_overlap(ingress, hosts)).await?;
    check(id, hosts, &ingresses, &reader.list::<IngressClass>(None, "").await?)
}

fn check(
    id: &AppId,
    hosts: &[String],
    ingresses: &[Arc<Ingress>],
    classes: &[Arc<IngressClass>],
) -> Result<(), Status> {
    let owners = claims::host_owners(ingresses, classes, Vec::new());
    let conflict = |message| Err(Status::failure(409, HOST_CONFLICT, message));
    let is_own =
        |ingress: &Ingress| namespace(ingress) == id.namespace && object::name(&ingress.metadata) == id.name;
    for host in hosts {
        if let Err(denial) = owners.check(host, Claimant::namespace(&id.namespace)) {
            return conflict(format!("host {host} is not available: {denial}"));
        }
        let serving = ingresses.iter().filter(|ingress| {
            serves_root(ingress, host)
                && served::is_served(ingress, classes)
                && owners.check(host, Claimant::namespace(namespace(ingress))).is_ok()
        });
        let serving: Vec<_> = serving.collect();
        // An Ingress that was added later must not block updates of the application.
        let Some(other) = serving.first().filter(|_| !serving.iter().any(|ingress| is_own(ingress))) else {
            continue;
        };
        return conflict(match namespace(other) == id.namespace {
            true => format!(
                "host {host} is already used by Ingress {}/{}",
                id.namespace,
                object::name(&other.metadata)
            ),
            false => format!("host {host} is already used by an Ingress in another namespace"),
        });
    }
    Ok(())
}

/// Whether an Ingress has one of the hosts, a parent domain or a subdomain, and so can affect [`check`].
fn may_overlap(ingress: &Ingress, hosts: &[String]) -> bool {
    let Some(spec) = &ingress.spec else { return false };
    let in_rules = spec.rules.iter().flatten().filter_map(|rule| rule.host.as_ref());
    let in_tls = spec.tls.iter().flatten().flat_map(|tls| tls.hosts.iter().flatten());
    in_rules.chain(in_tls).any(|own| {
        let own = own.trim_start_matches('*');
        hosts.iter().any(|host| host.ends_with(own) || own.ends_with(host.trim_start_matches('*')))
    })
}

fn serves_root(ingress: &Ingress, host: &str) -> bool {
    !is_canary(ingress)
        && served::paths(ingress).any(|(own, path)| own == host && path.path.as_deref().unwrap_or("/") == "/")
}

fn namespace(ingress: &Ingress) -> &str {
    ingress.metadata.namespace.as_deref().unwrap_or_default()
}
