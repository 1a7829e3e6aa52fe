//! The CustomResourceDefinitions of the Gateway API's standard channel, and when they are written. A
//! definition that a user or another controller has installed or replaced is never touched.

use coracle_objects::action::{ResourceType, TargetObject, Write, WrittenPart};
use coracle_objects::gateway::{CLASS, CONTROLLER, GROUP};
use coracle_objects::object::{annotation, name};
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::{Value, json};

use super::objects::GatewayClass;
use super::schema;

/// The Gateway API release of these definitions.
const BUNDLE: &str = "v1.5.1";
const BUNDLE_VERSION: &str = "gateway.networking.k8s.io/bundle-version";
const CHANNEL: &str = "gateway.networking.k8s.io/channel";
/// The bundle that Coracle installed. Applying another over it keeps this annotation, and changes the two above.
const INSTALLED: &str = "gateway.coracle.dev/installed-bundle";
/// The `api-approved.kubernetes.io` URL, which CRDs in a `k8s.io` group require.
const APPROVAL: &str = "https://github.com/kubernetes-sigs/gateway-api/pull/4530";

struct Definition {
    kind: &'static str,
    plural: &'static str,
    short_names: &'static [&'static str],
    /// The served versions; the first is the storage version.
    versions: &'static [&'static str],
    columns: &'static [Column],
}

/// Heading and JSON path.
type Column = (&'static str, &'static str);

