//! Rewrites start commands to `node FILE`, because an image has no package manager, shell or `node_modules/.bin`.
//!
//! Words are copied as they are written, so that variables are still expanded when a container starts.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use coracle_images::start_command::{self, Step};

use super::manifest::{self, Manifest};
use super::output::{self, Framework, needs_compiler};
use super::words::{self, Script, Word, quote};
use super::{image_path, join, parent};
use crate::files::Files;
use crate::processes::file_name;

/// How deeply scripts can run other scripts. More, as in a cycle, are an obstacle.
const DEPTH_MAX: usize = 8;
/// The number of programs and scripts that one command may refer to in all. More are an obstacle.
const STEPS_MAX: usize = 256;
const SEPARATOR_CHARACTERS: [char; 4] = [' ', '\n', '&', ';'];
/// Commands that serve a project's source or its build output. They stand for that output.
const SERVERS: [&str; 21] = [
    "astro dev",
    "astro preview",
    "docusaurus start",
    "eleventy --serve",
    "gatsby develop",
    "gatsby serve",
    "next dev",
    "next start",
    "ng serve",
    "nuxi preview",
    "nuxi start",
    "nuxt dev",
    "nuxt preview",
    "nuxt start",
    "parcel",
    "react-scripts start",
    "vite",
    "vue-cli-service serve",
    "webpack serve",
    "webpack-dev-server",
    "wrangler dev",
];
/// Programs that only start other processes.
const SUPERVISORS: [&str; 7] =
    ["concurrently", "forever", "npm-run-all", "pm2", "pm2-runtime", "run-p", "run-s"];
/// Programs that run a module as `node` does.
const RUNNERS: [&str; 7] = ["node", "nodemon", "ts-node", "ts-node-dev", "ts-node-esm", "tsnd", "tsx"];

/// What the rewritten commands need in the image. Paths are relative to the project.
#[derive(Default)]
pub(super) struct Needs {
    /// The project's modules that the commands run or preload.
    pub(super) modules: BTreeSet<String>,
    /// The packages whose programs they run, each after the directory that imports it.
    pub(super) programs: BTreeSet<(String, String)>,
    /// The frameworks whose servers they run, each after the directory of its package.
    pub(super) servers: BTreeSet<(String, Framework)>,
    /// The compiler's commands, which the build runs instead, each after its directory.
    pub(super) compilations: Vec<(String, String)>,
    /// The static site that a command would serve.
    pub(super) site: Option<PathBuf>,
}

pub(super) struct Rewriter<'a> {
    project: &'a Path,
    /// The project's files, among which are the manifests of its workspace.
    sources: &'a Files,
    environment: Vec<(String, String)>,
    runs_hooks: bool,
    /// The variables that the current command exports first, as assignments.
    exports: BTreeSet<String>,
    steps: usize,
    pub(super) needs: Needs,
}

/// Where a command runs.
#[derive(Clone)]
struct Context {
    dir: String,
    /// Those that precede the command or its callers, each followed by a space.
    assignments: String,
    /// Whether nothing runs afterwards.
    is_last: bool,
    depth: usize,
}

/// The error is the reason why a command cannot run.
type Rewritten = Result<String, String>;

impl<'a> Rewriter<'a> {
    pub(super) fn new(
        project: &'a Path,
        sources: &'a Files,
        variables: &BTreeMap<String, String>,
        runs_hooks: bool,
    ) -> Self {
        let environment = Vec::from_iter(variables.clone());
        let needs = Needs::default();
        Self { project, sources, environment, runs_hooks, exports: BTreeSet::new(), steps: 0, needs }
    }

    pub(super) fn rewrite(&mut self, command: &str) -> Rewritten {
        self.exports.clear();
        self.steps = 0;
        let context = Context { dir: String::new(), assignments: String::new(), is_last: true, depth: 0 };
        let mut rewritten = self.command(command, &context)?;
        if !self.exports.is_empty() {
            let exports = Vec::from_iter(std::mem::take(&mut self.exports));
            rewritten = format!("export {}; {rewritten}", exports.join(" "));
        }
        start_command::parse(&rewritten, &self.environment).map_err(|error| error.to_string())?;
        Ok(rewritten)
    }

