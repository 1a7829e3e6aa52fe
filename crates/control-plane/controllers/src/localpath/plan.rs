//! The StorageClass of [`coracle_objects::storage::local_path`]. It is created when a node with local storage appears,
//! so a cluster without nodes has none. If deleted, it is not recreated until the next start.

use std::sync::Arc;

use coracle_objects::action::{Plan, Write};
use coracle_objects::object;
use coracle_objects::storage::is_default_class;
use coracle_objects::storage::local_path;
use jiff::Timestamp;
use k8s_openapi::api::storage::v1::StorageClass;

/// What the decision depends on.
#[derive(Clone, Debug, Default)]
pub struct Snapshot {
    /// Every class.
    pub classes: Vec<Arc<StorageClass>>,
}

/// Plans the creation of the class.
#[must_use]
pub fn plan(snapshot: &Snapshot, _now: Timestamp) -> Plan {
    let mut plan = Plan::default();
    let named = |class: &Arc<StorageClass>| object::name(&class.metadata) == local_path::CLASS;
    if !snapshot.classes.iter().any(named) {
        let is_default = !snapshot.classes.iter().any(|class| is_default_class(class));
        plan.write(Write::create(&local_path::class(is_default)));
    }
    plan
}

#[cfg(test)]
mod tests {
    use coracle_objects::storage::DEFAULT_CLASS;

    use super::*;
    use crate::testing::at;

    #[test]
    fn class_is_default_unless_another_default_exists() {
        let created = |classes: Vec<StorageClass>| {
            let classes = classes.into_iter().map(Arc::new).collect();
            let plan = plan(&Snapshot { classes }, at(1));
            plan.writes().next().map(|write| match write {
                Write::Create { object, .. } => object["metadata"]["annotations"][DEFAULT_CLASS].clone(),
                other => panic!("{other:?}"),
            })
        };
        assert_eq!(created(vec![]), Some("true".into()));
        let mut own = local_path::class(true);
        assert_eq!(created(vec![own.clone()]), None);
        own.metadata.name = Some("other".into());
        assert_eq!(created(vec![own]), Some("false".into()));
    }
}