const AGE: Column = ("Age", ".metadata.creationTimestamp");
const ACCEPTED: Column = ("Accepted", r#".status.conditions[?(@.type=="Accepted")].status"#);
const PROGRAMMED: Column = ("Programmed", r#".status.conditions[?(@.type=="Programmed")].status"#);
const HOSTNAMES: Column = ("Hostnames", ".spec.hostnames");
const DESCRIPTION: Column = ("Description", ".spec.description");
const CLASS_COLUMNS: &[Column] = &[("Controller", ".spec.controllerName"), ACCEPTED, AGE, DESCRIPTION];
const GATEWAY_COLUMNS: &[Column] =
    &[("Class", ".spec.gatewayClassName"), ("Address", ".status.addresses[*].value"), PROGRAMMED, AGE];

/// In installation order. Gateway is last, so the other kinds exist by the time a client sees a Gateway.
const DEFINITIONS: [Definition; 8] = [
    Definition::new("GatewayClass", "gatewayclasses", &["gc"], &["v1", "v1beta1"], CLASS_COLUMNS),
    Definition::new("ReferenceGrant", "referencegrants", &["refgrant"], &["v1beta1", "v1"], &[AGE]),
    Definition::new("BackendTLSPolicy", "backendtlspolicies", &["btlspolicy"], &["v1"], &[AGE]),
    Definition::new("HTTPRoute", "httproutes", &[], &["v1", "v1beta1"], &[HOSTNAMES, AGE]),
    Definition::new("GRPCRoute", "grpcroutes", &[], &["v1"], &[HOSTNAMES, AGE]),
    Definition::new("TLSRoute", "tlsroutes", &[], &["v1"], &[AGE]),
    Definition::new("ListenerSet", "listenersets", &["lset"], &["v1"], &[ACCEPTED, PROGRAMMED, AGE]),
    Definition::new("Gateway", "gateways", &["gtw"], &["v1", "v1beta1"], GATEWAY_COLUMNS),
];

/// The names of the definitions.
pub fn names() -> impl Iterator<Item = String> {
    DEFINITIONS.iter().map(Definition::name)
}

/// Creates the definitions that are not in `existing`, and upgrades those that an older Coracle installed.
/// Each is built lazily: together they take megabytes, which the process would not give back.
pub fn install_or_upgrade(existing: &[ObjectMeta]) -> impl Iterator<Item = Write> + Send {
    DEFINITIONS.iter().filter_map(|definition| {
        let old = existing.iter().find(|old| name(old) == definition.name());
        if old.is_some_and(|old| !is_ours_and_older(old)) {
            return None;
        }
        let schema = schema::parse(include_str!("definitions.txt"), definition.kind);
        let resource = ResourceType::of::<CustomResourceDefinition>();
        let mut object = definition.object(schema);
        Some(match old {
            None => Write::Create { resource, namespace: None, object, outcome_events: None },
            Some(old) => {
                object["metadata"]["resourceVersion"] = json!(old.resource_version);
                let target = TargetObject { resource, namespace: None, name: definition.name() };
                Write::Update { target, part: WrittenPart::Main, object }
            }
        })
    })
}

/// Creates the GatewayClass that comes with the gateway.
#[must_use]
pub fn create_class() -> Write {
    let resource = ResourceType::of::<GatewayClass>();
    let object = json!({
        "apiVersion": resource.api_version(), "kind": resource.kind, "metadata": { "name": CLASS },
        "spec": { "controllerName": CONTROLLER, "description": "The gateway that runs on each node" },
    });
    Write::Create { resource, namespace: None, object, outcome_events: None }
}

fn is_ours_and_older(definition: &ObjectMeta) -> bool {
    let numbers = |version: &str| -> Vec<u32> {
        version.trim_start_matches('v').split('.').map_while(|number| number.parse().ok()).collect()
    };
    annotation(definition, INSTALLED).is_some_and(|installed| {
        annotation(definition, BUNDLE_VERSION) == Some(installed)
            && annotation(definition, CHANNEL) == Some("standard")
            && numbers(installed) < numbers(BUNDLE)
    })
}

impl Definition {
    const fn new(
        kind: &'static str,
        plural: &'static str,
        short_names: &'static [&'static str],
        versions: &'static [&'static str],
        columns: &'static [Column],
    ) -> Self {
        Self { kind, plural, short_names, versions, columns }
    }

    fn name(&self) -> String {
        format!("{}.{GROUP}", self.plural)
    }

    fn object(&self, mut schema: Value) -> Value {
        for (field, type_) in [("apiVersion", "string"), ("kind", "string"), ("metadata", "object")] {
            schema["properties"][field] = json!({ "type": type_ });
        }
        let has_status = schema["properties"].get("status").is_some();
        let column = |column: &Column| {
            let type_ = if *column == AGE { "date" } else { "string" };
            let priority = u8::from(*column == DESCRIPTION);
            json!({ "name": column.0, "jsonPath": column.1, "type": type_, "priority": priority })
        };
        let version = |(index, name): (usize, &&str)| {
            json!({
                "name": name, "served": true, "storage": index == 0,
                "schema": { "openAPIV3Schema": schema },
                "subresources": if has_status { json!({ "status": {} }) } else { json!({}) },
                "additionalPrinterColumns": self.columns.iter().map(column).collect::<Value>(),
            })
        };
        let mut object = json!({
            "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
            "metadata": { "name": self.name(), "annotations": {
                "api-approved.kubernetes.io": APPROVAL, BUNDLE_VERSION: BUNDLE, CHANNEL: "standard", INSTALLED: BUNDLE,
            }},
            "spec": {
                "group": GROUP,
                "scope": if self.kind == "GatewayClass" { "Cluster" } else { "Namespaced" },
                "names": {
                    "kind": self.kind, "plural": self.plural, "shortNames": self.short_names,
                    "categories": ["gateway-api"],
                },
            },
        });
        object["spec"]["versions"] = self.versions.iter().enumerate().map(version).collect();
        if self.kind == "BackendTLSPolicy" {
            object["metadata"]["labels"] = json!({ "gateway.networking.k8s.io/policy": "Direct" });
        }
        object
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_only_missing_or_outdated_managed_crds() {
        let table = [
            ("ours, current", Some(BUNDLE), BUNDLE, "standard", None),
            ("ours, older", Some("v1.4.10"), "v1.4.10", "standard", Some("update")),
            ("of a newer Coracle", Some("v1.10.0"), "v1.10.0", "standard", None),
            ("a newer one applied over ours", Some("v1.4.0"), "v1.6.0", "standard", None),
            ("an experimental one applied over ours", Some("v1.4.0"), "v1.4.0", "experimental", None),
            ("the user's older one", None, "v1.2.0", "standard", None),
        ];
        for (case, installed, bundle, channel, verb) in table {
            let mut annotations = json!({ BUNDLE_VERSION: bundle, CHANNEL: channel });
            if let Some(installed) = installed {
                annotations[INSTALLED] = installed.into();
            }
            let meta =
                |name| serde_json::from_value(json!({ "name": name, "annotations": annotations })).unwrap();
            let existing: Vec<_> = names().skip(1).map(meta).collect();
            let verbs: Vec<_> = install_or_upgrade(&existing).map(|write| write.verb()).collect();
            let expected: Vec<_> = ["create"].into_iter().chain([verb; 7].into_iter().flatten()).collect();
            assert_eq!(verbs, expected, "{case}");
        }
    }

    #[test]
    fn all_schema_types_and_defaults_resolve() {
        for write in install_or_upgrade(&[]) {
            let Write::Create { object, .. } = &write else { panic!("{write:?}") };
            assert!(!object.to_string().contains(":null"), "{object}");
        }
    }
}
