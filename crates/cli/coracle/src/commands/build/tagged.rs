//! `coracle build --tag`: stores an application as an image, in place of `docker build`.

use std::io::ErrorKind;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use coracle_build::dockerfile::FinalStage;
use coracle_build::files::Files;
use coracle_hint::{Message, WithHint as _};
use coracle_images::{AppImage, AppKind, Bundle, ImageSettings, PROGRAMS_LABEL, ROOT_OWNED_LABEL, Selector};

use crate::cli::BuildImageArgs;
use crate::commands::image::built;
use crate::terminal;

/// The program path in a container's arguments. It names no file, so it selects the image's module.
const ENTRYPOINT_DEFAULT: &str = "/app.wasm";

/// Reports how the build differs from Docker's.
pub(super) fn announce(ignored_flags: &[String]) {
    terminal::note("Coracle compiles the source code to WebAssembly, and does not run the Dockerfile");
    if !ignored_flags.is_empty() {
        let message = Message::new(format!("ignoring {}", ignored_flags.join(", ")));
        terminal::warning(
            message.hint("see `coracle build --help` for the options that configure the build"),
        );
    }
}

/// Lists the files that `--copy` selects. As with Docker's `COPY`, a directory stands for its contents.
pub(super) fn copied(dir: &Path, copies: &[String]) -> Result<Files> {
    let selector = Selector::new(dir, &[])?;
    let mut files = Files::new();
    let mut listed = Vec::new();
    for copy in copies.iter().map(String::as_str).filter(|copy| !copy.is_empty()) {
        let (source, target) = copy.split_once(':').unwrap_or((copy, copy));
        ensure!(!source.is_empty() && !target.is_empty(), "invalid --copy {copy}: expected SOURCE[:PATH]");
        let found = selector.all(&dir.join(source))?;
        // Naming the whole project does not vouch for its files.
        if dir.join(source).canonicalize()? != selector.base() {
            listed.extend(found.values().cloned());
        }
        for (name, file) in found {
            let is_file_into_dir = name.is_empty() && matches!(target.rsplit('/').next(), Some("" | "."));
            let name =
                if is_file_into_dir { source.rsplit('/').next().unwrap_or(source) } else { name.as_str() };
            let parts: Vec<_> =
                target.split('/').chain([name]).filter(|segment| !matches!(*segment, "" | ".")).collect();
            files.insert(parts.join("/"), file);
        }
    }
    selector.into_warnings().into_iter().for_each(terminal::warning);
    coracle_images::check_files(&files, &listed)
        .context("invalid --copy")
        .hint("pass the files or their subdirectories to --copy")?;
    Ok(files)
}

/// Reads the Dockerfile of the project in `dir`, if it has one.
pub(super) fn final_stage(dir: &Path, arguments: &BuildImageArgs) -> Result<FinalStage> {
    let path = arguments.file.clone().unwrap_or_else(|| dir.join("Dockerfile"));
    let source = if path == Path::new("-") { Path::new("/dev/stdin") } else { &path };
    let text = match coracle_util::text::read(source) {
        Err(error) if error.kind() == ErrorKind::NotFound && arguments.file.is_none() => {
            return Ok(FinalStage::default());
        }
        Ok(text) if text.is_empty() => return Ok(FinalStage::default()),
        text => text.with_context(|| format!("failed to read {}", path.display()))?,
    };
    let target = arguments.target.as_deref();
    let stage = match FinalStage::parse(&text, target) {
        Ok(stage) => stage.with_context(|| {
            format!("{} has no stage named {}", path.display(), target.unwrap_or_default())
        })?,
        Err(error) => {
            terminal::warning(format!("ignoring {}, which Coracle cannot parse: {error}", path.display()));
            return Ok(FinalStage::default());
        }
    };

    let checks = [
        ("user", stage.user.is_some()),
        ("commands", stage.programs.is_some()),
        ("file owners", stage.layout.is_some()),
    ];
    let unchecked: Vec<_> = checks.iter().filter(|(_, is_known)| !is_known).map(|(name, _)| *name).collect();
    if !unchecked.is_empty() {
        terminal::note(format!(
            "Not checked, because the Dockerfile leaves them uncertain: {}",
            unchecked.join(", ")
        ));
    }
    Ok(stage)
}

fn settings(stage: FinalStage, entrypoint: Option<&str>, has_files: bool) -> ImageSettings {
    let mut settings = ImageSettings { user: stage.user, ..ImageSettings::default() };
    let mut programs = stage.programs;
    settings.entrypoint = match (entrypoint, stage.entrypoint) {
        (None, Some(words)) => words,
        (words, _) => {
            let words: Vec<_> =
                words.unwrap_or(ENTRYPOINT_DEFAULT).split_whitespace().map(str::to_owned).collect();
            programs.iter_mut().for_each(|programs| programs.extend(words.first().cloned()));
            words
        }
    };
    settings.labels.extend(programs.map(|programs| (PROGRAMS_LABEL.to_owned(), programs.join(":"))));

    // The files from `--copy` are relative to the root, so a container that has them must start there.
    if has_files && stage.layout.as_ref().is_some_and(|layout| layout.starts_at_home) {
        terminal::note("Not checked, because the image has copied files and no WORKDIR: file owners");
    } else if let Some(layout) = stage.layout {
        settings.labels.insert(ROOT_OWNED_LABEL.to_owned(), "true".to_owned());
        settings.writable_dir = layout.home.map(str::to_owned);
        if layout.starts_at_home {
            settings.working_dir.clone_from(&settings.writable_dir);
        }
    }
    settings
}

/// Stores the image, and prints its ID.
pub(super) fn store(
    mut bundle: Bundle,
    copied: Files,
    stage: FinalStage,
    arguments: BuildImageArgs,
) -> Result<()> {
    let entrypoint = arguments.entrypoint.as_deref().filter(|entrypoint| !entrypoint.trim().is_empty());
    let needs_module = entrypoint.is_some() || !copied.is_empty();
    bundle.settings = settings(stage, entrypoint, !copied.is_empty() || bundle.has_data());
    for name in copied.keys() {
        ensure!(!bundle.contains(name), "invalid --copy: the image already contains /{name}");
    }
    bundle.add_files(copied)?;
    let app = AppImage::from_bundle(bundle)?;
    match &app.kind {
        AppKind::Module(_, module) if module.len() > coracle_images::module_bytes_max() => {
            let mebibytes = module.len().div_ceil(1 << 20);
            terminal::warning(format!(
                "nodes need --max-module-size={mebibytes}Mi or more to pull this image"
            ));
        }
        AppKind::Module(..) => {}
        _ => ensure!(
            !needs_module,
            "--copy and --entrypoint do not apply to static sites or Spin applications"
        ),
    }
    // Each node enforces its own limit when it pulls an image.
    coracle_images::set_module_bytes_max(usize::MAX);
    println!("{}", built::add(&app, arguments.tag)?.id);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_files_and_the_contents_of_directories() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("d")).unwrap();
        std::fs::write(dir.path().join("d/f"), "").unwrap();
        for (copy, expected) in [
            ("./d", Some("d/f")),
            ("d:/etc", Some("etc/f")),
            ("d/f:/etc/g", Some("etc/g")),
            ("d/f:/etc/", Some("etc/f")),
            ("d/f:.", Some("f")),
            (":/a", None),
            ("missing", None),
        ] {
            let names =
                copied(dir.path(), &[copy.to_owned()]).map(|files| files.into_keys().collect::<String>());
            assert_eq!(names.ok().as_deref(), expected, "{copy}");
        }
    }
}
