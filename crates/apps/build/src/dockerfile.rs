//! Reads what the final stage of a Dockerfile says for certain about its image, so that mistakes fail as they do in
//! Docker. Nothing is run, and no variable is expanded. This module does no I/O.

use std::path::{Component, Path, PathBuf};

use anyhow::Result;
use parse_dockerfile::{Command, CopyInstruction, Instruction, Source, Stage};

/// The user and the home directory in the `nonroot` variants of distroless images.
const NONROOT: &str = "65532";
const NONROOT_HOME: &str = "/home/nonroot";
/// Programs that run the program in their arguments.
const LAUNCHERS: [&str; 5] = ["catatonit", "dlv", "dumb-init", "tini", "tini-static"];

/// The facts about an image. What is uncertain is `None`.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct FinalStage {
    /// The value of `USER`.
    pub user: Option<String>,
    /// The program and its first arguments, unless that program only starts another one.
    pub entrypoint: Option<Vec<String>>,
    /// All files and directories that can be or contain a program.
    pub programs: Option<Vec<String>>,
    /// Set if root owns every directory except `/tmp` and the user's home.
    pub layout: Option<RootOwned>,
}

/// The directories of an image whose files belong to root.
#[derive(Debug, PartialEq, Eq)]
pub struct RootOwned {
    /// The directory that the user can write to, if any.
    pub home: Option<&'static str>,
    /// Whether a container starts there, and not in the root.
    pub starts_at_home: bool,
}

/// The state after some of a stage's instructions.
struct State {
    user: Option<String>,
    home: Option<&'static str>,
    working_dir: Option<PathBuf>,
    entrypoint: Option<Vec<String>>,
    copies: Vec<Copied>,
    /// Whether the image can have files that no known copy explains.
    has_other_files: bool,
    /// Whether a directory can belong to another user than root.
    has_other_owners: bool,
}

struct Copied {
    target: PathBuf,
    /// The file that is created in the directory `target`, unless the source is a directory.
    file: Option<PathBuf>,
}

impl FinalStage {
    /// Reads the stage named `target`, or else the last one. Returns `None` if there is no such stage.
    ///
    /// # Errors
    /// If the syntax is invalid or unsupported. Docker accepts more, such as a here-document after a command.
    pub fn parse(text: &str, target: Option<&str>) -> Result<Option<Self>> {
        let dockerfile = parse_dockerfile::parse(text)?;
        let is_target = |stage: &Stage<'_, '_>| {
            let name = stage.from.as_.as_ref().map(|(_, name)| &name.value);
            target.is_none_or(|target| name.is_some_and(|name| name.eq_ignore_ascii_case(target)))
        };
        let Some(stage) = dockerfile.stages().filter(is_target).last() else { return Ok(None) };
        let mut state = State::of_base(&stage.from.image.value);
        stage.instructions.iter().for_each(|instruction| state.apply(instruction));
        Ok(Some(state.into()))
    }
}

impl State {
    /// Only `scratch` and the distroless images without a shell are known to have no programs.
    fn of_base(image: &str) -> Self {
        let name = image.split('@').next().unwrap_or_default();
        let (repository, tag) = name.split_once(':').unwrap_or((name, "latest"));
        let variant = repository.strip_prefix("gcr.io/distroless/").and_then(|name| name.split('-').next());
        let is_distroless =
            matches!(variant, Some("static" | "base" | "cc")) && matches!(tag, "latest" | "nonroot");
        let is_known = is_distroless || name == "scratch";
        let is_nonroot = is_distroless && tag == "nonroot";
        Self {
            user: is_known.then(|| if is_nonroot { NONROOT } else { "0" }.to_owned()),
            home: is_distroless.then_some(NONROOT_HOME),
            working_dir: is_known.then(|| if is_nonroot { NONROOT_HOME } else { "/" }.into()),
            entrypoint: None,
            copies: Vec::new(),
            has_other_files: !is_known,
            has_other_owners: !is_known,
        }
    }

    fn apply(&mut self, instruction: &Instruction<'_>) {
        match instruction {
            Instruction::User(user) => self.user = literal(&user.arguments.value).map(str::to_owned),
            Instruction::Workdir(directory) => self.working_dir = self.resolve(&directory.arguments.value),
            Instruction::Entrypoint(entrypoint) => {
                self.entrypoint = match &entrypoint.arguments {
                    Command::Exec(words) => {
                        Some(words.value.iter().map(|word| word.value.to_string()).collect())
                    }
                    _ => None,
                };
            }
            Instruction::Copy(copy) => self.copy(copy),
            Instruction::Add(_) | Instruction::Run(_) => {
                self.has_other_files = true;
                self.has_other_owners = true;
            }
            Instruction::Volume(_) => self.has_other_owners = true,
            _ => {}
        }
    }

    fn copy(&mut self, copy: &CopyInstruction<'_>) {
        let Some(target) = self.resolve(&copy.dest.value) else {
            self.has_other_files = true;
            self.has_other_owners = true;
            return;
        };
        self.has_other_owners |=
            copy.options.iter().any(|flag| matches!(&*flag.name.value, "chown" | "chmod"));
        for source in &copy.src {
            let name = match source {
                Source::Path(path) => Path::new(&*path.value).file_name(),
                _ => None,
            };
            self.copies.push(Copied { file: name.map(|name| target.join(name)), target: target.clone() });
        }
    }

