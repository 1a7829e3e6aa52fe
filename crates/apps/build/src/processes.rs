//! The start commands of a project, from its Procfile or `render.yaml`, and from `coracle.toml`.
//!
//! They become files of the image, which the runtime interprets. See `decisions/0068-start-commands.md`.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use coracle_images::PROJECT_MARKER;
use coracle_images::start_command::{self, DEFAULT_PROCESS, DIRECTORY, Step, is_process_type};
use serde_json::Value;

use crate::artifact::{self, write_layer};
use crate::obstacle::Obstacle;
use crate::tool::{generate, read_optional};
use crate::{Language, procfile, report};

/// The process type that serves HTTP.
pub const WEB: &str = DEFAULT_PROCESS;
/// The process type that runs once before each release.
pub const RELEASE: &str = "release";
const WORKER: &str = "worker";
const BLUEPRINT: &str = "render.yaml";
/// The origin of a command that the project does not declare.
pub(crate) const DEFAULT: &str = "";
const PYTHON_PROGRAMS: [&str; 9] =
    ["daphne", "fastapi", "flask", "gunicorn", "hypercorn", "python", "python3", "uv", "uvicorn"];
/// The alternative to a command that cannot run.
pub(crate) const OVERRIDE: &str = "set another command under [processes] in coracle.toml";

/// The process types of a project that are deployed.
#[derive(Debug, Default)]
pub struct Processes {
    by_name: BTreeMap<String, Process>,
    /// Other types in the Procfile, such as `console`.
    skipped: Vec<String>,
    /// The label of a SQLite database that the `web` process opens.
    pub database: Option<String>,
    /// Whether the `web` process runs schedules itself, and so must not be scaled to zero.
    pub has_timers: bool,
}

#[derive(Debug)]
struct Process {
    command: String,
    /// The file that the command is from.
    origin: &'static str,
}

impl Processes {
    /// Reads the files in `dir`. `overrides` take precedence, and an empty one removes its process type.
    pub(crate) fn read(dir: &Path, language: Language, overrides: &BTreeMap<String, String>) -> Result<Self> {
        let (origin, commands) = if let Some(commands) = procfile::read(dir)? {
            (procfile::FILE_NAME, commands)
        } else if let Some(text) = read_optional(&dir.join(BLUEPRINT))? {
            (BLUEPRINT, parse_blueprint(&text, language).context("failed to parse render.yaml")?)
        } else {
            ("", BTreeMap::new())
        };

        let mut processes = Self::default();
        for (name, command) in commands.into_iter().filter(|(name, _)| !overrides.contains_key(name)) {
            if [WEB, WORKER, RELEASE].contains(&name.as_str()) {
                processes.set(&name, command, origin);
            } else {
                processes.skipped.push(name);
            }
        }
        for (name, command) in overrides.iter().filter(|(_, command)| !command.is_empty()) {
            ensure!(
                is_process_type(name),
                "invalid process type {name:?}: expected letters, digits, `-` and `_`"
            );
            processes.set(name, command.clone(), "coracle.toml");
        }
        Ok(processes)
    }

    /// Whether the project has this process type.
    #[must_use]
    pub fn contains(&self, name: &str) -> bool {
        self.by_name.contains_key(name)
    }

    /// The process types that keep running without serving HTTP.
    #[must_use]
    pub fn workers(&self) -> Vec<String> {
        self.by_name.keys().filter(|name| ![WEB, RELEASE].contains(&name.as_str())).cloned().collect()
    }

    /// Whether the build has chosen the command of this process type.
    pub(crate) fn is_default(&self, name: &str) -> bool {
        self.by_name.get(name).is_some_and(|process| process.origin == DEFAULT)
    }

    /// The commands by process type.
    pub(crate) fn commands(&self) -> BTreeMap<String, String> {
        self.by_name.iter().map(|(name, process)| (name.clone(), process.command.clone())).collect()
    }

    /// Whether the `web` process is a Python program, whatever other files the project has.
    pub(crate) fn runs_python(&self) -> bool {
        self.web_arguments().first().is_some_and(|program| PYTHON_PROGRAMS.contains(&file_name(program)))
    }

    /// Whether the `web` process is `python -`. Such a project is in `/app` instead of the root, because its scripts
    /// expect their input files in a working directory without system files.
    pub(crate) fn reads_python_script(&self) -> bool {
        self.runs_python() && self.web_arguments().get(1).is_some_and(|argument| argument == "-")
    }

    /// The last program of the `web` process and its arguments. Empty if there is no valid command.
    fn web_arguments(&self) -> Vec<String> {
        let mut steps = self.steps(&BTreeMap::new(), &mut Vec::new()).remove(WEB).unwrap_or_default();
        steps.pop().map(|step| step.args).unwrap_or_default()
    }

    pub(crate) fn set(&mut self, name: &str, command: String, origin: &'static str) {
        self.by_name.insert(name.to_owned(), Process { command, origin });
    }

