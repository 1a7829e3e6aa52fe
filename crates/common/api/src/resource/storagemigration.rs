//! Group `storagemigration.k8s.io`: its rows of the resource table.

use super::Resource;
use super::build::cluster;

/// The rows.
pub(super) fn rows() -> Vec<Resource> {
    vec![
        cluster(
            "storagemigration.k8s.io",
            "v1",
            "storageversionmigrations",
            "storageversionmigration",
            "StorageVersionMigration",
        )
        .status()
        .columns(&[
            ("Name", "string", "name", 0),
            ("Resource", "string", "", 0),
            ("Status", "string", "", 0),
        ]),
    ]
}
