//! The parts of Docker's command line that Makefiles use to build and publish an image.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use anyhow::{Result, bail, ensure};
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Args, Subcommand};
use coracle_images::Reference;

use super::LoginArgs;

/// The commands of the `docker` stand-in, and their equivalents.
const COMMANDS: [(&str, &str); 6] = [
    ("build", "build"),
    ("images", "image built ls"),
    ("push", "image built push"),
    ("rmi", "image built rm"),
    ("save", "image built save"),
    ("tag", "image built tag"),
];

/// The flags of `docker build` that have no effect: the long name, the short name, and whether there is a value.
const IGNORED_FLAGS: [(&str, Option<char>, bool); 18] = [
    ("build-arg", None, true),
    ("platform", None, true),
    ("label", None, true),
    ("progress", None, true),
    ("network", None, true),
    ("builder", None, true),
    ("cache-from", None, true),
    ("cache-to", None, true),
    ("provenance", None, true),
    ("sbom", None, true),
    ("secret", None, true),
    ("ssh", None, true),
    ("quiet", Some('q'), false),
    ("load", None, false),
    ("pull", None, false),
    ("no-cache", None, false),
    ("rm", None, false),
    ("force-rm", None, false),
];

/// The flags of `coracle build` that produce an image.
#[derive(Debug, Args)]
#[command(args(ignored_flags()))]
pub struct BuildImageArgs {
    /// Build an image with this name, for `kind load docker-image` or `coracle image built push`. Repeatable.
    #[arg(long, short, value_name = "IMAGE", value_parser = tagged, conflicts_with = "output")]
    pub tag: Vec<Reference>,
    /// Dockerfile of a Go image, for its user, entry point and program paths [default: DIR/Dockerfile].
    #[arg(long, short, value_name = "FILE", requires = "tag", overrides_with = "file")]
    pub file: Option<PathBuf>,
    /// Stage of the Dockerfile to read [default: the last one].
    #[arg(long, value_name = "STAGE", requires = "tag", overrides_with = "target")]
    pub target: Option<String>,
    /// Add a file or directory to the image. SOURCE is relative to the project, and PATH defaults to /SOURCE.
    #[arg(long, env = "CORACLE_BUILD_COPY", value_name = "SOURCE[:PATH],...", value_delimiter = ',')]
    pub copy: Vec<String>,
    /// Program path and first arguments, separated by spaces, for containers without a `command` [default: the
    /// Dockerfile's, or /app.wasm].
    #[arg(long, env = "CORACLE_BUILD_ENTRYPOINT", value_name = "COMMAND")]
    pub entrypoint: Option<String>,
}

impl BuildImageArgs {
    /// Rejects image flags without `--tag`. clap's `requires` would also reject their environment variables, which may
    /// be exported for other builds.
    pub(crate) fn check(&self, matches: &ArgMatches) -> Result<()> {
        for name in ["copy", "entrypoint"] {
            let is_given = matches.value_source(name) == Some(ValueSource::CommandLine);
            ensure!(!is_given || !self.tag.is_empty(), "--{name} requires --tag");
        }
        Ok(())
    }
}

/// Subcommands of `coracle image built`.
#[derive(Debug, Subcommand)]
pub enum BuiltCommand {
    /// List the images from `coracle build --tag`.
    Ls,
    /// Push a built image to the registry in its name.
    ///
    /// As in Docker, the default registry is Docker Hub. Names in the cluster registry start with `coracle.local/`.
    Push {
        /// Image to push.
        image: String,
        /// Registry credentials.
        #[command(flatten)]
        login: LoginArgs,
    },
    /// Export built images to a tar archive.
    Save {
        /// Path of the archive to write [default: standard output].
        #[arg(short, long, value_name = "FILE")]
        output: Option<PathBuf>,
        /// Images to export.
        #[arg(required = true)]
        images: Vec<String>,
    },
    /// Add a name to a built image.
    Tag {
        /// Existing image name.
        source: String,
        /// New image name.
        #[arg(value_parser = tagged)]
        target: Reference,
    },
    /// Remove built images.
    Rm {
        /// Succeed even if an image does not exist.
        #[arg(short, long)]
        force: bool,
        /// Images to remove.
        #[arg(required = true)]
        images: Vec<String>,
    },
}

