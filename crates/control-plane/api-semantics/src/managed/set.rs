//! Sets of paths, as trees: what a manager owns, what a change added.
//!
//! A node is a member of the set, or only leads to members below it, or both. Nodes are sorted by
//! their element and no node is empty, so equal sets are equal trees and the operations are merges
//! of sorted lists.

use std::cmp::Ordering;
use std::fmt;

use coracle_api::excerpt::{CAUSES_MAX, NAME_BYTES_MAX, shorten};
use serde::de::{Deserialize, Deserializer, Error, IgnoredAny, MapAccess, Visitor};
use serde_json::Value;

use super::element::PathElement;

/// The initial capacity for a serialized set; few are longer.
const TEXT_BYTES: usize = 512;

/// A set of paths.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct FieldSet(Vec<PathNode>);

/// An element of a path, whether the path that ends here is a member, and what is below.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PathNode {
    pub(super) element: PathElement,
    pub(super) member: bool,
    pub(super) children: FieldSet,
}

/// What a set has at one path: nothing, the path itself, paths below it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Branch {
    pub(super) member: bool,
    pub(super) children: FieldSet,
}

impl PathNode {
    /// How nodes of one level are sorted.
    fn order(&self, other: &Self) -> Ordering {
        self.element.cmp(&other.element)
    }
}

impl Branch {
    /// The path itself and nothing below.
    pub(super) fn leaf() -> Self {
        Self { member: true, children: FieldSet::default() }
    }

    pub(super) fn is_empty(&self) -> bool {
        !self.member && self.children.is_empty()
    }
}

impl FieldSet {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn nodes(&self) -> &[PathNode] {
        &self.0
    }

    /// Appends a branch whose element sorts behind all others; an empty one is left out.
    pub(super) fn push(&mut self, element: impl Into<PathElement>, branch: Branch) {
        if !branch.is_empty() {
            self.0.push(PathNode {
                element: element.into(),
                member: branch.member,
                children: branch.children,
            });
        }
    }

    /// Builds a set from unordered nodes, merging those with equal elements. Must cost no more than sorting,
    /// since a list may be as long as a request.
    fn from_unsorted(mut nodes: Vec<PathNode>) -> Self {
        nodes.sort_by(PathNode::order);
        nodes.dedup_by(|next, last| {
            let is_same = next.element == last.element;
            if is_same {
                last.member |= next.member;
                last.children =
                    std::mem::take(&mut last.children).into_union(std::mem::take(&mut next.children));
            }
            is_same
        });
        Self(nodes)
    }

    /// The set that contains only this field path.
    pub(super) fn from_path<S: AsRef<str>>(path: &[S]) -> Self {
        let mut set = Self::default();
        if let Some((first, rest)) = path.split_first() {
            let branch = Branch { member: rest.is_empty(), children: Self::from_path(rest) };
            set.push(PathElement::Field(first.as_ref().to_owned().into()), branch);
        }
        set
    }

    /// The node at an element.
    pub(super) fn find(&self, element: &PathElement) -> Option<&PathNode> {
        self.0.binary_search_by(|node| node.element.cmp(element)).ok().map(|at| &self.0[at])
    }

    /// Binary-searches for the node of a field.
    fn field(&self, name: &str) -> Result<usize, usize> {
        self.0.binary_search_by(|node| node.element.cmp_field(name))
    }

    /// Whether a path of fields is a member.
    pub(super) fn contains_path<S: AsRef<str>>(&self, path: &[S]) -> bool {
        let Some((first, rest)) = path.split_first() else { return false };
        match self.field(first.as_ref()).map(|at| &self.0[at]) {
            Ok(node) if rest.is_empty() => node.member,
            Ok(node) => node.children.contains_path(rest),
            Err(_) => false,
        }
    }

    /// The union of both sets, consuming them.
    pub(super) fn into_union(self, other: Self) -> Self {
        match (self.is_empty(), other.is_empty()) {
            (true, _) => return other,
            (_, true) => return self,
            _ => {}
        }
        let mut out = Vec::with_capacity(self.0.len().max(other.0.len()));
        for pair in merge_join(self.0, other.0, PathNode::order) {
            match pair {
                (Some(a), Some(b)) => out.push(PathNode {
                    element: a.element,
                    member: a.member || b.member,
                    children: a.children.into_union(b.children),
                }),
                (one, None) | (None, one) => out.extend(one),
            }
        }
        Self(out)
    }

    /// Like [`FieldSet::into_union`], but borrows both.
    pub(super) fn union(&self, other: &Self) -> Self {
        self.clone().into_union(other.clone())
    }

    /// Members of this that are not members of the other.
    pub(super) fn difference(&self, other: &Self) -> Self {
        let mut left = self.clone();
        left.subtract(other);
        left
    }

    /// Removes the members of `other`.
    pub(super) fn subtract(&mut self, other: &Self) {
        let mut others = other.0.iter().peekable();
        self.0.retain_mut(|node| {
            while others.next_if(|other| other.element < node.element).is_some() {}
            if let Some(other) = others.next_if(|other| other.element == node.element) {
                node.member &= !other.member;
                node.children.subtract(&other.children);
            }
            node.member || !node.children.is_empty()
        });
    }

