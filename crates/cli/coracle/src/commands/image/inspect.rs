//! `coracle image inspect`.

use std::path::Path;

use anyhow::{Context as _, Result, bail};
use coracle_images::{ModuleReport, Puller};
use serde_json::{Value, json};

use super::print_line;

pub(super) fn run(puller: &Puller, reference: &str) -> Result<()> {
    let store = puller.store();
    let details = match store.resolve(reference) {
        Some(found) => {
            let image = store.image(&found)?;
            let mut modules = Vec::new();
            for module in &image.modules {
                let mut report = module_report(&store.module(&module.digest)?)?;
                report["path"] = json!(module.path);
                report["digest"] = json!(module.digest);
                modules.push(report);
            }
            json!({
                "id": found.id,
                "tags": found.repo_tags,
                "digests": found.repo_digests,
                "size": found.size,
                "platform": image.platform,
                "config": image.run,
                "modules": modules,
            })
        }
        None if Path::new(reference).is_file() => {
            module_report(&std::fs::read(reference).with_context(|| format!("failed to read {reference}"))?)?
        }
        None => bail!("no image or file named {reference}"),
    };
    print_line(&serde_json::to_string_pretty(&details)?)
}

fn module_report(module: &[u8]) -> Result<Value> {
    let report =
        ModuleReport::of(module).map_err(|error| anyhow::anyhow!("invalid WebAssembly module: {error}"))?;
    let unimplemented: Vec<_> =
        report.imports.iter().filter(|name| coracle_wasi::is_unimplemented(name)).collect();
    let mut details = serde_json::to_value(&report)?;
    if !unimplemented.is_empty() {
        details["unimplementedImports"] = json!(unimplemented);
    }
    Ok(details)
}
