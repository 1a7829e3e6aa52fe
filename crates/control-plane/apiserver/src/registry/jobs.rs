//! Jobs: deletion orphans their pods unless it sets a propagation policy, so clients get a warning.

use crate::registry::options::DeleteOptions;
use crate::registry::strategy::Strategy;

pub(super) struct JobStrategy;

impl Strategy for JobStrategy {
    fn warnings_on_delete(&self, options: &DeleteOptions) -> Vec<String> {
        if options.propagation.is_some() {
            return Vec::new();
        }
        vec![
            "child pods are preserved by default when jobs are deleted; set propagationPolicy=Background to remove \
             them or set propagationPolicy=Orphan to suppress this warning"
                .to_owned(),
        ]
    }
}
