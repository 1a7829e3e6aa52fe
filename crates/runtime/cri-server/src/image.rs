//! Merges an image's defaults into a container's configuration, by the Docker and Kubernetes rules for entry
//! point, arguments, environment and working directory.

use coracle_cri::runtime::v1::{ContainerConfig, KeyValue};
use coracle_images::{Image, PATH_DEFAULT};
use coracle_wasi::program::ProgramSource;
use coracle_wasi::spec::{SpecError, UNNAMED_MODULE};

/// The program that a container runs, and its effective configuration.
pub(crate) struct ResolvedConfig {
    pub(crate) source: ProgramSource,
    /// The container's configuration with the image's defaults applied.
    pub(crate) config: ContainerConfig,
}

/// Applies an image's defaults to a container's configuration. Idempotent.
///
/// # Errors
/// When the command names none of several modules.
pub(crate) fn resolve_config(
    image: &Image,
    mut config: ContainerConfig,
) -> Result<ResolvedConfig, SpecError> {
    let run = &image.run;
    if config.working_dir.is_empty() {
        config.working_dir = run.working_dir().clone().unwrap_or_default();
    }
    add_environment(&mut config.envs, run.env().as_deref().unwrap_or_default());
    if config.command.is_empty() {
        // Docker writes `[""]` for an entry point that was reset.
        config.command = run.entrypoint().clone().filter(|words| *words != [""]).unwrap_or_default();
        if config.args.is_empty() {
            config.args = run.cmd().clone().unwrap_or_default();
        }
    }
    let path = config.envs.iter().rfind(|pair| pair.key == "PATH");
    let path = path.map_or_else(|| PATH_DEFAULT.to_owned(), |pair| pair.value.clone());
    let path = path.as_str();
    let working_dir = config.working_dir.clone();
    if config.command.is_empty() {
        let program = match config.args.first() {
            Some(word) if is_program(image, word, path, &working_dir) => config.args.remove(0),
            _ => implicit_entrypoint(image).to_owned(),
        };
        config.command.push(program);
    }
    let name = config.command.first().map_or("", String::as_str);
    let module = image.resolve_command(name, path, &working_dir).map_err(SpecError::Program)?.digest;
    Ok(ResolvedConfig { source: ProgramSource::new(module, name), config })
}

/// Whether the first argument of a container without a command or entry point is its program. In Kubernetes
/// it always is. But a plain module has no configuration that could name it, an option names no program, and an
/// image with files would run its only module under any name, which would lose the argument.
fn is_program(image: &Image, word: &str, path: &str, working_dir: &str) -> bool {
    let has_cmd = image.run.cmd().as_ref().is_some_and(|words| !words.is_empty());
    let is_multi_call = image.modules.first().is_some_and(|module| module.path.is_empty());
    let name = word.split('#').next().unwrap_or_default();
    (has_cmd && is_multi_call && !word.starts_with('-'))
        || image.find_module(name, path, working_dir).is_some()
}

/// The name of the image's first module, which runs if nothing else names a program.
fn implicit_entrypoint(image: &Image) -> &str {
    let path = image.modules.first().map(|module| module.path.as_str());
    path.filter(|path| !path.is_empty()).unwrap_or(UNNAMED_MODULE)
}

/// Adds the image's environment variables that the container does not set.
fn add_environment(envs: &mut Vec<KeyValue>, image_env: &[String]) {
    let missing: Vec<KeyValue> = image_env
        .iter()
        .filter_map(|pair| pair.split_once('='))
        .filter(|(name, _)| !envs.iter().any(|given| given.key == *name))
        .map(|(name, value)| KeyValue { key: name.to_owned(), value: value.to_owned() })
        .collect();
    envs.splice(0..0, missing);
}

#[cfg(test)]
mod tests {
    use super::*;
    use coracle_images::{Digest, Module, RunConfig};

    fn image(modules: &[&str], run: RunConfig) -> Image {
        let module = |path: &&str| Module { path: (*path).into(), digest: Digest::of(path.as_bytes()) };
        let modules = modules.iter().map(module).collect();
        Image { id: Digest::of(b""), modules, run, platform: Default::default(), root: None, spin: None }
    }

