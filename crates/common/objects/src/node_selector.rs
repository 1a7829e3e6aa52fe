//! Matches nodes against a pod's `nodeSelector` and node affinity.

use coracle_api::selector::Operator;
use k8s_openapi::api::core::v1::{Node, NodeSelector, NodeSelectorRequirement, NodeSelectorTerm, PodSpec};

/// The only field that a term may match.
const NAME_FIELD: &str = "metadata.name";

/// Whether the node satisfies everything that the pod requires of it.
pub fn matches_required(spec: &PodSpec, node: &Node) -> bool {
    let selected =
        spec.node_selector.iter().flatten().all(|(key, value)| label(node, key) == Some(value.as_str()));
    selected && required(spec).is_none_or(|selector| matches_any(selector, node))
}

/// Whether the node satisfies one term.
pub fn matches_term(term: &NodeSelectorTerm, node: &Node) -> bool {
    let labels = term.match_expressions.as_deref().unwrap_or_default();
    let fields = term.match_fields.as_deref().unwrap_or_default();
    if labels.is_empty() && fields.is_empty() {
        // An empty term matches no node.
        return false;
    }
    let field = |key: &str| if key == NAME_FIELD { node.metadata.name.as_deref() } else { None };
    labels.iter().all(|rule| matches_requirement(rule, label(node, &rule.key)))
        && fields.iter().all(|rule| matches_requirement(rule, field(&rule.key)))
}

/// The only nodes that can match, if every term lists them by name. DaemonSet pods are pinned this way, so
/// other nodes can be skipped.
pub fn named_nodes(spec: &PodSpec) -> Option<Vec<&str>> {
    let terms = &required(spec)?.node_selector_terms;
    let mut names = Vec::new();
    for term in terms {
        let mut fields = term.match_fields.iter().flatten();
        let rule = fields.find(|rule| rule.key == NAME_FIELD && rule.operator == "In")?;
        names.extend(rule.values.iter().flatten().map(String::as_str));
    }
    names.sort_unstable();
    names.dedup();
    Some(names)
}

fn required(spec: &PodSpec) -> Option<&NodeSelector> {
    let affinity = spec.affinity.as_ref()?.node_affinity.as_ref()?;
    affinity.required_during_scheduling_ignored_during_execution.as_ref()
}

fn label<'a>(node: &'a Node, key: &str) -> Option<&'a str> {
    node.metadata.labels.as_ref()?.get(key).map(String::as_str)
}

/// Whether the node satisfies one of the alternatives.
pub fn matches_any(selector: &NodeSelector, node: &Node) -> bool {
    selector.node_selector_terms.iter().any(|term| matches_term(term, node))
}

fn matches_requirement(rule: &NodeSelectorRequirement, value: Option<&str>) -> bool {
    let operator = Operator::from_name(&rule.operator);
    operator.is_some_and(|operator| operator.matches(value, rule.values.as_deref().unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use coracle_test_support::builders::{MakeNode, MakePod};

    use super::*;

    fn fits(pod: MakePod) -> bool {
        let node = MakeNode::new("a").label("zone", "east").label("cores", "8").arc();
        matches_required(pod.obj().spec.as_ref().unwrap(), &node)
    }

    #[test]
    fn selectors_and_operators() {
        assert!(fits(MakePod::new("p")));
        assert!(fits(MakePod::new("p").node_selector("zone", "east")));
        assert!(!fits(MakePod::new("p").node_selector("zone", "west")));
        assert!(!fits(MakePod::new("p").node_selector("other", "")));
        let cases: [(&str, &str, &[&str], bool); 12] = [
            ("zone", "In", &["west", "east"], true),
            ("zone", "In", &["west"], false),
            ("zone", "NotIn", &["west"], true),
            ("none", "NotIn", &["west"], true),
            ("zone", "Exists", &[], true),
            ("none", "Exists", &[], false),
            ("none", "DoesNotExist", &[], true),
            ("cores", "Gt", &["7"], true),
            ("cores", "Gt", &["8"], false),
            ("cores", "Lt", &["9"], true),
            ("zone", "Lt", &["9"], false),
            ("zone", "Near", &["east"], false),
        ];
        for (key, operator, values, expected) in cases {
            let pod = MakePod::new("p").node_affinity(&[(key, operator, values)]);
            assert_eq!(fits(pod), expected, "{key} {operator} {values:?}");
        }
    }

    #[test]
    fn terms_are_ored_and_requirements_are_anded() {
        let east: (&str, &str, &[&str]) = ("zone", "In", &["east"]);
        let none: (&str, &str, &[&str]) = ("none", "Exists", &[]);
        assert!(!fits(MakePod::new("p").node_affinity(&[east, none])));
        assert!(fits(MakePod::new("p").node_affinity(&[none]).node_affinity(&[east])));
        assert!(!fits(MakePod::new("p").node_affinity(&[])));
    }

    #[test]
    fn node_names_are_known_only_if_every_term_lists_them() {
        let names = |pod: MakePod| {
            let pod = pod.obj();
            let names = named_nodes(pod.spec.as_ref().unwrap());
            names.map(|names| names.join(" "))
        };
        assert_eq!(names(MakePod::new("p")), None);
        let daemon = MakePod::new("p").on_named_nodes(&["b", "a"]);
        assert_eq!(names(daemon.clone()), Some("a b".to_owned()));
        assert_eq!(names(daemon.node_affinity(&[("zone", "Exists", &[])])), None);
        assert!(fits(MakePod::new("p").on_named_nodes(&["a"])));
        assert!(!fits(MakePod::new("p").on_named_nodes(&["b"])));
    }
}