    /// Returns the absolute and normalized form of a path, unless it depends on something unknown.
    fn resolve(&self, path: &str) -> Option<PathBuf> {
        let path = Path::new(literal(path)?);
        let mut resolved = if path.is_absolute() { PathBuf::new() } else { self.working_dir.clone()? };
        for component in path.components() {
            match component {
                Component::ParentDir => drop(resolved.pop()),
                Component::CurDir => {}
                other => resolved.push(other),
            }
        }
        Some(resolved)
    }
}

impl From<State> for FinalStage {
    fn from(state: State) -> Self {
        let program = state.entrypoint.iter().flatten().next().and_then(|word| state.resolve(word));
        // A source can be a file or a directory. It is known to be a file if the entry point runs it.
        let place = |copied: &Copied| match &copied.file {
            Some(file) if copied.file == program => file.clone(),
            _ => copied.target.clone(),
        };
        let places: Vec<PathBuf> = state.copies.iter().map(place).collect();
        let is_copied =
            program.as_ref().is_some_and(|program| places.iter().any(|place| program.starts_with(place)));
        let is_complete = !state.has_other_files && places.iter().all(|place| place.parent().is_some());

        let is_launcher = |words: &Vec<String>| {
            let name = words.first().and_then(|path| path.rsplit('/').next());
            name.is_some_and(|name| LAUNCHERS.contains(&name))
                || words.iter().any(|word| word == "--" || word.ends_with(".sh"))
        };
        let is_usable =
            |words: &Vec<String>| !words.is_empty() && (is_copied || is_complete) && !is_launcher(words);

        // A copied directory keeps its owner and mode, so all copies must be the entry point.
        let has_only_program = places.iter().all(|place| Some(place) == program.as_ref());
        let starts_at_home =
            state.home.is_some() && state.working_dir.as_deref() == state.home.map(Path::new);
        let starts_at_root = state.working_dir.as_deref() == Some(Path::new("/"));
        let is_root_owned = !state.has_other_owners && has_only_program && (starts_at_home || starts_at_root);
        Self {
            user: state.user,
            entrypoint: state.entrypoint.filter(is_usable),
            programs: is_complete.then(|| places.iter().map(|place| place.display().to_string()).collect()),
            layout: is_root_owned.then_some(RootOwned { home: state.home, starts_at_home }),
        }
    }
}

fn literal(text: &str) -> Option<&str> {
    (!text.contains(['$', '"', '\''])).then_some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The user, the entry point, the programs, and whether root owns the files. `?` is uncertain.
    fn describe(text: &str) -> String {
        let text = format!("FROM golang AS build\nUSER builder\n{}", text.replace("; ", "\n"));
        let stage = FinalStage::parse(&text, None).unwrap().unwrap();
        let list = |words: Option<Vec<String>>| words.map_or("?".to_owned(), |words| words.join(","));
        let owner =
            stage.layout.map_or("?", |layout| if layout.starts_at_home { "root,home" } else { "root" });
        format!(
            "{} {} {} {owner}",
            stage.user.as_deref().unwrap_or("?"),
            list(stage.entrypoint),
            list(stage.programs)
        )
    }

    #[test]
    fn reports_only_what_is_certain() {
        for (text, expected) in [
            (
                r#"FROM gcr.io/distroless/static:nonroot; WORKDIR /; COPY --from=build /src/manager .; USER 1:1; ENTRYPOINT ["/manager", "-v"]"#,
                "1:1 /manager,-v /manager root",
            ),
            (
                r#"FROM gcr.io/distroless/static-debian12:nonroot; COPY a /a; ENTRYPOINT ["/a"]"#,
                "65532 /a /a root,home",
            ),
            (r#"FROM scratch; COPY a /a; ENTRYPOINT ["/typo"]"#, "0 /typo /a ?"),
            (r#"FROM scratch; COPY --chown=1 a /a; ENTRYPOINT ["/a"]"#, "0 /a /a ?"),
            ("FROM scratch; COPY --from=build /out /; USER $ID", "? ? ? ?"),
            ("FROM scratch; COPY a $BIN/a; ENTRYPOINT /a", "0 ? ? ?"),
            (r#"FROM gcr.io/distroless/static:debug; COPY a /a; ENTRYPOINT ["/a"]"#, "? /a ? ?"),
            (r#"FROM ${BASE}; COPY a /a; USER app; ENTRYPOINT ["/sbin/tini", "--", "/a"]"#, "app ? ? ?"),
            (r#"FROM scratch; COPY a /a; RUN ["/a"]; ENTRYPOINT ["/b"]"#, "0 ? ? ?"),
            (r#"FROM scratch; COPY tini a /; ENTRYPOINT ["/tini", "/a"]"#, "0 ? ? ?"),
            ("FROM build", "? ? ? ?"),
        ] {
            assert_eq!(describe(text), expected, "{text}");
        }
    }

    #[test]
    fn target_selects_the_stage() {
        let text = "FROM scratch AS first\nUSER a\nFROM scratch\nUSER b";
        assert_eq!(FinalStage::parse(text, Some("First")).unwrap().unwrap().user.as_deref(), Some("a"));
        assert_eq!(FinalStage::parse(text, Some("missing")).unwrap(), None);
    }
}
