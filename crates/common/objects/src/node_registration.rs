//! The name, labels and taints that a node can register with.

use coracle_api::names;
use k8s_openapi::api::core::v1::Taint;

/// Reserved labels that nodes may set on themselves.
const KUBELET_LABELS: [&str; 11] = [
    "kubernetes.io/hostname",
    "kubernetes.io/os",
    "kubernetes.io/arch",
    "beta.kubernetes.io/os",
    "beta.kubernetes.io/arch",
    "beta.kubernetes.io/instance-type",
    "node.kubernetes.io/instance-type",
    "topology.kubernetes.io/zone",
    "topology.kubernetes.io/region",
    "failure-domain.beta.kubernetes.io/zone",
    "failure-domain.beta.kubernetes.io/region",
];
/// Reserved label prefixes that nodes may use.
const KUBELET_LABEL_PREFIXES: [&str; 2] = ["kubelet.kubernetes.io", "node.kubernetes.io"];
/// How many of [`KUBELET_LABELS`], from the start, the kubelet derives from its name and machine.
const DERIVED_LABELS: usize = 5;

/// The text is not a valid value of `--node-label` or `--node-taint`.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct ParseError(String);

/// Whether a Node can have this name.
#[must_use]
pub fn is_node_name(name: &str) -> bool {
    names::dns1123_subdomain(name).is_empty()
}

/// Whether a node may set this label on itself.
#[must_use]
pub fn may_set_label(key: &str) -> bool {
    if key == crate::device::LABEL {
        return false;
    }
    let Some((domain, _)) = key.split_once('/') else { return true };
    let within = |parent: &str| domain == parent || domain.ends_with(&format!(".{parent}"));
    let is_reserved = within("kubernetes.io") || within("k8s.io");
    !is_reserved
        || KUBELET_LABELS.contains(&key)
        || KUBELET_LABEL_PREFIXES.iter().any(|prefix| within(prefix))
}

/// Parses `KEY=VALUE` for a node to set on itself.
///
/// # Errors
/// If the label is invalid, or a node may not choose it.
pub fn parse_label(text: &str) -> Result<(String, String), ParseError> {
    let (key, value) = parse_granted_label(text)?;
    if !may_set_label(&key) {
        return Err(ParseError(format!(
            "the label {key} is reserved for administrators, who can set it with `kubectl label node`"
        )));
    }
    Ok((key, value))
}

/// Parses `KEY=VALUE` for a join token, which may set reserved labels.
///
/// # Errors
/// If the label is invalid, or is set in another way.
pub fn parse_granted_label(text: &str) -> Result<(String, String), ParseError> {
    let (key, value) = text.split_once('=').ok_or_else(|| ParseError("expected KEY=VALUE".to_owned()))?;
    validate(key, value)?;
    let problem = if key == crate::autonomy::LABEL {
        "is set by --autonomous"
    } else if key == crate::device::LABEL {
        "is set by `coracle join-token create --device`"
    } else if KUBELET_LABELS[..DERIVED_LABELS].contains(&key) {
        "is set automatically"
    } else {
        return Ok((key.to_owned(), value.to_owned()));
    };
    Err(ParseError(format!("the label {key} {problem}")))
}

/// Parses the name of a namespace.
///
/// # Errors
/// If it is not a DNS label.
pub fn parse_namespace(text: &str) -> Result<String, ParseError> {
    let problems = names::dns1123_label(text);
    if problems.is_empty() { Ok(text.to_owned()) } else { Err(ParseError(problems.join("; "))) }
}

/// Parses `KEY[=VALUE]:EFFECT`.
///
/// # Errors
/// If the taint is invalid.
pub fn parse_taint(text: &str) -> Result<Taint, ParseError> {
    let Some((pair, effect @ ("NoSchedule" | "PreferNoSchedule" | "NoExecute"))) = text.split_once(':')
    else {
        let expected = "expected KEY[=VALUE]:EFFECT with NoSchedule, PreferNoSchedule or NoExecute";
        return Err(ParseError(expected.to_owned()));
    };
    let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
    validate(key, value)?;
    let value = (!value.is_empty()).then(|| value.to_owned());
    Ok(Taint { key: key.to_owned(), value, effect: effect.to_owned(), time_added: None })
}

/// Appends the `requested` taints to `taints`, except those whose key and effect are already there.
pub fn add_taints(taints: &mut Option<Vec<Taint>>, requested: &[Taint]) {
    for taint in requested {
        let taints = taints.get_or_insert_default();
        if !taints.iter().any(|other| other.key == taint.key && other.effect == taint.effect) {
            taints.push(taint.clone());
        }
    }
}

fn validate(key: &str, value: &str) -> Result<(), ParseError> {
    let problems = [names::qualified_name(key), names::label_value(value)].concat();
    if problems.is_empty() { Ok(()) } else { Err(ParseError(problems.join("; "))) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_only_labels_and_taints_that_can_be_registered() {
        for text in ["a=b", "a=", "topology.kubernetes.io/zone=b"] {
            assert!(parse_label(text).is_ok(), "{text}");
        }
        for text in ["a", "=b", "a=b c", "node-role.kubernetes.io/a=", "kubernetes.io/os=a"] {
            assert!(parse_label(text).is_err(), "{text}");
        }
        assert_eq!(parse_taint("a=b:NoExecute").unwrap().value.as_deref(), Some("b"));
        assert_eq!(parse_taint("a:NoSchedule").unwrap().value, None);
        for text in ["a=b", "a=b:Never", ":NoSchedule"] {
            assert!(parse_taint(text).is_err(), "{text}");
        }
    }
}
