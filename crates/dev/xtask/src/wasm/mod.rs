//! Rebuilds the committed WebAssembly modules with pinned toolchains, or checks that they match their sources.
//!
//! Modules are committed so that building and testing Coracle needs no WebAssembly toolchain.

mod compile;
mod lock;
mod recipes;
mod toolchains;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, anyhow, ensure};
use coracle_hint::WithHint as _;

use self::recipes::Recipe;
use self::toolchains::Toolchains;
use crate::dist::git;
use crate::layers::metadata;

/// Rebuilds the named modules, or all of them, and updates `wasm.lock`.
///
/// # Errors
/// If a committed module has no recipe, or a build fails.
pub fn rebuild(root: &Path, names: &[String]) -> Result<()> {
    let recipes = load_recipes(root)?;
    let toolchains = toolchains(root)?;
    let files = source_files(root)?;
    let mut lock = lock::read(root)?;
    lock.retain(|name, _| recipes.iter().any(|recipe| recipe.name() == *name));

    for recipe in select(&recipes, names)? {
        let changed = build_if_different(root, recipe, &toolchains)?;
        println!("{}: {}", recipe.module.display(), if changed.is_some() { "updated" } else { "unchanged" });
        if let Some(module) = changed {
            fs::write(root.join(&recipe.module), module)?;
        }
        // Save after each module, so that the file stays accurate if a later build fails.
        lock.insert(recipe.name(), lock::digests(root, recipe, &files)?);
        lock::write(root, &lock)?;
    }
    Ok(())
}

/// Builds the named modules, or all of them, and compares their bytes with the committed files.
///
/// # Errors
/// If a committed module has no recipe, fails to build, or differs.
pub fn compare(root: &Path, names: &[String]) -> Result<()> {
    let recipes = load_recipes(root)?;
    let toolchains = toolchains(root)?;
    let selected = select(&recipes, names)?;
    let mut stale = Vec::new();
    for recipe in &selected {
        let differs = build_if_different(root, recipe, &toolchains)?.is_some();
        println!("{}: {}", recipe.module.display(), if differs { "DIFFERS" } else { "identical" });
        stale.extend(differs.then(|| recipe.name()));
    }
    // Qualification reads this line like the summary of a test binary.
    println!("test result: {} passed; {} failed", selected.len() - stale.len(), stale.len());
    reject_stale(&stale)
}

/// Checks, without building, that every committed module has a recipe and matches `wasm.lock`.
///
/// # Errors
/// Lists the modules that do not.
pub fn check_lock(root: &Path) -> Result<()> {
    if !root.join(".git").exists() {
        println!("this is not a Git checkout, so the WebAssembly modules were not checked");
        return Ok(());
    }
    let recipes = load_recipes(root)?;
    let files = source_files(root)?;
    let lock = lock::read(root)?;
    let mut stale = Vec::new();
    for recipe in &recipes {
        if lock.get(&recipe.name()) != Some(&lock::digests(root, recipe, &files)?) {
            stale.push(recipe.name());
        }
    }
    reject_stale(&stale)?;
    println!("wasm: {} modules", recipes.len());
    Ok(())
}

/// Returns all recipes, or an error if they do not cover the committed modules.
fn load_recipes(root: &Path) -> Result<Vec<Recipe>> {
    let recipes = recipes::all();
    let committed = git(root, &["ls-files", "-z"])?;
    let unknown = without_recipe(committed.split('\0'), &recipes);
    if !unknown.is_empty() {
        return Err(anyhow!("these committed modules have no recipe: {}", unknown.join(" ")))
            .hint("add them to crates/dev/xtask/src/wasm/recipes.rs");
    }
    Ok(recipes)
}

fn without_recipe<'a>(files: impl Iterator<Item = &'a str>, recipes: &[Recipe]) -> Vec<&'a str> {
    let modules = files.filter(|file| lock::is_module(Path::new(file)));
    modules.filter(|module| !recipes.iter().any(|recipe| recipe.module == Path::new(module))).collect()
}

fn select<'a>(recipes: &'a [Recipe], names: &[String]) -> Result<Vec<&'a Recipe>> {
    let known: Vec<String> = recipes.iter().map(Recipe::name).collect();
    for name in names {
        ensure!(known.contains(name), "invalid module {name:?}: expected one of {}", known.join(", "));
    }
    Ok(recipes.iter().filter(|recipe| names.is_empty() || names.contains(&recipe.name())).collect())
}

/// Lists the checkout's files, including new ones that Git does not track yet.
fn source_files(root: &Path) -> Result<Vec<PathBuf>> {
    let listing = git(root, &["ls-files", "-z", "--cached", "--others", "--exclude-standard"])?;
    let mut files: Vec<PathBuf> = listing.split('\0').map(PathBuf::from).collect();
    files.retain(|file| root.join(file).is_file());
    files.sort();
    Ok(files)
}

fn toolchains(root: &Path) -> Result<Toolchains> {
    let dir = metadata(root)?.target_directory.join("wasm");
    fs::create_dir_all(&dir)?;
    // Compilers resolve symbolic links before they remap paths.
    Ok(Toolchains(dir.canonicalize()?))
}

/// Builds a module, and returns it unless it equals the committed file.
fn build_if_different(root: &Path, recipe: &Recipe, toolchains: &Toolchains) -> Result<Option<Vec<u8>>> {
    let module = compile::build(root, recipe, toolchains)
        .with_context(|| format!("failed to build {}", recipe.module.display()))?;
    let is_identical = fs::read(root.join(&recipe.module)).is_ok_and(|committed| committed == module);
    Ok((!is_identical).then_some(module))
}

fn reject_stale(names: &[String]) -> Result<()> {
    if names.is_empty() {
        return Ok(());
    }
    let names = names.join(" ");
    Err(anyhow!("these modules do not match their sources: {names}"))
        .hint(format!("run `cargo xtask wasm {names}`"))
}

#[cfg(test)]
mod tests {
    use super::recipes::Compiler;
    use super::*;

    #[test]
    fn each_name_selects_one_module() -> Result<()> {
        let recipes = recipes::all();
        for recipe in &recipes {
            assert_eq!(select(&recipes, &[recipe.name()])?.len(), 1, "{}", recipe.name());
        }
        assert_eq!(select(&recipes, &[])?.len(), recipes.len());
        assert!(select(&recipes, &["typo".to_owned()]).is_err());
        Ok(())
    }

    #[test]
    fn reports_modules_without_a_recipe() {
        let files = ["images/prebuilt/pause.wasm", "new/pause.wasm", "new/big.wasm.gz", "new/guest.wat"];
        assert_eq!(without_recipe(files.into_iter(), &recipes::all()), ["new/pause.wasm", "new/big.wasm.gz"]);
    }

    #[test]
    fn digests_cover_only_the_module_and_its_inputs() -> Result<()> {
        let dir = tempfile::tempdir()?;
        let root = dir.path();
        let files = ["a.c", "a.h", "a.wasm", "other.c"].map(PathBuf::from);
        files.iter().try_for_each(|file| fs::write(root.join(file), "old"))?;
        let recipe = Recipe {
            module: "a.wasm".into(),
            source: "a.c".into(),
            shared: vec!["a.h".into()],
            compiler: Compiler::C,
        };
        for file in &files {
            let before = lock::digests(root, &recipe, &files)?;
            fs::write(root.join(file), "new")?;
            assert_eq!(
                lock::digests(root, &recipe, &files)? == before,
                file.ends_with("other.c"),
                "{file:?}"
            );
        }
        Ok(())
    }
}
