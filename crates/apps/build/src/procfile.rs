//! Reads a `Procfile`, also with the names and quotes that Notepad and `echo` give it on Windows.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, anyhow, bail};
use coracle_hint::WithHint as _;
use coracle_images::start_command::is_process_type;

use crate::tool;

pub(crate) const FILE_NAME: &str = "Procfile";
/// The starts of the lines that declare nothing: comments, and the document marker of YAML.
const IGNORED: [&str; 3] = ["#", "//", "---"];

/// Returns the commands by process type, or `None` if `dir` has no Procfile.
pub(crate) fn read(dir: &Path) -> Result<Option<BTreeMap<String, String>>> {
    let Some(path) = find(dir).with_context(|| format!("failed to list {}", dir.display()))? else {
        return Ok(None);
    };
    parse(&tool::read(&path)?).map(Some).with_context(|| format!("failed to parse {}", path.display()))
}

/// Prefers a name without an extension, and then `Procfile` to `procfile`.
fn find(dir: &Path) -> std::io::Result<Option<PathBuf>> {
    let mut names = Vec::new();
    for entry in dir.read_dir()? {
        let name = entry?.file_name();
        let is_match = name.eq_ignore_ascii_case(FILE_NAME) || name.eq_ignore_ascii_case("Procfile.txt");
        if is_match && !dir.join(&name).is_dir() {
            names.push((name.len(), name));
        }
    }
    Ok(names.into_iter().min().map(|(_, name)| dir.join(name)))
}

fn parse(text: &str) -> Result<BTreeMap<String, String>> {
    let mut commands = BTreeMap::new();
    for (index, line) in text.lines().map(str::trim).enumerate() {
        if line.is_empty() || IGNORED.iter().any(|start| line.starts_with(*start)) {
            continue;
        }
        // `"web": "a"` has two quoted parts, whereas `"web: a "b""` is quoted as a whole.
        let Some((name, command)) = entry(line).or_else(|| entry(unquote(line)?)) else {
            let error = anyhow!("line {}: expected TYPE: COMMAND", index + 1);
            bail!(error.hint(
                "write each command on one line, as in `web: gunicorn app:app`, and start comments with `#`"
            ));
        };
        if !command.is_empty() {
            commands.insert(name.to_owned(), command.to_owned());
        }
    }
    Ok(commands)
}

fn entry(line: &str) -> Option<(&str, &str)> {
    let (name, command) = line.split_once(':')?;
    let name = unquote(name.trim()).unwrap_or(name).trim();
    let command = command.trim();
    // In `"$PYTHON" "app.py"`, the quotes belong to the words.
    let command = match unquote(command) {
        Some(inner) if !inner.contains(&command[..1]) => inner,
        _ => command,
    };
    is_process_type(name).then_some((name, command))
}

fn unquote(text: &str) -> Option<&str> {
    ['"', '\''].into_iter().find_map(|quote| text.strip_prefix(quote)?.strip_suffix(quote))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_file_as_windows_saves_it() {
        let utf16: Vec<u8> = "\u{feff}web: serve\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        for name in ["Procfile", "procfile", "Procfile.txt", "ProcFile.TXT"] {
            let dir = tempfile::tempdir().unwrap();
            std::fs::write(dir.path().join(name), &utf16).unwrap();
            assert_eq!(read(dir.path()).unwrap().unwrap()["web"], "serve", "{name}");

            std::fs::write(dir.path().join(name), b"web: caf\xe9").unwrap();
            let error = format!("{:#}", read(dir.path()).unwrap_err());
            assert!(error.contains(name) && error.contains("save the file as UTF-8"), "{error}");
        }
    }

    #[test]
    fn removes_the_quotes_around_lines_and_commands() {
        for (line, command) in [
            ("\"web: gunicorn app:app\" ", "gunicorn app:app"),
            ("'web: gunicorn app:app'", "gunicorn app:app"),
            ("web: \"gunicorn 'app:create()'\"", "gunicorn 'app:create()'"),
            ("\"web\": \"gunicorn app:app\"", "gunicorn app:app"),
            ("web: \"$PYTHON\" \"app.py\"", "\"$PYTHON\" \"app.py\""),
        ] {
            assert_eq!(parse(line).unwrap()["web"], command, "{line}");
        }
    }

    #[test]
    fn rejects_other_lines() {
        for line in ["web gunicorn app:app", "gunicorn app", "\"web: gunicorn app", "“web: gunicorn app”"]
        {
            let error = parse(&format!("# Comment\n\n{line}")).unwrap_err();
            assert_eq!(error.to_string(), "line 3: expected TYPE: COMMAND", "{line}");
        }
    }
}
