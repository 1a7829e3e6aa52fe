//! Builds a JavaScript or TypeScript project: installs its dependencies, runs its `build` script, and collects what its
//! start commands need. The module is the shared interpreter, which runs them as `node` does.

mod commands;
mod dependencies;
mod handler;
mod interpreter;
mod manifest;
mod native;
mod output;
mod package_manager;
mod words;
mod wrangler;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use coracle_images::{PROJECT_DIRECTORY, Selector};
use serde_json::json;

use self::commands::{Needs, Rewriter};
use self::dependencies::{Dependencies, Importer};
use self::interpreter::Interpreter;
use self::manifest::Manifest;
use self::output::{Framework, below, needs_compiler};
use self::package_manager::PackageManager;
pub(crate) use self::wrangler::FILE_NAMES as WRANGLER_FILES;
use self::wrangler::Wrangler;
use crate::artifact::Artifact;
use crate::files::{self, Files, Selection};
use crate::obstacle::{self, Obstacle};
use crate::processes::{self, OVERRIDE, Processes, WEB};
use crate::report;

/// The files that only the build reads, in `.gitignore` syntax.
pub(crate) const BUILD_FILES: [&str; 4] = ["package-lock.json", "pnpm-lock.yaml", "yarn.lock", "/wit/"];
/// The build runs the first one that exists.
const BUILD_SCRIPTS: [&str; 2] = ["heroku-postbuild", "build"];
const NODE_HINT: &str = "install Node.js 26 or later from https://nodejs.org";
/// Where the main module is if package.json names none that exists.
const MAIN_FILES: [&str; 5] = ["src/index", "index", "app", "src/server", "src/main"];
/// The extensions that are tried for the path of a module.
const EXTENSIONS: [&str; 6] = ["", ".js", ".mjs", ".cjs", ".ts", ".tsx"];

/// The result of a build.
pub(crate) enum Output {
    /// The interpreter with the dependencies, and the files to deploy with it.
    Program(Artifact, Files),
    /// The directory of a static site.
    Site(PathBuf),
}

/// Adds what a project declares outside its Procfile.
pub(crate) fn complete(dir: &Path, processes: &mut Processes) -> Result<()> {
    if !processes.contains(WEB) && processes.workers().is_empty() {
        processes.set(WEB, "npm start".to_owned(), processes::DEFAULT);
    }
    if let Some(config) = wrangler_of(dir, processes)? {
        processes.database = config.database().map(str::to_owned);
        processes.has_timers = config.has_crons();
    }
    Ok(())
}

/// Also rewrites `processes` for the interpreter.
pub(crate) async fn build(
    project: &Path,
    work: &Path,
    selection: &Selection,
    processes: &mut Processes,
) -> Result<Output> {
    let wrangler = wrangler_of(project, processes)?;
    let mut obstacles = wrangler.iter().flat_map(Wrangler::obstacles).collect();
    let manager = install_and_build(project, work, selection, &mut obstacles).await?;
    let dir = manager.dir.as_path();
    let handler = handler_of(&manager, wrangler, processes).await?;

    let sources = files::selected(project, selection, &BUILD_FILES)?;
    let needs = rewrite(&manager, &sources, selection, processes, handler.is_some(), &mut obstacles).await?;
    // A project can depend on an adapter without using it, so one only explains another obstacle.
    if !obstacles.is_empty() {
        obstacles.extend(output::hosting_adapter(&Manifest::read(dir)?));
    }
    if let Some(site) = &needs.site {
        if processes.commands().keys().any(|name| name != WEB) {
            obstacles.push(processes::obstacle(
                WEB,
                "a static site has no other processes".to_owned(),
                OVERRIDE,
            ));
        }
        obstacle::ensure_none(&obstacles)?;
        report::note(format_args!("{} is a static site", site.strip_prefix(dir).unwrap_or(site).display()));
        return Ok(Output::Site(site.clone()));
    }

    let selector = selection.selector()?;
    let mut files = files::of_project(&[project], selection, &BUILD_FILES)?;
    let manifest = Manifest::read(dir)?;
    let mut scripts = BUILD_SCRIPTS.into_iter().chain(["postinstall", "prepare"]);
    if scripts.any(|name| manifest.script(name).is_some()) || !needs.compilations.is_empty() {
        files.extend(output::built_files(&selector, dir, &sources)?);
    }
    let dependencies = Dependencies::collect(&collect(dir, &needs, &selector, &mut files)?)?;
    obstacles.extend(native::check(dependencies.packages(), &sources));
    obstacle::ensure_none(&obstacles)?;
    selection.check(&files)?;
    selection.check(dependencies.files())?;

    let interpreter = Interpreter::for_project(project).await?;
    let generated = work.join("generated");
    files::remove_dir(&generated)?;
    compile(&interpreter, dir, &generated, &needs, &mut files).await?;
    if let Some(config) = &handler {
        let bundle = handler::build(&interpreter, dir, &generated, config, &selector, &mut files).await?;
        // The handler has added its assets.
        selection.check(&files)?;
        processes.edit(WEB, 0, |_| format!("node {}", words::quote(&bundle)));
    }
    for (name, command) in processes.commands() {
        report::note(format_args!("{name} process runs: {command}"));
    }

    let layers = Vec::from_iter(dependencies.layer(work)?);
    Ok(Output::Program(Artifact { module: interpreter.module(), layers }, files))
}