    /// The rows with a program in `command`, `Entrypoint` or `Cmd` are the table in the Kubernetes task
    /// "Define a Command and Arguments for a Container".
    #[test]
    fn command_line_follows_kubernetes() {
        for (module, entrypoint, cmd, command, args, expected) in [
            ("", "ep e", "cmd c", "", "", "ep e cmd c"),
            ("", "ep e", "cmd c", "", "arg a", "ep e arg a"),
            ("", "ep e", "cmd c", "own o", "", "own o"),
            ("", "ep e", "cmd c", "own o", "arg a", "own o arg a"),
            ("", "ep e", "", "", "", "ep e"),
            ("", "ep e", "", "", "arg a", "ep e arg a"),
            ("", "ep e", "", "own o", "", "own o"),
            ("", "ep e", "", "own o", "arg a", "own o arg a"),
            ("", "", "cmd c", "", "", "cmd c"),
            ("", "", "cmd c", "", "arg a", "arg a"),
            ("", "", "cmd c", "own o", "", "own o"),
            ("", "", "cmd c", "own o", "arg a", "own o arg a"),
            ("", "", "", "own o", "", "own o"),
            ("", "", "", "own o", "arg a", "own o arg a"),
            ("/app.wasm", "", "", "", "app a", "app a"),
            // Kubernetes would fail to start these.
            ("", "", "", "", "", "module.wasm"),
            ("", "", "", "", "arg a", "module.wasm arg a"),
            ("/app.wasm", "", "", "", "arg a", "/app.wasm arg a"),
            ("/app.wasm", "", "/app.wasm", "", "-v", "/app.wasm -v"),
            ("/app.wasm", "", "/app.wasm", "", "migrate", "/app.wasm migrate"),
        ] {
            let words = |line: &str| line.split_whitespace().map(str::to_owned).collect::<Vec<_>>();
            let mut run = RunConfig::default();
            run.set_entrypoint(Some(words(entrypoint))).set_cmd(Some(words(cmd)));
            let image = image(&[module], run);
            let config = ContainerConfig { command: words(command), args: words(args), ..Default::default() };
            let config = resolve_config(&image, config).unwrap().config;
            assert_eq!(resolve_config(&image, config.clone()).unwrap().config, config);
            let row = [module, entrypoint, cmd, command, args];
            assert_eq!([config.command, config.args].concat().join(" "), expected, "{row:?}");
        }
    }

    #[test]
    fn container_command_overrides_image_entrypoint() {
        let mut run = RunConfig::default();
        run.set_entrypoint(Some(vec!["/a.wasm".into(), "-e".into()]))
            .set_cmd(Some(vec!["cmd".into()]))
            .set_env(Some(vec!["A=image".into(), "B=image".into(), "odd".into()]))
            .set_working_dir(Some("/srv".into()));
        let image = image(&["/a.wasm", "/b.wasm"], run);
        let line = |command: &[&str], args: &[&str]| {
            let own = |words: &[&str]| words.iter().map(|word| (*word).to_owned()).collect();
            let config = ContainerConfig { command: own(command), args: own(args), ..Default::default() };
            let start = resolve_config(&image, config);
            start.map(|start| (start.source, [start.config.command, start.config.args].concat().join(" ")))
        };
        let source =
            |name: &str| ProgramSource::new(Digest::of(name.split('#').next().unwrap().as_bytes()), name);
        let a = source("/a.wasm");
        let b = source("/b.wasm");
        assert_eq!(line(&[], &[]), Ok((a.clone(), "/a.wasm -e cmd".into())));
        assert_eq!(line(&[], &["x"]), Ok((a, "/a.wasm -e x".into())));
        assert_eq!(line(&["/b"], &[]), Ok((b.clone(), "/b".into())));
        assert_eq!(line(&["/b.wasm#_start"], &["x"]), Ok((b, "/b.wasm#_start x".into())));
        assert_eq!(line(&["/b.wasm#other"], &[]), Ok((source("/b.wasm#other"), "/b.wasm#other".into())));
        assert!(matches!(line(&["sh"], &[]), Err(SpecError::Program(_))));

        let pair = |key: &str, value: &str| KeyValue { key: key.into(), value: value.into() };
        let config = ContainerConfig { envs: vec![pair("A", "mine")], ..Default::default() };
        let config = resolve_config(&image, config).unwrap().config;
        assert_eq!(resolve_config(&image, config.clone()).unwrap().config, config);
        assert_eq!(config.envs, [pair("B", "image"), pair("A", "mine")]);
        assert_eq!(config.working_dir, "/srv");
    }
}