    /// A cheap overlap test against a serialized set: `false` if `json` contains none of this set's top-level
    /// keys.
    pub(super) fn may_intersect(&self, json: &str) -> bool {
        self.0.iter().any(|node| {
            let mut key = String::new();
            node.element.write(&mut key);
            json.contains(&key)
        })
    }

    /// Members of both.
    pub(super) fn intersection(&self, other: &Self) -> Self {
        let mut out = Self::default();
        for pair in merge_join(&self.0, &other.0, |a, b| a.order(b)) {
            if let (Some(a), Some(b)) = pair {
                let branch =
                    Branch { member: a.member && b.member, children: a.children.intersection(&b.children) };
                out.push(&a.element, branch);
            }
        }
        out
    }

    /// Removes a field path and everything below it.
    pub(super) fn remove_subtree<S: AsRef<str>>(&mut self, path: &[S]) {
        let Some((first, rest)) = path.split_first() else { return };
        let Ok(at) = self.field(first.as_ref()) else { return };
        if !rest.is_empty() {
            self.0[at].children.remove_subtree(rest);
        }
        if rest.is_empty() || (!self.0[at].member && self.0[at].children.is_empty()) {
            self.0.remove(at);
        }
    }

    /// Removes a field path, but keeps what is below it.
    pub(super) fn remove<S: AsRef<str>>(&mut self, path: &[S]) {
        let Some((first, rest)) = path.split_first() else { return };
        let Ok(at) = self.field(first.as_ref()) else { return };
        if rest.is_empty() {
            self.0[at].member = false;
        } else {
            self.0[at].children.remove(rest);
        }
        if !self.0[at].member && self.0[at].children.is_empty() {
            self.0.remove(at);
        }
    }

    /// Returns the members at or below one of `paths`; `*` matches any element.
    pub(super) fn restricted_to(&self, paths: &[&[&str]]) -> Self {
        let mut out = Self::default();
        for node in &self.0 {
            let rest: Vec<&[&str]> = paths
                .iter()
                .filter_map(|path| path.split_first())
                .filter(|(first, _)| match &node.element {
                    _ if **first == "*" => true,
                    PathElement::Field(name) => name == **first,
                    _ => false,
                })
                .map(|(_, rest)| rest)
                .collect();
            if rest.iter().any(|rest| rest.is_empty()) {
                out.0.push(node.clone());
            } else if !rest.is_empty() {
                out.push(
                    &node.element,
                    Branch { member: false, children: node.children.restricted_to(&rest) },
                );
            }
        }
        out
    }

    /// The first [`CAUSES_MAX`] members as conflicts name them: those of one level before those below.
    pub(super) fn paths(&self) -> Vec<String> {
        let mut out = Vec::new();
        self.collect_paths("", &mut out);
        out
    }

    /// The number of members.
    pub(super) fn member_count(&self) -> usize {
        self.0.iter().map(|node| usize::from(node.member) + node.children.member_count()).sum()
    }

    fn collect_paths(&self, prefix: &str, out: &mut Vec<String>) {
        let prefix = shorten(prefix, NAME_BYTES_MAX);
        let members = self.0.iter().filter(|n| n.member).take(CAUSES_MAX - out.len());
        out.extend(members.map(|n| format!("{prefix}{}", n.element)));
        for node in self.0.iter().filter(|n| !n.children.is_empty()) {
            node.children.collect_paths(&format!("{prefix}{}", node.element), out);
        }
    }

    /// Serializes the set as `FieldsV1` JSON.
    pub(super) fn to_json(&self) -> String {
        let mut out = String::with_capacity(TEXT_BYTES);
        self.write(false, &mut out);
        out
    }

    /// Appends the JSON of what is below a path, which itself may be a member.
    fn write(&self, member: bool, out: &mut String) {
        let has_dot = member && !self.is_empty();
        out.push_str(if has_dot { r#"{".":{}"# } else { "{" });
        for (at, node) in self.0.iter().enumerate() {
            if has_dot || at > 0 {
                out.push(',');
            }
            node.element.write(out);
            out.push(':');
            node.children.write(node.member, out);
        }
        out.push('}');
    }

    /// Parses `FieldsV1`, given as an object or a string of JSON; `None` if invalid.
    pub(super) fn decode(fields: &Value) -> Option<Self> {
        let branch = match fields {
            Value::String(text) => serde_json::from_str(text).or_else(|error| {
                Branch::deserialize(crate::decode::stored_if_too_deep(text.as_bytes(), error)?)
            }),
            fields => Branch::deserialize(fields),
        };
        branch.ok().map(|branch| branch.children)
    }
}

impl<'de> Deserialize<'de> for Branch {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Members;

        impl<'de> Visitor<'de> for Members {
            type Value = Branch;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a set of fields")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Branch, A::Error> {
                let mut children = Vec::new();
                let mut has_dot = false;
                while let Some(Step(element)) = map.next_key()? {
                    match element {
                        Some(element) => {
                            let branch: Branch = map.next_value()?;
                            children.push(PathNode {
                                element,
                                member: branch.member,
                                children: branch.children,
                            });
                        }
                        None => {
                            map.next_value::<IgnoredAny>()?;
                            has_dot = true;
                        }
                    }
                }
                Ok(Branch {
                    member: has_dot || children.is_empty(),
                    children: FieldSet::from_unsorted(children),
                })
            }
        }

        deserializer.deserialize_map(Members)
    }
}

