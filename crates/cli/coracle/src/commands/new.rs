//! `coracle new`: creates a project from a language's template.

use std::io::ErrorKind;
use std::path::Path;

use anyhow::{Context as _, Result, bail, ensure};
use coracle_build::template::Template;

use crate::cli::NewArgs;
use crate::terminal;

/// Maximum length of an application name, which is also a Service name.
const NAME_BYTES_MAX: usize = 63;

pub(super) fn run(NewArgs { dir, language }: &NewArgs) -> Result<()> {
    let context = || format!("failed to create project {}", dir.display());
    let absolute = std::path::absolute(dir).with_context(context)?;
    let name = absolute.file_name().unwrap_or_default().to_string_lossy();
    ensure!(
        is_valid_name(&name),
        "invalid project name {name:?}: expected lowercase letters, digits and dashes, starting with a letter"
    );
    check_empty(dir).with_context(context)?;

    let template = Template::from(*language);
    for (path, content) in template.files() {
        let path = dir.join(path);
        std::fs::create_dir_all(path.parent().unwrap_or(dir))
            .and_then(|()| std::fs::write(&path, content.replace("{{name}}", &name)))
            .with_context(context)?;
    }

    terminal::note(format_args!("Created project {name}"));
    if matches!(template, Template::Service(_)) {
        terminal::hint(format_args!("build and deploy it with `coracle deploy {} --watch`", dir.display()));
    } else {
        terminal::hint(format_args!("deploy it with `coracle deploy {}`", dir.display()));
        terminal::hint(format_args!("then run a script with `coracle run --app {name} < SCRIPT`"));
    }
    Ok(())
}

fn is_valid_name(name: &str) -> bool {
    name.len() <= NAME_BYTES_MAX
        && name.starts_with(|first: char| first.is_ascii_lowercase())
        && !name.ends_with('-')
        && name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'))
}

/// Accepts a missing directory, or one that is empty apart from a Git repository.
fn check_empty(dir: &Path) -> Result<()> {
    let entries = match std::fs::read_dir(dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };
    for entry in entries {
        if entry?.file_name() != ".git" {
            bail!("the directory is not empty");
        }
    }
    Ok(())
}
