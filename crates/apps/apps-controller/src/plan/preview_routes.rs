//! Copies the other Ingresses that take part in an App's access control to the hosts of its previews.
//!
//! Those are the Ingresses that protect some paths of its hosts, such as `/admin`, and those that serve its single
//! sign-on on the same host, such as `/oauth2`. A preview gets no other routes of its original.

use std::collections::BTreeSet;
use std::sync::Arc;

use coracle_apps_types::names;
use coracle_host_ownership::claim_times::CLAIMED_AT;
use coracle_host_ownership::nginx::{self, is_canary};
use coracle_host_ownership::served;
use coracle_images::Digest;
use coracle_objects::gateway::CLASS;
use coracle_objects::object;
use coracle_routing::gateway::ingress::access_annotations;
use k8s_openapi::api::networking::v1::{
    HTTPIngressPath, HTTPIngressRuleValue, Ingress, IngressRule, IngressSpec,
};

use super::access::Annotations;
use super::changes::Changes;
use super::context::Context;
use super::snapshot::Original;

/// Brings the copies up to date. `annotations` are those of the preview's own Ingress.
pub(super) fn sync(context: &Context<'_>, changes: &mut Changes<'_>, annotations: &Annotations) {
    let Some(original) = &context.snapshot.original else { return };
    let labeled = context.snapshot.labeled_ingresses.iter().map(Arc::as_ref);
    let existing: Vec<&Ingress> = labeled.filter(|ingress| !names::is_from_app(&ingress.metadata)).collect();
    // The copies remain as they are while the original has no hosts, as after its deletion.
    if original.hosts.is_empty() {
        return;
    }

    let auth_path = same_host_auth_path(annotations);
    let mut desired = BTreeSet::new();
    for source in &original.other_ingresses {
        let paths = selected_paths(context, original, source, auth_path);
        if paths.is_empty() || context.hosts.routed().next().is_none() {
            continue;
        }
        let identity = format!("{} {}", object::uid(&context.app.metadata), object::name(&source.metadata));
        let name = format!("{}-{:.10}", context.name, Digest::of(identity.as_bytes()).to_hex());
        let live = existing.iter().copied().find(|live| object::name(&live.metadata) == name);
        changes.ensure(live, |live| copy(context, &name, source, &paths, live));
        desired.insert(name);
    }
    for live in existing.into_iter().filter(|live| !desired.contains(object::name(&live.metadata))) {
        changes.remove(Some(live));
    }
}

/// The path of an `auth-url` such as `https://$host/oauth2/auth`.
fn same_host_auth_path(annotations: &Annotations) -> Option<&str> {
    let url = annotations.get(&format!("{}auth-url", nginx::PREFIX))?;
    let (_, rest) = url.split_once("://$")?;
    Some(&rest[rest.find('/')?..])
}

/// The paths of `source` that the preview needs, with the preview's Service in place of the original's.
fn selected_paths(
    context: &Context<'_>,
    original: &Original,
    source: &Ingress,
    auth_path: Option<&str>,
) -> Vec<HTTPIngressPath> {
    if is_canary(source) || !served::is_served(source, &context.snapshot.routing.classes) {
        return Vec::new();
    }
    let is_protected = !access_annotations(&source.metadata).is_empty();

    let mut selected = Vec::new();
    for (host, path) in served::paths(source) {
        let text = path.path.as_deref().unwrap_or("/");
        let serves_auth = auth_path.is_some_and(|auth_path| auth_path.starts_with(text));
        // Such a path would take all requests from the preview's own Ingress.
        let is_whole_host = text == "/" && path.path_type != "Exact";
        // An Ingress for a wildcard does not apply to a host that the original's Ingress names.
        let is_same_host = original.hosts.iter().any(|own| own == host);
        if !is_same_host || is_whole_host || !(is_protected || serves_auth) {
            continue;
        }

        let mut path = path.clone();
        if let Some(service) = &mut path.backend.service
            && service.name == original.name
        {
            context.name.clone_into(&mut service.name);
        }
        if !selected.contains(&path) {
            selected.push(path);
        }
    }
    selected
}

fn copy(
    context: &Context<'_>,
    name: &str,
    source: &Ingress,
    paths: &[HTTPIngressPath],
    live: Option<&Ingress>,
) -> Ingress {
    let mut ingress = live.cloned().unwrap_or_else(|| Ingress {
        metadata: names::owned_metadata(context.app, name.to_owned()),
        ..Ingress::default()
    });

    let mut annotations = access_annotations(&source.metadata);
    let own = nginx::annotations(&source.metadata).filter(|(name, _)| *name != "from-to-www-redirect");
    annotations.extend(own.map(|(name, value)| (format!("{}{name}", nginx::PREFIX), value.to_owned())));
    if let Some(times) = object::annotation(&ingress.metadata, CLAIMED_AT) {
        annotations.insert(CLAIMED_AT.to_owned(), times.to_owned());
    }
    ingress.metadata.annotations = (!annotations.is_empty()).then_some(annotations);

    let rules = context.hosts.routed().map(|host| IngressRule {
        host: Some(host.name.clone()),
        http: Some(HTTPIngressRuleValue { paths: paths.to_vec() }),
    });
    ingress.spec = Some(IngressSpec {
        ingress_class_name: Some(CLASS.to_owned()),
        rules: Some(rules.collect()),
        ..IngressSpec::default()
    });
    ingress
}