/// A `FieldsV1` key; `None` for `.`, the path itself.
struct Step(Option<PathElement>);

impl<'de> Deserialize<'de> for Step {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Text;

        impl Visitor<'_> for Text {
            type Value = Step;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a field path element")
            }

            fn visit_str<E: Error>(self, text: &str) -> Result<Step, E> {
                if text == "." {
                    return Ok(Step(None));
                }
                let element = PathElement::parse(text);
                element
                    .map(|element| Step(Some(element)))
                    .ok_or_else(|| E::custom("invalid field path element"))
            }
        }

        deserializer.deserialize_str(Text)
    }
}

/// Iterates over two sorted sequences, pairing up equal items.
pub(super) fn merge_join<T>(
    a: impl IntoIterator<Item = T>,
    b: impl IntoIterator<Item = T>,
    order: impl Fn(&T, &T) -> Ordering,
) -> impl Iterator<Item = (Option<T>, Option<T>)> {
    let mut a = a.into_iter().peekable();
    let mut b = b.into_iter().peekable();
    std::iter::from_fn(move || {
        let order = match (a.peek(), b.peek()) {
            (Some(x), Some(y)) => order(x, y),
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
            (None, None) => return None,
        };
        Some(match order {
            Ordering::Less => (a.next(), None),
            Ordering::Greater => (None, b.next()),
            Ordering::Equal => (a.next(), b.next()),
        })
    })
}

#[cfg(test)]
impl FieldSet {
    /// The set as a `FieldsV1` value.
    pub(super) fn encode(&self) -> Value {
        serde_json::from_str(&self.to_json()).unwrap()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn set(fields: Value) -> FieldSet {
        FieldSet::decode(&fields).unwrap()
    }

    #[test]
    fn sets_round_trip_through_storage() {
        let fields = json!({"f:data": {".": {}, "f:a": {}}, "f:spec": {"f:ports": {"k:{\"port\":80}": {".": {}, "f:port": {}}},
            "f:tags": {"v:\"x\"": {}}}});
        assert_eq!(set(fields.clone()).encode(), fields);
        assert!(set(json!({})).is_empty());
        assert_eq!(FieldSet::decode(&json!({"data": {}})), None);
        assert_eq!(FieldSet::decode(&json!([])), None);
    }

    #[test]
    fn sorts_and_merges_duplicate_nodes() {
        let text = r#"{"f:b":{},"v:1":{},"f:a":{"f:x":{}},"f:b":{"f:z":{},"f:y":{}}}"#;
        let want = r#"{"f:a":{"f:x":{}},"f:b":{".":{},"f:y":{},"f:z":{}},"v:1":{}}"#;
        assert_eq!(set(text.into()).to_json(), want);
    }

    #[test]
    fn set_operations_consider_only_members() {
        let a = set(json!({"f:data": {".": {}, "f:a": {}, "f:b": {}}, "f:x": {}}));
        let b = set(json!({"f:data": {"f:b": {}, "f:c": {}}, "f:y": {}}));
        let rows = [
            (
                a.union(&b),
                json!({"f:data": {".": {}, "f:a": {}, "f:b": {}, "f:c": {}}, "f:x": {}, "f:y": {}}),
            ),
            (a.difference(&b), json!({"f:data": {".": {}, "f:a": {}}, "f:x": {}})),
            (b.difference(&a), json!({"f:data": {"f:c": {}}, "f:y": {}})),
            (a.intersection(&b), json!({"f:data": {"f:b": {}}})),
        ];
        for (got, want) in rows {
            assert_eq!(got.encode(), want);
        }
        assert_eq!(a.paths(), [".data", ".x", ".data.a", ".data.b"]);
    }

    #[test]
    fn removes_and_retains_subtrees() {
        let mut a = set(json!({"f:metadata": {"f:labels": {".": {}, "f:a": {}}}, "f:status": {"f:x": {}}}));
        a.remove_subtree(&["status"]);
        a.remove_subtree(&["metadata", "annotations"]);
        assert_eq!(a.encode(), json!({"f:metadata": {"f:labels": {".": {}, "f:a": {}}}}));
        a.remove(&["metadata", "labels"]);
        assert_eq!(a.encode(), json!({"f:metadata": {"f:labels": {"f:a": {}}}}));
        let b = set(
            json!({"f:spec": {"f:c": {"k:{\"n\":1}": {".": {}, "f:resources": {"f:x": {}}}}, "f:d": {}}}),
        );
        let only = b.restricted_to(&[&["spec", "c", "*", "resources"]]);
        assert_eq!(only.encode(), json!({"f:spec": {"f:c": {"k:{\"n\":1}": {"f:resources": {"f:x": {}}}}}}));
    }
}