    /// Returns an empty command if all its programs run during the build.
    fn command(&mut self, command: &str, context: &Context) -> Rewritten {
        let steps = start_command::parse(command, &self.environment).map_err(|error| error.to_string())?;
        self.steps += steps.len();
        if context.depth > DEPTH_MAX || self.steps > STEPS_MAX {
            return Err("its scripts run each other too often".to_owned());
        }

        let mut rewritten = String::new();
        let mut position = 0;
        let mut is_after_removed = false;
        for (index, step) in steps.iter().enumerate() {
            let (Some(first), Some(last)) = (step.words.first(), step.words.last()) else { continue };
            // This has the separator, and built-in commands such as `cd`.
            let gap = &command[position..first.start];
            rewritten += if is_after_removed { gap.trim_start_matches(SEPARATOR_CHARACTERS) } else { gap };
            position = last.end;

            let mut context = context.clone();
            context.is_last &= index + 1 == steps.len();
            let replacement = self.step(command, step, context)?;
            is_after_removed = replacement.is_empty();
            rewritten += &replacement;
        }
        Ok(rewritten.trim_end_matches(SEPARATOR_CHARACTERS).to_owned())
    }

    fn step(&mut self, command: &str, step: &Step, mut context: Context) -> Rewritten {
        context.dir = join(&context.dir, step.directory.as_deref().unwrap_or_default());
        let mut words = Vec::new();
        for range in &step.words {
            let text = &command[range.clone()];
            if range.start >= step.offset {
                words.push(Word::parse(text, &self.environment));
            } else if text != "exec" {
                context.assignments += &format!("{text} ");
            }
        }
        self.program(&words, &context)
    }

    fn program(&mut self, words: &[Word], context: &Context) -> Rewritten {
        let Some((program, arguments)) = words.split_first() else { return Ok(String::new()) };
        let name = program.value.rsplit_once("node_modules/.bin/").map_or(&*program.value, |(_, name)| name);
        let subcommand = arguments.first().map_or("", |word| &word.value);
        let is_server = |server: &&str| *server == name || *server == format!("{name} {subcommand}");
        let nested = Context { depth: context.depth + 1, ..context.clone() };

        match (name, subcommand) {
            ("npm" | "pnpm" | "yarn", _) => self.package_manager(&Script::parse(name, arguments)?, nested),
            ("node", "--run") => self.package_manager(&Script::parse("npm", &arguments[1..])?, nested),
            ("npx", _) => self.command(&words::text(words::skip_options(arguments)), &nested),
            ("cross-env" | "env", _) => self.command(&words::text(arguments), &nested),
            // Applications get their variables from Coracle, and `.env` is not in the image.
            ("dotenv" | "dotenvx", _) => {
                let separator = arguments.iter().position(|word| word.value == "--");
                self.command(&words::text(&arguments[separator.map_or(0, |index| index + 1)..]), &nested)
            }
            ("tsc", _) => {
                self.needs.compilations.push((context.dir.clone(), words::text(words)));
                Ok(String::new())
            }
            ("next" | "nuxt" | "vite", "build") => Ok(String::new()),
            ("nest", "start") => self.command("node dist/main", &nested),
            ("nodemon", _) if let Some(command) = words::nodemon_command(arguments) => {
                self.command(&command, &nested)
            }
            _ if SERVERS.iter().any(is_server) => self.built_server(name, arguments, context),
            _ if RUNNERS.contains(&name) => self.node(name, arguments, context),
            _ if SUPERVISORS.contains(&name) => Err(format!("{name} needs child processes")),
            _ if ["bash", "sh"].contains(&file_name(name)) || name.ends_with(".sh") => {
                Err(format!("{name} needs a shell"))
            }
            _ if name.contains('/') => self.node("node", words, context),
            _ => self.installed_program(name, arguments, context),
        }
    }

    fn package_manager(&mut self, script: &Script<'_>, mut context: Context) -> Rewritten {
        let caller = context.dir.clone();
        let dir = match (&script.workspace, &script.directory) {
            (Some(name), _) => self.workspace(name)?,
            (None, Some(directory)) => join(&caller, directory),
            (None, None) => self.package_of(&caller),
        };
        let manifest = self.manifest(&dir)?;
        context.dir.clone_from(&dir);

        let mut commands = Vec::new();
        if dir != caller {
            commands.push(format!("cd {}", quote(&image_path(&dir))));
        }
        let name = script.name.value.as_str();
        let arguments = words::text(&script.arguments);
        // The build has run these.
        if ["build", "ci", "install"].contains(&name) && dir.is_empty() {
            return Ok(String::new());
        }
        if !script.is_program
            && let Some(text) = manifest.script(name)
        {
            commands.extend(self.script(&manifest, name, &format!("{text} {arguments}"), context.clone())?);
        } else if name == "start" {
            commands.push(self.default_server(&manifest, &context)?);
        } else if script.may_be_program {
            commands.push(self.command(&format!("{} {arguments}", script.name.text), &context)?);
        } else {
            return Err(format!("package.json has no script named {name}"));
        }

        commands.retain(|command| !command.is_empty());
        let changes_directory = commands.iter().any(|command| command.contains("cd "));
        if changes_directory && !context.is_last {
            commands.push(format!("cd {}", quote(&image_path(&caller))));
        }
        Ok(commands.join(" && "))
    }

