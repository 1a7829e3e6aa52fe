//! Path helpers that emulate a working directory, which WASI lacks.

/// Resolves `path` against `dir`, removing `.` and `..` components.
pub fn resolve(dir: &str, path: &str) -> String {
    let mut parts: Vec<&str> = if path.starts_with('/') { vec![] } else { names(dir).collect() };
    for part in names(path) {
        match part {
            "." => {}
            ".." => drop(parts.pop()),
            part => parts.push(part),
        }
    }
    format!("/{}", parts.join("/"))
}

/// Resolves `path` against the working directory.
pub fn absolute(path: &str) -> String {
    let dir = std::env::var("PWD").ok().filter(|dir| dir.starts_with('/'));
    resolve(dir.as_deref().unwrap_or("/"), path)
}

fn names(path: &str) -> impl Iterator<Item = &str> {
    path.split('/').filter(|part| !part.is_empty())
}

pub fn is_dir(path: &str) -> bool {
    std::fs::metadata(path).is_ok_and(|data| data.is_dir())
}

/// Returns whether `path` exists. A dangling symlink counts as missing.
pub fn exists(path: &str) -> bool {
    std::fs::metadata(path).is_ok()
}

/// Returns the sorted entry names of a directory.
pub fn list(dir: &str) -> Result<Vec<String>, String> {
    let entries = std::fs::read_dir(dir).map_err(|error| format!("{dir}: {}", describe_error(&error)))?;
    let names = entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
    let mut names = names
        .collect::<std::io::Result<Vec<_>>>()
        .map_err(|error| format!("{dir}: {}", describe_error(&error)))?;
    names.sort();
    Ok(names)
}

/// Formats an I/O error in the style of `strerror`.
pub fn describe_error(error: &std::io::Error) -> String {
    use std::io::ErrorKind as Kind;
    match error.kind() {
        Kind::NotFound => "No such file or directory".to_owned(),
        Kind::PermissionDenied => "Permission denied".to_owned(),
        Kind::AlreadyExists => "File exists".to_owned(),
        Kind::IsADirectory => "Is a directory".to_owned(),
        Kind::NotADirectory => "Not a directory".to_owned(),
        Kind::DirectoryNotEmpty => "Directory not empty".to_owned(),
        Kind::ReadOnlyFilesystem => "Read-only file system".to_owned(),
        // ENOTCAPABLE: the path is outside every preopened directory.
        _ if error.raw_os_error() == Some(76) => "No such file or directory".to_owned(),
        // Strip the `(os error N)` suffix.
        _ => error.to_string().split(" (os error").next().unwrap_or_default().to_owned(),
    }
}

/// Like [`describe_error`], but takes the error by value for use with `map_err`.
pub fn error_message(error: std::io::Error) -> String {
    describe_error(&error)
}