/// Returns the flags without an effect that `coracle build` was given.
pub(crate) fn ignored_build_flags(matches: &ArgMatches) -> Vec<String> {
    let given = IGNORED_FLAGS.iter().filter(|(name, ..)| super::is_explicit(matches, name));
    given.map(|(name, ..)| format!("--{name}")).collect()
}

/// Translates Docker's command line if the binary is linked as `docker`. Rejects other commands, since `docker run` must
/// not run a module.
pub(super) fn normalize(arguments: &mut Vec<OsString>) -> Result<()> {
    if arguments.first().is_some_and(|program| Path::new(program).ends_with("docker")) {
        translate(arguments)?;
    }
    if arguments.get(1).is_some_and(|command| command == "build") {
        remove_image_output(arguments)?;
    }
    Ok(())
}

fn translate(arguments: &mut Vec<OsString>) -> Result<()> {
    if let [_, group, command, ..] = &arguments[..]
        && ((group == "buildx" && command == "build") || group == "image")
    {
        arguments.remove(1);
    }

    let command = arguments.get(1).and_then(|argument| argument.to_str()).unwrap_or_default();
    if matches!(command, "version" | "--version") {
        return Ok(());
    }
    let Some((_, equivalent)) = COMMANDS.iter().find(|(name, _)| *name == command) else {
        bail!(
            "unsupported command {command:?}: docker is a link to Coracle, which supports only {}, and stopping and starting kind's nodes",
            COMMANDS.map(|(name, _)| name).join(", ")
        );
    };
    arguments.splice(1..2, equivalent.split(' ').map(OsString::from));
    Ok(())
}

/// Removes an `--output` that selects one of Docker's exporters, if that only stores the image.
fn remove_image_output(arguments: &mut Vec<OsString>) -> Result<()> {
    let exporter = |index: usize| {
        let flag = arguments[index].to_str()?;
        let (value, words) = match flag.split_once('=') {
            Some(("--output" | "-o", value)) => (value, 1),
            None if matches!(flag, "--output" | "-o") => (arguments.get(index + 1)?.to_str()?, 2),
            _ => return None,
        };
        value.starts_with("type=").then(|| (value.to_owned(), index..index + words))
    };
    if let Some((value, range)) = (0..arguments.len()).find_map(exporter) {
        ensure!(
            matches!(value.trim_end_matches(",push=false"), "type=image" | "type=docker"),
            "unsupported --output {value}: expected type=image or type=docker"
        );
        arguments.drain(range);
    }
    Ok(())
}

fn ignored_flags() -> impl Iterator<Item = Arg> {
    IGNORED_FLAGS.into_iter().map(|(name, short, has_value)| {
        let flag = Arg::new(name).long(name).short(short).action(ArgAction::Append);
        let flag = flag.requires("tag").conflicts_with("output");
        let flag = flag.help("Accepted as in `docker build`, but ignored").help_heading("Docker options");
        if has_value {
            flag.value_name("VALUE")
        } else {
            flag.value_name("BOOL").num_args(0..=1).require_equals(true).default_missing_value("true")
        }
    })
}

fn tagged(text: &str) -> Result<Reference> {
    let name: Reference = text.parse()?;
    ensure!(name.digest().is_none(), "expected a name without a digest");
    Ok(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_only_harmless_docker_command_lines() {
        for (line, is_valid) in [
            ("coracle build --build-arg A=b --build-arg C -t a -t b:v1 -f Dockerfile .", true),
            ("docker buildx build --platform=linux/amd64 --pull=false -t a --load .", true),
            ("coracle build --ldflags -s --tags a,b --package ./cmd", true),
            ("bin/docker image save a -o a.tar", true),
            ("docker buildx build --provenance=false --sbom false --ssh default -t a .", true),
            ("docker push a", true),
            ("docker rmi -f a b", true),
            ("docker run a", false),
            ("coracle buildx build -t a .", false),
            ("coracle build -t a --push .", false),
            ("coracle build -t a -o a.wasm", false),
            ("coracle build -f Dockerfile", false),
            ("coracle build -t A", false),
        ] {
            let mut arguments: Vec<_> = line.split(' ').map(OsString::from).collect();
            let is_accepted = normalize(&mut arguments).is_ok()
                && crate::cli::command().try_get_matches_from(arguments).is_ok();
            assert_eq!(is_accepted, is_valid, "{line}");
        }
    }
}
