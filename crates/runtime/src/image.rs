//! Merges an image's defaults into a container's configuration, by the Docker and Kubernetes rules for entry
//! point, arguments, environment and working directory.

use coracle_cri::runtime::v1::{ContainerConfig, KeyValue};
use coracle_images::{Image, PATH_DEFAULT};

use crate::program::ProgramSource;
use crate::spec::SpecError;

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
        config.command = run.entrypoint().clone().unwrap_or_default();
        if config.args.is_empty() {
            config.args = run.cmd().clone().unwrap_or_default();
        }
    }
    let path = config.envs.iter().rfind(|pair| pair.key == "PATH");
    let path = path.map_or_else(|| PATH_DEFAULT.to_owned(), |pair| pair.value.clone());
    let (path, working_dir) = (path.as_str(), config.working_dir.clone());
    if config.command.is_empty() && image.root.is_some() {
        // Without an entry point, the first argument is the program if it names one.
        match config
            .args
            .first()
            .and_then(|name| image.find_module(name.split('#').next()?, path, &working_dir))
        {
            Some(_) => config.command.push(config.args.remove(0)),
            None => config.command.extend(image.modules.first().map(|module| module.path.clone())),
        }
    }
    let name = config.command.first().map_or("", String::as_str);
    let module = image.resolve_command(name, path, &working_dir).map_err(SpecError::Program)?.digest;
    Ok(ResolvedConfig { source: ProgramSource::new(module, name), config })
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
        let (a, b) = (source("/a.wasm"), source("/b.wasm"));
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
