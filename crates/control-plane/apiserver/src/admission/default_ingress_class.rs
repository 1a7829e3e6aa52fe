//! DefaultIngressClass: an Ingress that names no class gets the one that is marked as default.

use coracle_api::meta;
use coracle_api::status::Status;
use futures::future::BoxFuture;
use serde_json::{Value, json};

use crate::admission::{Attributes, Handles, Operation, Plugin, default_class, get_or_insert};

const GROUP: &str = "networking.k8s.io";
/// The annotation that marks the default class.
const DEFAULT_ANNOTATION: &str = "ingressclass.kubernetes.io/is-default-class";
/// The legacy annotation that preceded `spec.ingressClassName`.
const CLASS_ANNOTATION: &str = "kubernetes.io/ingress.class";

/// The plugin.
pub(super) struct DefaultIngressClass;

impl Plugin for DefaultIngressClass {
    fn handles(&self, attributes: &Attributes<'_>) -> bool {
        attributes.is(Operation::Create, GROUP, "ingresses")
    }

    fn admit<'a>(
        &'a self,
        _attributes: &'a Attributes<'_>,
        ingress: &'a mut Value,
        handles: &'a Handles,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async move {
            let named = ingress.pointer("/spec/ingressClassName").is_some_and(|name| !name.is_null());
            if named || meta::annotation(ingress, CLASS_ANNOTATION).is_some() {
                return Ok(());
            }
            if let Some(name) = default_class(handles, GROUP, "ingressclasses", DEFAULT_ANNOTATION).await?
                && let Some(spec) = get_or_insert(ingress, "spec", json!({}))
            {
                spec["ingressClassName"] = json!(name);
            }
            Ok(())
        })
    }
}