    /// Replaces the part of a command that starts at a byte offset.
    pub(crate) fn edit(&mut self, name: &str, offset: usize, edit: impl FnOnce(&str) -> String) {
        if let Some(Process { command, .. }) = self.by_name.get_mut(name) {
            let edited = edit(&command[offset..]);
            command.replace_range(offset.., &edited);
        }
    }

    /// Prints what was found.
    pub(crate) fn report(&self) {
        for (name, Process { command, origin }) in
            self.by_name.iter().filter(|(name, _)| !self.is_default(name))
        {
            report::note(format_args!("{name} process, from {origin}: {command}"));
        }
        if self.by_name.values().any(|process| process.origin == BLUEPRINT) {
            report::note("render.yaml's build command, variables and other services do not apply");
        }
        for name in &self.skipped {
            report::note(format_args!(
                "skipping the {name} process, unless coracle.toml has it under [processes]"
            ));
        }
    }

    /// Returns the programs of each valid command, and adds an obstacle for each other one.
    pub(crate) fn steps(
        &self,
        variables: &BTreeMap<String, String>,
        obstacles: &mut Vec<Obstacle>,
    ) -> BTreeMap<String, Vec<Step>> {
        let mut environment = Vec::from_iter(variables.clone());
        environment.push(("PORT".to_owned(), "8080".to_owned()));

        let mut steps = BTreeMap::new();
        for (name, process) in &self.by_name {
            match start_command::parse(&process.command, &environment) {
                Ok(parsed) => drop(steps.insert(name.clone(), parsed)),
                Err(error) => obstacles.push(obstacle(name, error.to_string(), OVERRIDE)),
            }
        }
        steps
    }

    /// Returns the layer with the commands, and with the marker of the directory in which they run.
    pub(crate) fn layer(&self, language: Language) -> Result<Vec<u8>> {
        let temporary = tempfile::tempdir().context("failed to create a temporary directory")?;
        let root = temporary.path().join("root");
        let dir = root.join(DIRECTORY.trim_start_matches('/'));
        std::fs::create_dir_all(&dir).with_context(|| format!("failed to create {}", dir.display()))?;
        for (name, process) in &self.by_name {
            generate(&dir, name, &process.command)?;
        }
        if language == Language::JavaScript || self.reads_python_script() {
            let marker = root.join(PROJECT_MARKER.trim_start_matches('/'));
            std::fs::create_dir_all(marker.parent().unwrap_or(&root))
                .and_then(|()| std::fs::write(&marker, ""))
                .with_context(|| format!("failed to create {}", marker.display()))?;
        }
        let layer = temporary.path().join("layer");
        write_layer(&root, &layer)?;
        artifact::read(&layer)
    }

    /// Adapts the commands of a Go or Rust project, whose image has one module. Returns the name of its program, or
    /// the argument of `go run`.
    pub(crate) fn for_one_program(
        &mut self,
        variables: &BTreeMap<String, String>,
        obstacles: &mut Vec<Obstacle>,
    ) -> Option<String> {
        let all_steps = self.steps(variables, obstacles);
        let main = all_steps.get(WEB).or(all_steps.values().next())?.last().map(program_of)?.0;
        for (name, steps) in &all_steps {
            for step in steps.iter().rev() {
                let (program, words) = program_of(step);
                if ["bash", "sh"].contains(&file_name(&program)) || program.ends_with(".sh") {
                    obstacles.push(obstacle(name, format!("{program} needs a shell"), OVERRIDE));
                } else if file_name(&program) != file_name(&main) {
                    let reason =
                        format!("{program} is another program than {main}, and a build has one module");
                    let alternative = format!(
                        "set `{name} = \"\"` under [processes] in coracle.toml, and deploy that program's directory"
                    );
                    obstacles.push(obstacle(name, reason, &alternative));
                } else if words > 1 {
                    self.edit(name, step.offset, |rest| {
                        format!("{} {}", file_name(&main), skip_words(rest, words))
                    });
                }
            }
        }
        Some(main)
    }

    /// Whether a module without start commands would run in the same way.
    pub(crate) fn are_implied(&self) -> bool {
        let is_plain = |command: &str| !command.contains([' ', ';', '&', '\n']);
        self.by_name.iter().all(|(name, process)| name == WEB && is_plain(&process.command))
    }
}

pub(crate) fn obstacle(process: &str, reason: String, alternative: &str) -> Obstacle {
    Obstacle { subject: format!("{process} process"), reason, alternative: alternative.to_owned() }
}

/// Returns the program that a step runs, and the number of words that select it.
fn program_of(step: &Step) -> (String, usize) {
    let words: Vec<&str> = step.args.iter().map(String::as_str).collect();
    let (program, count) = match words[..] {
        ["go", "run", package, ..] => (package, 3),
        ["cargo", "run", ..] => {
            ("app", words.iter().position(|word| *word == "--").map_or(words.len(), |index| index + 1))
        }
        _ => (words.first().copied().unwrap_or_default(), 1),
    };
    (program.to_owned(), count)
}

