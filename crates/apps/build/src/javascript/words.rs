//! The command lines of package managers, `node` and the programs that stand in for it. This module does no I/O.

use coracle_images::start_command;

/// The options with which `node` runs no file.
pub(super) const EVALUATE: [&str; 4] = ["-e", "--eval", "-p", "--print"];
/// In place of a script, this makes `node` read its program from standard input.
pub(super) const STANDARD_INPUT: &str = "-";
const PRELOAD: [&str; 5] = ["-r", "--require", "--import", "--loader", "--experimental-loader"];
/// The other options of `node` whose value can be the next word.
const NODE_VALUES: [&str; 5] = ["-C", "--conditions", "--env-file", "--env-file-if-exists", "--watch-path"];
/// The options of nodemon, tsx and ts-node whose value can be the next word.
const RUNNER_VALUES: &str = "-P -d -e -i -s -w --config --delay --exclude --ext --ignore --include --project --signal \
    --tsconfig --watch";
/// Options of `node` for development and for TypeScript.
const OBSOLETE: &str = "--experimental-strip-types --experimental-transform-types --inspect --watch --watch-path \
    --watch-preserve-output";
/// Packages that teach `node` TypeScript, which the build has compiled.
const COMPILERS: [&str; 5] = ["@swc-node/register", "esbuild-register", "ts-node", "tsconfig-paths", "tsx"];

/// One word of a command.
#[derive(Clone)]
pub(super) struct Word {
    /// As it is written.
    pub(super) text: String,
    /// Without quotes, and with the variables that the build knows.
    pub(super) value: String,
}

impl Word {
    pub(super) fn parse(text: &str, environment: &[(String, String)]) -> Self {
        let steps = start_command::parse(&format!("program {text}"), environment).unwrap_or_default();
        let fields = steps.iter().flat_map(|step| &step.args).skip(1);
        Self { text: text.to_owned(), value: fields.cloned().collect::<Vec<_>>().join(" ") }
    }

    pub(super) fn literal(value: &str) -> Self {
        Self { text: quote(value), value: value.to_owned() }
    }

    /// Splits `--name=value`.
    fn split_option(&self) -> (&str, Option<Self>) {
        match (self.text.split_once('='), self.value.split_once('=')) {
            (Some((name, text)), Some((_, value))) => {
                (name, Some(Self { text: text.to_owned(), value: value.to_owned() }))
            }
            _ => (&self.value, None),
        }
    }
}

/// What a package manager is told to run.
pub(super) struct Script<'a> {
    pub(super) name: &'a Word,
    pub(super) arguments: Vec<Word>,
    pub(super) directory: Option<String>,
    pub(super) workspace: Option<String>,
    /// Whether the name is that of a dependency's program, as after `exec`.
    pub(super) is_program: bool,
    /// Whether it is if there is no such script.
    pub(super) may_be_program: bool,
}

impl<'a> Script<'a> {
    pub(super) fn parse(manager: &str, words: &'a [Word]) -> Result<Self, String> {
        let mut words = words.iter();
        let mut name = None;
        let mut arguments = Vec::new();
        let mut directory = None;
        let mut workspace = None;
        let mut is_program = false;
        while let Some(word) = words.next() {
            // Only npm takes options after the script's name.
            if name.is_some() && (manager != "npm" || word.value == "--") {
                arguments
                    .extend(std::iter::once(word).filter(|word| word.value != "--").chain(words).cloned());
                break;
            }
            let (option, attached) = word.split_option();
            let value = || attached.or_else(|| words.next().cloned()).map(|word| word.value);
            match option {
                "--prefix" | "--cwd" | "--dir" | "-C" => directory = value(),
                "--workspace" | "--filter" | "-F" => workspace = value(),
                "-w" if manager == "npm" => workspace = value(),
                "workspace" if manager == "yarn" => workspace = value(),
                "--" | "--silent" | "-s" | "--quiet" | "--production" => {}
                _ if option.starts_with('-') => {
                    return Err(format!("the option {option} of {manager} is not supported"));
                }
                _ if name.is_some() => arguments.push(word.clone()),
                "run" | "run-script" => {}
                "exec" => is_program = true,
                _ => name = Some(word),
            }
        }
        let name = name.ok_or_else(|| format!("expected a script after {manager}"))?;
        let may_be_program = is_program || manager != "npm";
        Ok(Self { name, arguments, directory, workspace, is_program, may_be_program })
    }
}

/// An option of `node`.
pub(super) struct NodeOption {
    pub(super) name: String,
    pub(super) value: Option<Word>,
    /// Whether the value is a module.
    pub(super) preloads: bool,
}

/// Returns the options of `runner` that apply to the interpreter, and the words that follow its options.
pub(super) fn node_options<'a>(runner: &str, mut words: &'a [Word]) -> (Vec<NodeOption>, &'a [Word]) {
    if runner == "tsx" && words.first().is_some_and(|word| word.value == "watch") {
        words = &words[1..];
    }
    let mut options = Vec::new();
    while let Some((word, rest)) = words.split_first()
        && word.value.starts_with('-')
        && word.value != STANDARD_INPUT
    {
        words = rest;
        let (name, mut value) = word.split_option();
        let preloads = PRELOAD.contains(&name);
        let is_own = runner != "node" && !preloads && !name.starts_with("--env-file");
        let takes_value = if is_own {
            RUNNER_VALUES.split_whitespace().any(|option| option == name)
        } else {
            preloads || NODE_VALUES.contains(&name) || EVALUATE.contains(&name)
        };
        if takes_value && value.is_none() {
            value = words.first().cloned();
            words = words.get(1..).unwrap_or_default();
        }

        let is_compiler =
            |module: &Word| COMPILERS.contains(&super::manifest::package_name(&module.value).as_str());
        let is_obsolete = OBSOLETE.split_whitespace().any(|option| option == name);
        if is_own || is_obsolete || (preloads && value.as_ref().is_some_and(is_compiler)) {
            continue;
        }
        // `.env` is not in the image, and `node` would exit without it.
        let name = if name == "--env-file" { "--env-file-if-exists" } else { name };
        options.push(NodeOption { name: name.to_owned(), value, preloads });
    }
    (options, words)
}

/// The command that nodemon runs instead of `node`, if it is given one.
pub(super) fn nodemon_command(words: &[Word]) -> Option<String> {
    let index = words.iter().position(|word| word.value == "--exec" || word.value == "-x")?;
    let (program, rest) = words[index + 1..].split_first()?;
    Some(format!("{} {}", program.value, text(node_options("nodemon", rest).1)))
}

/// The text of the value of one of the options in `names`.
pub(super) fn option(words: &[Word], names: &[&str]) -> Option<String> {
    let index = words.iter().position(|word| names.contains(&word.split_option().0))?;
    words[index].split_option().1.or_else(|| words.get(index + 1).cloned()).map(|word| word.text)
}

pub(super) fn skip_options(words: &[Word]) -> &[Word] {
    &words[words.iter().take_while(|word| word.value.starts_with('-')).count()..]
}

pub(super) fn text(words: &[Word]) -> String {
    words.iter().map(|word| word.text.as_str()).collect::<Vec<_>>().join(" ")
}

/// Returns a word that stands for exactly `value`.
pub(super) fn quote(value: &str) -> String {
    let is_plain = |character: char| character.is_ascii_alphanumeric() || "+-./@_".contains(character);
    if !value.is_empty() && value.chars().all(is_plain) {
        return value.to_owned();
    }
    format!("'{}'", value.replace('\'', r"'\''"))
}