/// A Worker's configuration applies unless the project declares another `web` process.
fn wrangler_of(dir: &Path, processes: &Processes) -> Result<Option<Wrangler>> {
    if processes.is_default(WEB) { Wrangler::read(dir) } else { Ok(None) }
}

async fn install_and_build(
    project: &Path,
    work: &Path,
    selection: &Selection,
    obstacles: &mut Vec<Obstacle>,
) -> Result<PackageManager> {
    let manifest = Manifest::read(project)?;
    let mut manager = PackageManager::of_project(project, &selection.variables)?;
    if let Err(error) = manager.install(work).await {
        // Compiling an add-on is a common cause, and fixing that would not help.
        obstacles.extend(native::listed(&manifest));
        return Err(with_obstacles(error, obstacles));
    }

    // These make frameworks write a server for Node.js that has all its files.
    if manifest.depends_on("@sveltejs/adapter-auto") {
        if !manifest.depends_on("@sveltejs/adapter-node") {
            report::note("SvelteKit's adapter-auto adds @sveltejs/adapter-node to package.json");
        }
        manager.variables.insert("GCP_BUILDPACKS".to_owned(), "1".to_owned());
    }
    manager.variables.insert("NEXT_PRIVATE_STANDALONE".to_owned(), "true".to_owned());

    if let Some(script) = BUILD_SCRIPTS.into_iter().find(|name| manifest.script(name).is_some()) {
        manager.run_script(script).await.map_err(|error| with_obstacles(error, obstacles))?;
    }
    Ok(manager)
}

fn with_obstacles(error: anyhow::Error, obstacles: &[Obstacle]) -> anyhow::Error {
    match obstacle::ensure_none(obstacles) {
        Ok(()) => error,
        Err(report) => report.context(format!("{error:#}")),
    }
}

/// The configuration of the fetch handler that the `web` process serves, if it does.
async fn handler_of(
    manager: &PackageManager,
    wrangler: Option<Wrangler>,
    processes: &Processes,
) -> Result<Option<Wrangler>> {
    let dir = &manager.dir;
    let Some(mut config) = wrangler else {
        if !processes.is_default(WEB) {
            return Ok(None);
        }
        return Ok(handler::detect(dir, &Manifest::read(dir)?).map(Wrangler::of_module));
    };
    if let Some(command) = &config.build.command {
        manager.run_command(config.build.cwd.as_deref().unwrap_or_default(), command).await?;
    }
    config.follow_redirect(dir)?;
    Ok(Some(config))
}

/// Rewrites all start commands, except that of a handler, and runs the compilers among them.
async fn rewrite(
    manager: &PackageManager,
    sources: &Files,
    selection: &Selection,
    processes: &mut Processes,
    has_handler: bool,
    obstacles: &mut Vec<Obstacle>,
) -> Result<Needs> {
    let mut commands = processes.commands();
    commands.retain(|name, _| !has_handler || name != WEB);
    let new_rewriter = || Rewriter::new(&manager.dir, sources, &selection.variables, manager.runs_hooks());

    // The compiler's output must exist before the programs after it can be resolved, so errors do not count yet.
    let mut rewriter = new_rewriter();
    commands.values().for_each(|command| drop(rewriter.rewrite(command)));
    for (dir, command) in &rewriter.needs.compilations {
        manager.run_command(dir, command).await?;
    }

    let mut rewriter = new_rewriter();
    for (name, command) in &commands {
        match rewriter.rewrite(command) {
            Ok(rewritten) => processes.edit(name, 0, |_| rewritten),
            Err(reason) => obstacles.push(processes::obstacle(name, reason, OVERRIDE)),
        }
    }
    Ok(rewriter.needs)
}

/// Adds the files that the start commands need, and returns what imports their dependencies.
fn collect(dir: &Path, needs: &Needs, selector: &Selector, files: &mut Files) -> Result<Vec<Importer>> {
    let mut packages: BTreeSet<_> = needs.programs.iter().map(|(package, _)| package.clone()).collect();
    for module in &needs.modules {
        if !files.contains_key(module) {
            let built = output::built_module(selector, dir, files, module)?;
            files.extend(built);
        }
        packages.insert(package_of(dir, parent(module)));
    }

    let mut importers = Vec::new();
    for package in &packages {
        let mut importer = Importer::of_package(dir, package)?;
        let programs = needs.programs.iter().filter(|(location, _)| location == package);
        importer.packages.extend(programs.map(|(_, name)| (name.clone(), false)));
        let framework = Framework::detect(&importer.dir, &Manifest::read(&importer.dir)?);
        importers.push(importer);

        let is_started = needs.servers.iter().any(|(location, _)| location == package);
        if !is_started && let Some(framework) = framework {
            importers.extend(framework.collect_for_custom_server(selector, dir, package, files)?);
        }
    }
    for (package, framework) in &needs.servers {
        importers.extend(framework.collect(selector, dir, package, files)?);
    }
    Ok(importers)
}

