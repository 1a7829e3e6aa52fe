//! The sources of the `coracle:` and `node:` modules, and the bundler setup that adds them to an application.

use std::path::Path;

use anyhow::{Context as _, Result};

use crate::tool;

const FILES: [(&str, &str); 8] = [
    ("bundler.mjs", include_str!("../../../../languages/javascript/modules/bundler.mjs")),
    ("fs.js", include_str!("../../../../languages/javascript/modules/fs.js")),
    ("kdf.js", include_str!("../../../../languages/javascript/modules/kdf.js")),
    ("kv.js", include_str!("../../../../languages/javascript/modules/kv.js")),
    ("process.js", include_str!("../../../../languages/javascript/modules/process.js")),
    ("sqlite.js", include_str!("../../../../languages/javascript/modules/sqlite.js")),
    ("values.js", include_str!("../../../../languages/javascript/modules/values.js")),
    ("web.js", include_str!("../../../../languages/javascript/modules/web.js")),
];

/// Writes the directory `modules` in `work`.
pub(crate) fn generate(work: &Path) -> Result<()> {
    let dir = work.join("modules");
    std::fs::create_dir_all(&dir).with_context(|| format!("failed to create {}", dir.display()))?;
    FILES.into_iter().try_for_each(|(name, source)| tool::generate(&dir, name, source).map(drop))
}