    /// Returns the commands of a script and of its hooks.
    fn script(
        &mut self,
        manifest: &Manifest,
        name: &str,
        text: &str,
        mut context: Context,
    ) -> Result<Vec<String>, String> {
        for field in ["name", "version"] {
            let prefix = format!("npm_package_{field}=");
            self.exports.retain(|other| !other.starts_with(&prefix));
            self.exports.extend(manifest.text(field).map(|value| format!("{prefix}{}", quote(value))));
        }

        let mut commands = Vec::new();
        // Exported variables can also be expanded in the script, but would remain for later programs.
        if context.is_last && !context.assignments.is_empty() {
            commands.push(format!("export {}", std::mem::take(&mut context.assignments).trim_end()));
        }
        let mut texts = vec![text];
        if self.runs_hooks {
            texts.splice(..0, manifest.script(&format!("pre{name}")));
            texts.extend(manifest.script(&format!("post{name}")));
        }
        for (index, text) in texts.iter().enumerate() {
            let is_last = context.is_last && index + 1 == texts.len();
            let mut command = self.command(text, &Context { is_last, ..context.clone() })?;
            if command.contains("cd ") && index + 1 < texts.len() {
                command += &format!(" && cd {}", quote(&image_path(&context.dir)));
            }
            commands.push(command);
        }
        Ok(commands)
    }

    /// What `npm start` runs if there is no such script.
    fn default_server(&mut self, manifest: &Manifest, context: &Context) -> Rewritten {
        let dir = self.project.join(&context.dir);
        if Framework::detect(&dir, manifest).is_none()
            && let Some(main) = super::main_module(&dir, manifest)
        {
            return self.node("node", &[Word::literal(&main)], context);
        }
        self.built_server("start", &[], context).map_err(|_| {
            "package.json has no start script, and there is no main module, server or index.html".to_owned()
        })
    }

    /// Replaces one of [`SERVERS`] with what the build has written.
    fn built_server(&mut self, program: &str, arguments: &[Word], context: &Context) -> Rewritten {
        let dir = self.project.join(&context.dir);
        if let Some(framework) = Framework::detect(&dir, &self.manifest(&context.dir)?) {
            let port = words::option(arguments, &["-p", "--port"]).map(|port| format!("PORT={port} "));
            let assignments = format!("{}{}", context.assignments, port.unwrap_or_default());
            return Ok(format!("{assignments}node {}", self.server(framework, &context.dir)));
        }
        if context.is_last
            && let Some(site) = output::site(&dir)
        {
            self.needs.site = Some(site);
            return Ok("nginx".to_owned());
        }
        Err(format!("{program} cannot run, and the build script has written no server or static site"))
    }

