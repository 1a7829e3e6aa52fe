//! Runs the process types that `coracle build` stores in an image, as the launcher of Cloud Native Buildpacks does.
//!
//! A container without a command runs `web`. One whose command or only argument names a process type runs that.

use std::io::ErrorKind;

use coracle_images::start_command::{
    self, BYTES_MAX, DEFAULT_PROCESS, DIRECTORY, SERVE, Step, is_process_type,
};
use coracle_images::{PROJECT_DIRECTORY, PROJECT_MARKER};

use crate::files::ContainerFs;
use crate::spec::{ARGUMENT_BYTES_MAX, EntryPoint, GuestSpec, Prelude, SpecError};

impl GuestSpec {
    /// Enters the project's directory, and applies the start command of the process type that the arguments select, if
    /// the image has them. Blocking.
    ///
    /// # Errors
    /// If the start command cannot be read or is invalid.
    pub fn select_process_type(&mut self, files: &ContainerFs) -> Result<(), SpecError> {
        // Any other image can have anything at this path, including a directory that its user cannot read.
        if files.read(PROJECT_MARKER, 0).is_ok() {
            self.enter_project();
        }

        let Some(name) = process_type(&self.args).map(str::to_owned) else { return Ok(()) };
        let invalid = |problem: String| SpecError::StartCommand { name: name.clone(), problem };
        let command = match files.read(&format!("{DIRECTORY}/{name}"), BYTES_MAX as u64) {
            Ok(command) => String::from_utf8(command).map_err(|error| invalid(error.to_string()))?,
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
                return Ok(());
            }
            Err(error) => return Err(invalid(error.to_string())),
        };
        let steps = start_command::parse(&command, &self.env).map_err(|error| invalid(error.to_string()))?;

        // Each program has a copy of the environment.
        let env_bytes: usize = self.env.iter().map(|(name, value)| name.len() + value.len()).sum();
        if env_bytes * steps.len() > ARGUMENT_BYTES_MAX {
            return Err(SpecError::TooLarge);
        }
        self.apply(&steps);
        Ok(())
    }

    /// The root is the default working directory. A container that sets another one keeps it.
    fn enter_project(&mut self) {
        self.project_dir = PROJECT_DIRECTORY;
        if self.working_dir.as_deref().is_none_or(|dir| dir == "/") {
            self.working_dir = Some(PROJECT_DIRECTORY.to_owned());
            self.env.retain(|(name, _)| name != "PWD");
            self.env.push(("PWD".to_owned(), PROJECT_DIRECTORY.to_owned()));
        }
    }

    fn apply(&mut self, steps: &[Step]) {
        for (index, step) in steps.iter().enumerate() {
            let is_required = steps.get(index + 1).is_some_and(|next| next.needs_success);
            self.preludes.push(Prelude { is_required, ..self.prepare(step) });
        }
        let Some(Prelude { mut args, env, working_dir, .. }) = self.preludes.pop() else { return };

        let serves = args.len() > 1 && args[0] == SERVE;
        if serves {
            args.remove(0);
        }
        self.entry = Some(if serves { EntryPoint::Http } else { EntryPoint::Command });
        self.args = args;
        self.env = env;
        self.working_dir = working_dir;
    }

    fn prepare(&self, step: &Step) -> Prelude {
        let mut variables = step.variables.clone();
        let mut working_dir = self.working_dir.clone();
        if let Some(directory) = &step.directory {
            let base = std::path::Path::new(working_dir.as_deref().unwrap_or("/"));
            let absolute = base.join(directory).to_string_lossy().into_owned();
            variables.insert("PWD".to_owned(), absolute.clone());
            working_dir = Some(absolute);
        }
        let mut env = self.env.clone();
        env.retain(|(name, _)| !variables.contains_key(name));
        env.extend(variables);
        Prelude { args: step.args.clone(), env, working_dir, is_required: false }
    }
}

/// The process type that a container's arguments could select.
fn process_type(args: &[String]) -> Option<&str> {
    let is_module = |word: &str| word.ends_with(".wasm");
    let name = match args {
        [module] if is_module(module) => DEFAULT_PROCESS,
        [module, name] if is_module(module) => name,
        [name] => name,
        _ => return None,
    };
    is_process_type(name).then_some(name)
}

#[cfg(test)]
mod tests {
    use coracle_cri::runtime::v1::{ContainerConfig, PodSandboxConfig};

    use super::*;

    #[test]
    fn arguments_select_a_process_type() {
        for (args, expected) in [
            ("/app.wasm", Some("web")),
            ("/app.wasm worker", Some("worker")),
            ("release", Some("release")),
            ("/app.wasm ../secret", None),
            ("/app.wasm worker --now", None),
            ("python worker", None),
        ] {
            let args: Vec<_> = args.split(' ').map(str::to_owned).collect();
            assert_eq!(process_type(&args), expected, "{args:?}");
        }
    }

    #[test]
    fn last_program_becomes_the_main_process() {
        let mut spec = GuestSpec::new(&ContainerConfig::default(), &PodSandboxConfig::default()).unwrap();
        let command = "A=1 one; cd src; two && coracle-serve three x";
        spec.apply(&start_command::parse(command, &[]).unwrap());

        let preludes: Vec<_> = spec.preludes.iter().map(|step| (&*step.args[0], step.is_required)).collect();
        assert_eq!(preludes, [("one", false), ("two", true)]);
        assert_eq!(spec.args, ["three", "x"]);
        assert_eq!(spec.env, [("PWD".to_owned(), "/src".to_owned())]);
        assert_eq!(spec.entry, Some(EntryPoint::Http));
    }
}
