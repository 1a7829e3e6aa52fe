//! Resolves a command to a module of an image.

use crate::store::{Image, Module};

/// The directory of a JavaScript project in its image. Other projects are in the root.
pub const PROJECT_DIRECTORY: &str = "/app";
/// The empty file that marks an image whose project is in [`PROJECT_DIRECTORY`]. A module that is pushed as one file has
/// no configuration with a working directory.
pub const PROJECT_MARKER: &str = "/app/.coracle/project";
/// The label of a built image that lists the paths which its Dockerfile installs, separated by colons. A command must be
/// at or below one of them.
pub const PROGRAMS_LABEL: &str = "dev.coracle.programs";
/// The label of a built image whose files belong to root, and not to its user.
pub const ROOT_OWNED_LABEL: &str = "dev.coracle.root-owned";
/// The default `PATH`.
pub const PATH_DEFAULT: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// Maximum modules listed in the error message.
const LISTED_MAX: usize = 10;

/// The command matches no module of the image.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error("command {command:?} not found in the image; {available}")]
pub struct NoProgram {
    /// The requested command.
    pub command: String,
    /// What the image has instead.
    pub available: String,
}

impl Image {
    /// Calls [`resolve_command`] with the image's modules.
    ///
    /// # Errors
    /// If nothing matches and there is no fallback.
    pub fn resolve_command(
        &self,
        command: &str,
        search_path: &str,
        working_dir: &str,
    ) -> Result<&Module, NoProgram> {
        if let Some(programs) = self.run.labels().as_ref().and_then(|labels| labels.get(PROGRAMS_LABEL))
            && !is_installed(command, programs)
        {
            let available = format!("the Dockerfile installs only {}", programs.replace(':', ", "));
            return Err(NoProgram { command: command.to_owned(), available });
        }
        resolve_command(&self.modules, command, search_path, working_dir)
    }

    /// Calls [`find_module`] with the image's modules.
    pub fn find_module(&self, name: &str, search_path: &str, working_dir: &str) -> Option<&Module> {
        find_module(&self.modules, name, search_path, working_dir)
    }
}

/// Resolves `command`: a path, or a name searched in `working_dir`, the root and `search_path`. `.wasm`
/// is optional, and a `#function` suffix is left to the caller. Without a match, falls back to the
/// image's only module, or to its first if that has no path.
///
/// # Errors
/// If nothing matches and there is no fallback.
pub fn resolve_command<'a>(
    modules: &'a [Module],
    command: &str,
    search_path: &str,
    working_dir: &str,
) -> Result<&'a Module, NoProgram> {
    let name = command.split('#').next().unwrap_or_default();
    if let Some(module) = find_module(modules, name, search_path, working_dir) {
        return Ok(module);
    }
    match modules {
        [first, rest @ ..]
            if first.path.is_empty() || rest.iter().all(|module| module.digest == first.digest) =>
        {
            Ok(first)
        }
        modules => {
            let names: Vec<&str> =
                modules.iter().take(LISTED_MAX).map(|module| module.path.as_str()).collect();
            let names = if names.is_empty() { "none".to_owned() } else { names.join(", ") };
            let available = format!("available WebAssembly modules: {names}");
            Err(NoProgram { command: command.to_owned(), available })
        }
    }
}

/// Whether a command can name one of `programs`. The directory of a relative one depends on settings that a build ignores.
fn is_installed(command: &str, programs: &str) -> bool {
    let path = std::path::PathBuf::from(format!("/{}", normalize(command)));
    !command.starts_with('/')
        || programs.split(':').any(|program| !program.is_empty() && path.starts_with(program))
}

/// Like [`resolve_command`], but without the fallback.
pub fn find_module<'a>(
    modules: &'a [Module],
    name: &str,
    search_path: &str,
    working_dir: &str,
) -> Option<&'a Module> {
    if name.is_empty() {
        return None;
    }
    let directories: Vec<&str> = match (name.starts_with('/'), name.contains('/')) {
        (true, _) => vec![""],
        (false, true) => vec![working_dir, ""],
        (false, false) => [working_dir, ""].into_iter().chain(search_path.split(':')).collect(),
    };
    directories.into_iter().find_map(|directory| {
        let path = normalize(&format!("{directory}/{name}"));
        modules.iter().find(|module| {
            // A layer's title has no leading slash.
            let own = module.path.trim_start_matches('/');
            !own.is_empty() && (own == path || own.strip_suffix(".wasm") == Some(&path))
        })
    })
}

/// A path without its first slash, and without `.` and `..`.
fn normalize(path: &str) -> String {
    let mut parts: Vec<&str> = Vec::new();
    for part in path.split('/').filter(|part| !part.is_empty() && *part != ".") {
        if part == ".." {
            parts.pop();
        } else {
            parts.push(part);
        }
    }
    parts.join("/")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Digest;

    fn image(paths: &[&str]) -> Image {
        let modules =
            paths.iter().map(|path| Module { path: (*path).into(), digest: Digest::of(path.as_bytes()) });
        let (run, platform) = Default::default();
        Image { id: Digest::of(b""), modules: modules.collect(), run, platform, root: None, spin: None }
    }

    #[test]
    fn command_of_a_built_image_must_be_installed() {
        let mut image = image(&[""]);
        image.run.set_labels(Some([(PROGRAMS_LABEL.to_owned(), "/operator:/opt/bin".to_owned())].into()));
        for (command, exists) in [
            ("/operator", true),
            ("/opt/bin/a", true),
            ("a", true),
            ("/manager", false),
            ("/operator2", false),
        ] {
            assert_eq!(image.resolve_command(command, PATH_DEFAULT, "/").is_ok(), exists, "{command}");
        }
    }

    #[test]
    fn modules_round_trip_through_postcard() {
        let modules = image(&["", "/app.wasm"]).modules;
        let bytes = postcard::to_vec(&modules).unwrap();
        assert_eq!(postcard::from_bytes::<Vec<Module>>(&bytes).unwrap(), modules);
    }

    #[test]
    fn resolves_commands_to_modules() {
        let several = image(&["/app.wasm", "/usr/bin/tool.wasm", "/srv/x"]);
        for (command, found) in [
            ("/app.wasm", Some("/app.wasm")),
            ("/app", Some("/app.wasm")),
            ("app.wasm#run", Some("/app.wasm")),
            ("./x", Some("/srv/x")),
            ("/usr/../srv/x", Some("/srv/x")),
            ("tool", Some("/usr/bin/tool.wasm")),
            ("sh", None),
            ("", None),
        ] {
            let module = several.resolve_command(command, PATH_DEFAULT, "/srv").ok();
            assert_eq!(module.map(|module| module.path.as_str()), found, "{command}");
        }
        let why = several.resolve_command("sh", PATH_DEFAULT, "/").unwrap_err();
        assert!(why.to_string().contains("/usr/bin/tool.wasm"));
        let toolbox = image(&["", "/usr/bin/coreutils"]);
        for (command, path) in [("anything", ""), ("coreutils", "/usr/bin/coreutils")] {
            assert_eq!(
                toolbox.resolve_command(command, PATH_DEFAULT, "/").map(|module| module.path.as_str()),
                Ok(path)
            );
        }
        assert!(image(&["/only.wasm"]).resolve_command("sh", PATH_DEFAULT, "/").is_ok());
    }
}