/// Compiles the TypeScript modules that the start commands run, and the project's modules that they import.
async fn compile(
    interpreter: &Interpreter,
    dir: &Path,
    output: &Path,
    needs: &Needs,
    files: &mut Files,
) -> Result<()> {
    let mut by_extension = BTreeMap::<_, Vec<_>>::new();
    for module in needs.modules.iter().filter(|module| needs_compiler(module)) {
        let manifest = Manifest::read(&dir.join(package_of(dir, parent(module))))?;
        by_extension.entry(compiled_extension(module, &manifest)).or_default().push(dir.join(module));
    }
    for (extension, modules) in by_extension {
        let request = json!({"modules": modules, "extension": extension, "output": output});
        interpreter.run("compile.mjs", dir, &request).await.context("failed to compile TypeScript")?;
        files.extend(below(&Selector::new(output, &[])?, output, "")?);
    }
    Ok(())
}

/// What is appended to the name of a compiled module. As with tsx, its package selects the format.
fn compiled_extension(module: &str, manifest: &Manifest) -> &'static str {
    let is_in_module_package = manifest.text("type") == Some("module") && !module.ends_with(".cts");
    if is_in_module_package || module.ends_with(".mts") { "mjs" } else { "cjs" }
}

/// The module that runs if there is no start script. The sources of a static site can have the same names, so only
/// `server.js` and a declared module take precedence over a built site.
fn main_module(dir: &Path, manifest: &Manifest) -> Option<String> {
    let declared = ["server.js"].into_iter().chain(manifest.text("main"));
    let is_site = manifest.script("build").is_some() && output::site(dir).is_some();
    let conventional = if is_site { &[][..] } else { &MAIN_FILES };
    let mut candidates = declared.chain(conventional.iter().copied());
    candidates.find_map(|path| resolve_module(dir, &join("", path)))
}

/// The file that `node PATH` runs in `dir`.
fn resolve_module(dir: &Path, path: &str) -> Option<String> {
    let file = |path: &str| {
        let mut names = EXTENSIONS.into_iter().map(|extension| format!("{path}{extension}"));
        names.find(|name| dir.join(name).is_file())
    };
    file(path).or_else(|| {
        let manifest = Manifest::read(&dir.join(path)).ok()?;
        let main = manifest.text("main").map(|main| join(path, main));
        main.and_then(|main| file(&main)).or_else(|| file(&join(path, "index")))
    })
}

/// The nearest directory with a `package.json`, from `path` up to the project.
fn package_of(project: &Path, path: &str) -> String {
    let found = Path::new(path).ancestors().find(|dir| project.join(dir).join(manifest::FILE_NAME).is_file());
    found.map(|dir| dir.to_string_lossy().into_owned()).unwrap_or_default()
}

/// Appends a path to a relative directory, and normalizes it. The project's root is the empty string, or `/app` in
/// `path`, as on Heroku.
fn join(dir: &str, path: &str) -> String {
    let (base, path) = match Path::new(path).strip_prefix(PROJECT_DIRECTORY) {
        Ok(rest) => ("", rest.to_str().unwrap_or(path)),
        Err(_) if path.starts_with('/') => ("..", path),
        Err(_) => (dir, path),
    };
    let mut parts = Vec::new();
    for part in base.split('/').chain(path.split('/')) {
        match part {
            "" | "." => {}
            ".." if parts.last().is_some_and(|last| *last != "..") => drop(parts.pop()),
            _ => parts.push(part),
        }
    }
    parts.join("/")
}

/// The absolute path in the image of a path that is relative to the project.
fn image_path(path: &str) -> String {
    format!("/{}", join(PROJECT_DIRECTORY, path))
}

/// Renames a project's files for a layer, whose paths are relative to the image's root.
pub(crate) fn in_image(files: Files) -> Files {
    files.into_iter().map(|(name, path)| (image_path(&name).split_off(1), path)).collect()
}

fn parent(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(dir, _)| dir)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Creates a directory with these files.
    pub(super) fn directory(files: &[(&str, &str)]) -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        for (name, content) in files {
            let path = dir.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, content).unwrap();
        }
        dir
    }

    #[test]
    fn built_site_takes_precedence_over_a_module_that_is_not_declared() {
        let builds = r#"{"main": "missing.js", "scripts": {"build": "vite build"}}"#;
        for (manifest, other, main) in [
            (builds, "dist/index.html", None),
            (builds, "server.js", Some("server.js")),
            ("{}", "public/index.html", Some("src/index.ts")),
            (r#"{"main": "./lib"}"#, "lib/index.js", Some("lib/index.js")),
        ] {
            let dir = directory(&[("package.json", manifest), ("src/index.ts", ""), (other, "")]);
            let manifest = Manifest::read(dir.path()).unwrap();
            assert_eq!(main_module(dir.path(), &manifest).as_deref(), main, "{other}");
        }
    }
}