/// The last part of a path, or `app` for the project's directory.
pub(crate) fn file_name(path: &str) -> &str {
    Path::new(path).file_name().and_then(|name| name.to_str()).unwrap_or("app")
}

fn skip_words(mut text: &str, count: usize) -> &str {
    for _ in 0..count {
        text = text.trim_start().trim_start_matches(|character: char| !" \t\n;&".contains(character));
    }
    text.trim_start_matches(' ')
}

/// Reads the first web service and the first worker that Render builds from this directory.
fn parse_blueprint(text: &str, language: Language) -> Result<BTreeMap<String, String>> {
    let blueprint = coracle_json::yaml::parse(text)?;
    let is_built_here = |service: &&Value| {
        let runtime = service["runtime"].as_str().or(service["env"].as_str());
        let is_native = matches!(runtime, Some("go" | "python" | "rust"));
        let has_language = if language == Language::JavaScript { runtime == Some("node") } else { is_native };
        has_language && matches!(service["rootDir"].as_str(), None | Some("." | "./"))
    };
    let services: Vec<_> =
        blueprint["services"].as_array().into_iter().flatten().filter(is_built_here).collect();

    let mut commands = BTreeMap::new();
    for (name, kind, key) in [
        (WEB, "web", "startCommand"),
        (RELEASE, "web", "preDeployCommand"),
        (WORKER, "worker", "startCommand"),
    ] {
        let service = services.iter().find(|service| service["type"] == kind);
        let command = service.and_then(|service| service[key].as_str());
        commands.extend(command.map(|command| (name.to_owned(), command.trim().to_owned())));
    }
    Ok(commands)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(file: &str, text: &str, overrides: &[(&str, &str)]) -> Processes {
        let dir = tempfile::tempdir().unwrap();
        generate(dir.path(), file, text).unwrap();
        let overrides = overrides.iter().map(|(name, command)| ((*name).to_owned(), (*command).to_owned()));
        Processes::read(dir.path(), Language::Python, &overrides.collect()).unwrap()
    }

    fn list(processes: &Processes) -> Vec<String> {
        processes.by_name.iter().map(|(name, process)| format!("{name}={}", process.command)).collect()
    }

    #[test]
    fn overrides_replace_and_remove_the_entries_of_a_procfile() {
        let procfile = "# release: a\r\nweb: gunicorn a:b\r\nworker:work\nconsole: python\nrelease: migrate";
        let processes = read("Procfile", procfile, &[("release", ""), ("clock", "tick")]);
        assert_eq!(list(&processes), ["clock=tick", "web=gunicorn a:b", "worker=work"]);
        assert_eq!(processes.workers(), ["clock", "worker"]);
        assert_eq!(processes.skipped, ["console"]);
    }

    #[test]
    fn reads_the_services_of_a_render_blueprint() {
        let blueprint = "services:
            - {type: web, runtime: node, startCommand: npm start}
            - {type: web, runtime: python, rootDir: admin, startCommand: other}
            - {type: web, env: python, startCommand: serve, preDeployCommand: migrate}
            - {type: worker, runtime: python, startCommand: work}";
        assert_eq!(
            list(&read("render.yaml", blueprint, &[])),
            ["release=migrate", "web=serve", "worker=work"]
        );
    }

    #[test]
    fn detects_a_python_script_on_standard_input() {
        for (procfile, expected) in [
            ("web: python -", true),
            ("web: A=1 python3 - a", true),
            ("web: python app.py -", false),
            ("web: bin/shop -", false),
            ("worker: python -", false),
        ] {
            assert_eq!(read("Procfile", procfile, &[]).reads_python_script(), expected, "{procfile}");
        }
    }

    #[test]
    fn compiled_project_runs_one_program() {
        for (procfile, program, commands, obstacles) in [
            ("web: bin/shop", "bin/shop", "web=bin/shop", 0),
            (
                "web: go run ./cmd/shop -p $PORT\nrelease: bin/shop migrate",
                "./cmd/shop",
                "release=bin/shop migrate web=shop -p $PORT",
                0,
            ),
            ("web: cargo run --release -- -a; cargo run", "app", "web=app -a; app ", 0),
            ("web: bin/a\nworker: bin/b\nrelease: a | b", "bin/a", "release=a | b web=bin/a worker=bin/b", 2),
            ("web: ./start.sh", "./start.sh", "web=./start.sh", 1),
        ] {
            let mut processes = read("Procfile", procfile, &[]);
            let mut found = Vec::new();
            assert_eq!(processes.for_one_program(&BTreeMap::new(), &mut found).as_deref(), Some(program));
            assert_eq!(list(&processes).join(" "), commands);
            assert_eq!(found.len(), obstacles, "{procfile}");
        }
    }
}