    fn server(&mut self, framework: Framework, dir: &str) -> &'static str {
        self.needs.servers.insert((dir.to_owned(), framework));
        self.exports.extend(framework.assignment().map(str::to_owned));
        framework.entry()
    }

    fn node(&mut self, runner: &str, arguments: &[Word], context: &Context) -> Rewritten {
        let (options, rest) = words::node_options(runner, arguments);
        let mut rewritten = vec![format!("{}node", context.assignments)];
        for option in options {
            match option.value {
                Some(module) if option.preloads && module.value.starts_with('.') => {
                    let file = self.module(&module.value, context)?;
                    rewritten.push(format!("{} {}", option.name, quote(&file)));
                }
                Some(value) if option.name.starts_with("--") => {
                    rewritten.push(format!("{}={}", option.name, value.text))
                }
                Some(value) => rewritten.push(format!("{} {}", option.name, value.text)),
                None => rewritten.push(option.name),
            }
        }

        let evaluates = words::option(&arguments[..arguments.len() - rest.len()], &words::EVALUATE).is_some();
        let is_known = |script: &Word| script.value != words::STANDARD_INPUT && !script.text.contains('$');
        match rest.split_first() {
            Some((script, arguments)) if !evaluates && is_known(script) => {
                if let Some((_, name)) = script.value.rsplit_once("node_modules/.bin/") {
                    rewritten.push(self.program_file(name, context)?);
                } else {
                    rewritten.push(quote(&self.module(&script.value, context)?));
                }
                rewritten.push(words::text(arguments));
            }
            None if !evaluates => rewritten.push(quote(&self.module(".", context)?)),
            _ => {
                // The program is not known, so it may need any dependency.
                self.needs.modules.insert(join(&self.package_of(&context.dir), manifest::FILE_NAME));
                rewritten.push(words::text(rest));
            }
        }
        Ok(rewritten.join(" ").trim_end().to_owned())
    }

    /// Records the module that `node PATH` runs, and returns the path to use in the image.
    fn module(&mut self, path: &str, context: &Context) -> Rewritten {
        let dir = self.project.join(&context.dir);
        let framework = Framework::detect(&dir, &self.manifest(&context.dir)?);
        if let Some(framework) = framework.filter(|framework| framework.is_started_by(&join("", path))) {
            return Ok(self.server(framework, &context.dir).to_owned());
        }

        let file = super::resolve_module(self.project, &join(&context.dir, path));
        let file = file.ok_or_else(|| format!("{path} does not exist after the build"))?;
        if let Some(framework) = framework.filter(|framework| file == join(&context.dir, framework.entry())) {
            return Ok(self.server(framework, &context.dir).to_owned());
        }
        if let Some((importer, rest)) = file.split_once("node_modules/") {
            self.needs.programs.insert((join("", importer), manifest::package_name(rest)));
            return Ok(path.to_owned());
        }

        self.needs.modules.insert(file.clone());
        if needs_compiler(&file) {
            let manifest = self.manifest(&self.package_of(parent(&file)))?;
            return Ok(format!("{}.{}", image_path(&file), super::compiled_extension(&file, &manifest)));
        }
        Ok(path.to_owned())
    }

    fn installed_program(&mut self, name: &str, arguments: &[Word], context: &Context) -> Rewritten {
        if name == "fastify" {
            self.exports.insert("FASTIFY_ADDRESS=${FASTIFY_ADDRESS:-0.0.0.0}".to_owned());
        }
        let file = self.program_file(name, context)?;
        Ok(format!("{}node {file} {}", context.assignments, words::text(arguments)).trim_end().to_owned())
    }

    /// The path in the image of a program that a dependency provides.
    fn program_file(&mut self, name: &str, context: &Context) -> Rewritten {
        let package_dir = self.package_of(&context.dir);
        // In a workspace, the root's programs are available too.
        for importer in [package_dir.as_str(), ""] {
            let manifest = self.manifest(importer)?;
            for package in manifest.all_dependencies().map(String::as_str).chain([name]) {
                let Some(dir) = manifest::installed(&self.project.join(importer), package) else { continue };
                if let Some(file) = Manifest::read(&dir).map_err(|error| format!("{error:#}"))?.program(name)
                {
                    self.needs.programs.insert((importer.to_owned(), package.to_owned()));
                    let path = join(importer, &format!("node_modules/{package}/{file}"));
                    return Ok(quote(&image_path(&path)));
                }
            }
        }
        Err(format!("{name} is not a program of one of the project's dependencies"))
    }

    /// The directory of the workspace's package with this name or path.
    fn workspace(&self, name: &str) -> Rewritten {
        let manifests = self.sources.keys().filter(|path| Path::new(path).ends_with(manifest::FILE_NAME));
        let found = manifests.map(|path| parent(path)).find(|dir| {
            *dir == join("", name)
                || self.manifest(dir).is_ok_and(|manifest| manifest.text("name") == Some(name))
        });
        found.map(str::to_owned).ok_or_else(|| format!("the workspace has no package named {name}"))
    }

    fn package_of(&self, dir: &str) -> String {
        super::package_of(self.project, dir)
    }

    fn manifest(&self, dir: &str) -> Result<Manifest, String> {
        Manifest::read(&self.project.join(dir)).map_err(|error| format!("{error:#}"))
    }
}

#[cfg(test)]
mod tests;
