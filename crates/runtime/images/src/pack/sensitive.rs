//! Keeps databases, private keys, tokens and `.env` files out of an application, unless the user lists them.
//!
//! A file is recognized by its name or by the start of its content. Installed packages are not examined, and neither
//! is the text of source code and pages, because both often contain sample keys.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use bytes::Bytes;
use regex::bytes::Regex;

use super::PackError;
use super::bundle::normalize;
use crate::DiskError;
use crate::unpack::printable;

/// The file of an archive that lists sensitive files, with one path on each line.
pub(super) const LIST: &str = ".coracle/files";

/// How much of a file is examined. A key can follow a chain of certificates.
const HEAD_BYTES: usize = 32 << 10;
/// The most files that an error names. It counts the others.
const REPORTED_MAX: usize = 10;
const PACKAGE_DIRECTORIES: [&str; 2] = ["node_modules", "site-packages"];
/// The extensions of source code, pages and images.
const SOURCE_EXTENSIONS: &str = "astro cjs css cts go htm html ipynb js jsx map md mdx mjs mts py pyc pyi rs rst \
                                 svelte svg ts tsx vue wasm";
/// Extensions that a compressed file or a backup has in addition to its own.
const COPY_EXTENSIONS: &str = "backup bak br gz old orig zst";
/// The parts of a name that mark a file with placeholders.
const TEMPLATE_PARTS: &str = "dist example sample template";

/// The headers of SQLite with its write-ahead log and journal, DuckDB, bbolt, Access, `pg_dump` and Redis.
static DATABASE: LazyLock<Regex> = LazyLock::new(|| {
    any_of(&[
        r"\ASQLite format 3\x00",
        r"\A\x37\x7f\x06[\x82\x83]",
        r"\A\xd9\xd5\x05\xf9\x20\xa1\x63\xd7",
        r"\A(?s:.{8})DUCK(?s:.)\x00",
        r"\A(?s:.{16})\xed\xda\x0c\xed",
        r"\A\x00\x01\x00\x00Standard (Jet|ACE) DB",
        r"\APGDMP\x01",
        r"\AREDIS00\d\d",
    ])
});
/// An SQL dump that has rows.
static DATABASE_DUMP: LazyLock<Regex> = LazyLock::new(|| {
    any_of(&[r"(?m)^-- (PostgreSQL database|MySQL|MariaDB) dump(?s:.*)^(INSERT INTO|COPY) "])
});
/// PEM, also in a JSON string, DER, and the keys of age, PuTTY, minisign and a kubeconfig.
static PRIVATE_KEY: LazyLock<Regex> = LazyLock::new(|| {
    any_of(&[
        r"-----BEGIN [A-Z0-9 ]*PRIVATE KEY( BLOCK)?-----(\s|\\[rn])+[A-Za-z0-9+/]{3}",
        r"\A\x30(\x82(?s:..)|\x81(?s:.)|[\x20-\x7f])\x02\x01[\x00\x01][\x02\x04\x30]",
        r"AGE-SECRET-KEY-[A-Z0-9-]{40}",
        r"\APuTTY-User-Key-File-",
        r"\Auntrusted comment: .*secret key",
        r#"client-key-data"?: *"?[A-Za-z0-9+/]{16}"#,
    ])
});
/// A JWT alone, in a header or in a field for a token, Coracle's join tokens, and tokens with distinctive prefixes.
static TOKEN: LazyLock<Regex> = LazyLock::new(|| {
    any_of(&[
        r#"\A\{[^{}\n]*"\w*(?i:token)": ?"eyJ[\w-]+\.eyJ"#,
        r"(?m)^(Authorization: )?(Bearer )?eyJ[\w-]+\.eyJ[\w-]+\.[\w-]+\s*$",
        r#"(?m)^( {0,4}|\t)(export )?"?\w*(?i:token)"? *[:=] *["']?eyJ[\w-]+\.eyJ[\w-]+\.[\w-]{16}"#,
        r"c1\.[\w-]{43}\.[a-z0-9]{6}\.[a-z0-9]{16}",
        r#"\A\s*\{[^{}]*"refresh_token": *"[^"\s]{32}"#,
        r"\b(gh[pousr]_|npm_)[A-Za-z0-9]{36}",
        r"\b(github_pat_|glpat-|pypi-AgE|xox[bp]-\d|sk_live_)[\w-]{20}",
        r"(?m)^(?i:aws_secret_access_key) *= *[\w+/]{40}",
    ])
});
/// Text that has only comments and assignments to variables.
static ASSIGNMENTS: LazyLock<Regex> =
    LazyLock::new(|| any_of(&[r"\A(\s*(#|(export )?[A-Z][A-Z0-9_]*=).*(\n|\z))+\s*\z"]));
static SECRET_ASSIGNMENT: LazyLock<Regex> = LazyLock::new(|| {
    any_of(&[r#"(?m)^\s*(export )?\w*((PASSWORD|SECRET|TOKEN|_KEY)=["']?[^\s"'$]|=.*://[^\s/:]*:[^\s@$]+@)"#])
});

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Database,
    PrivateKey,
    Token,
    Variables,
}

/// Checks files on disk, by their paths in the application. `listed` has the host paths of the files that the user has
/// listed. A copy of such a file, as build tools create, is accepted too.
///
/// # Errors
/// [`PackError::Sensitive`], or if a file cannot be read.
pub fn check_files(files: &BTreeMap<String, PathBuf>, listed: &[PathBuf]) -> Result<(), PackError> {
    let mut found = Vec::new();
    for (name, path) in files.iter().filter(|(_, path)| !is_in_package(path)) {
        let head = read_head(path).map_err(DiskError::new("read", path))?;
        if let Some(kind) = classify(name, &head)
            && !is_listed(path, listed).map_err(DiskError::new("read", path))?
        {
            found.push((name.as_str(), kind));
        }
    }
    reject(
        &found,
        [
            "to leave a file out, add it to .gitignore, or to `exclude` in coracle.toml",
            "to package a file, list its path under `files` in coracle.toml, or pass it to `coracle deploy --file`",
        ],
    )
}

/// Checks the files of an archive, which lists sensitive ones in [`LIST`] or under `files` in `coracle.toml`.
pub(super) fn check_archive(files: &BTreeMap<String, Bytes>) -> Result<(), PackError> {
    let mut found: Vec<_> = in_bundle(files).collect();
    if !found.is_empty() {
        let listed = listed_in_archive(files)?;
        found.retain(|(name, _)| !listed.contains(*name));
    }
    reject(
        &found,
        [
            "to leave a file out, remove it from the archive",
            "to package a file, list its path under `files` in the archive's coracle.toml",
        ],
    )
}

/// Returns the content of [`LIST`] for files that were checked on disk.
pub(super) fn list(files: &BTreeMap<String, Bytes>) -> String {
    in_bundle(files).flat_map(|(name, _)| [name, "\n"]).collect()
}

fn in_bundle(files: &BTreeMap<String, Bytes>) -> impl Iterator<Item = (&str, Kind)> {
    let examined = files.iter().filter(|(name, _)| !is_in_package(Path::new(name.as_str())));
    examined.filter_map(|(name, content)| {
        let kind = classify(name, &content[..content.len().min(HEAD_BYTES)])?;
        Some((name.as_str(), kind))
    })
}

fn listed_in_archive(files: &BTreeMap<String, Bytes>) -> Result<BTreeSet<String>, PackError> {
    let read = |name: &str| {
        let content = files.get(name).cloned().unwrap_or_default();
        coracle_util::text::decode(&content).map_err(DiskError::new("read", Path::new(name)))
    };
    let settings: toml::Table =
        toml::from_str(&read("coracle.toml")?).map_err(|error: toml::de::Error| {
            PackError::Archive(format!("failed to parse coracle.toml: {}", printable(error.message())))
        })?;
    let paths = settings.get("files").and_then(toml::Value::as_array).into_iter().flatten();

    let mut listed: BTreeSet<_> = paths.filter_map(toml::Value::as_str).map(normalize).collect();
    listed.extend(read(LIST)?.lines().map(normalize));
    Ok(listed)
}

fn reject(found: &[(&str, Kind)], remedies: [&str; 2]) -> Result<(), PackError> {
    if found.is_empty() {
        return Ok(());
    }

    let describe = |(name, kind): &(&str, Kind)| {
        let kind = match kind {
            Kind::Database => "database",
            Kind::PrivateKey => "private key",
            Kind::Token => "token",
            Kind::Variables => ".env file",
        };
        format!("{} ({kind})", printable(name))
    };
    let mut names = found.iter().take(REPORTED_MAX).map(describe).collect::<Vec<_>>().join(", ");
    if found.len() > REPORTED_MAX {
        names.push_str(&format!(", and {} more", found.len() - REPORTED_MAX));
    }

    let mut hints = Vec::from(remedies.map(str::to_owned));
    if found.iter().any(|(_, kind)| *kind == Kind::Database) {
        hints.push(
            "changes to a packaged database are lost when a container stops: store it in a volume".to_owned(),
        );
    }
    Err(PackError::Sensitive(names, hints.into()))
}

/// `head` is the start of the file at `path`.
fn classify(path: &str, head: &[u8]) -> Option<Kind> {
    if DATABASE.is_match(head) {
        return Some(Kind::Database);
    }

    let name = path.rsplit('/').next().unwrap_or(path).trim_end_matches('~').to_ascii_lowercase();
    let mut extensions: Vec<&str> = name.split('.').skip(1).collect();
    while extensions.pop_if(|extension| is_in(COPY_EXTENSIONS, extension)).is_some() {}
    let extension = extensions.last().copied().unwrap_or_default();
    if is_in(SOURCE_EXTENSIONS, extension) {
        return None;
    }

    let decoded = coracle_util::text::decode(head).ok();
    let content = decoded.as_ref().map_or(head, String::as_bytes);
    let is_text = !content.contains(&0);
    let is_template = name.split(['.', '-', '_']).any(|part| is_in(TEMPLATE_PARTS, part));
    // Babylon.js has binary `.env` textures.
    let has_env_name = (extensions.contains(&"env") || matches!(&*name, ".envrc" | ".dev.vars")) && is_text;

    match extension {
        "db" if name == "thumbs.db" => None,
        "db" | "db3" | "duckdb" | "sqlite" | "sqlite3" => Some(Kind::Database),
        "jks" | "keystore" | "p12" | "pfx" | "ppk" => Some(Kind::PrivateKey),
        "key" if !is_public_key(content) => Some(Kind::PrivateKey),
        "token" => Some(Kind::Token),
        _ if has_env_name && !is_template => Some(Kind::Variables),
        _ if PRIVATE_KEY.is_match(content) => Some(Kind::PrivateKey),
        _ if !is_text || is_template => None,
        _ if TOKEN.is_match(content) => Some(Kind::Token),
        _ if DATABASE_DUMP.is_match(content) => Some(Kind::Database),
        _ if ASSIGNMENTS.is_match(content) && SECRET_ASSIGNMENT.is_match(content) => Some(Kind::Variables),
        _ => None,
    }
}

/// Whether a `.key` file has only a public key, in PEM or binary OpenPGP, or is a Keynote presentation.
fn is_public_key(content: &[u8]) -> bool {
    static PUBLIC: LazyLock<Regex> = LazyLock::new(|| {
        any_of(&[r"PUBLIC KEY", r"\Assh-", r"\A(\x98(?s:.)|\x99(?s:..))\x04", r"\APK\x03\x04"])
    });
    PUBLIC.is_match(content) && !PRIVATE_KEY.is_match(content)
}

fn is_in_package(path: &Path) -> bool {
    path.iter().any(|part| PACKAGE_DIRECTORIES.iter().any(|directory| part == *directory))
}

fn is_listed(path: &Path, listed: &[PathBuf]) -> io::Result<bool> {
    if listed.iter().any(|other| other == path) {
        return Ok(true);
    }
    let bytes = path.metadata()?.len();
    for other in listed {
        if bytes > 0 && other.metadata()?.len() == bytes && fs::read(other)? == fs::read(path)? {
            return Ok(true);
        }
    }
    Ok(false)
}

fn read_head(path: &Path) -> io::Result<Vec<u8>> {
    let mut head = Vec::new();
    File::open(path)?.take(HEAD_BYTES as u64).read_to_end(&mut head)?;
    Ok(head)
}

fn is_in(words: &str, word: &str) -> bool {
    words.split_whitespace().any(|known| known == word)
}

/// Compiles alternatives that match bytes.
fn any_of(patterns: &[&str]) -> Regex {
    Regex::new(&format!("(?-u)(?:{})", patterns.join(")|(?:"))).expect("the patterns are valid")
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEM: &str = "-----BEGIN EC PRIVATE KEY-----\nbm90IGEga2V5\n-----END EC PRIVATE KEY-----\n";
    const JWT: &str = "eyJhbGciOiJub25lIn0.eyJzdWIiOiJjaSJ9.bm90IGEgc2lnbmF0dXJl";

    #[test]
    fn recognizes_files_by_name_or_content() {
        let join_token = format!("c1.{}.abcdef.{}\n", "A".repeat(43), "a".repeat(16));
        for (name, content, kind) in [
            ("db.sqlite3", "", Kind::Database),
            ("old/App.DB.bak", "", Kind::Database),
            ("users", "SQLite format 3\0", Kind::Database),
            ("backup.sql", "--\n-- PostgreSQL database dump\n--\nCOPY users FROM stdin;", Kind::Database),
            ("config/master.key", "0123abcd", Kind::PrivateKey),
            ("client.p12", "", Kind::PrivateKey),
            ("id_ecdsa", PEM, Kind::PrivateKey),
            ("chain.pem", &format!("-----BEGIN CERTIFICATE-----\nAAAA\n{PEM}"), Kind::PrivateKey),
            ("account.json", &format!("{{\"private_key\": {PEM:?}}}"), Kind::PrivateKey),
            ("key.der", "0.\x02\x01\x000\x05", Kind::PrivateKey),
            ("admin.yaml", "    client-key-data: bm90IGEga2V5IGF0IGFsbA==", Kind::PrivateKey),
            ("ci.token", "a", Kind::Token),
            ("ci.txt", &format!("{JWT}\r\n"), Kind::Token),
            ("kubeconfig", &format!("users:\n- user:\n    token: {JWT}\n"), Kind::Token),
            ("response.json", &format!("{{\"name\":\"ci\",\"token\":\"{JWT}\"}}"), Kind::Token),
            ("join", &join_token, Kind::Token),
            ("notes.txt", &format!("GitHub: ghp_{}", "a".repeat(36)), Kind::Token),
            (".env", "A=b", Kind::Variables),
            ("production.env", "A=b", Kind::Variables),
            ("app/.env.local", "A=b", Kind::Variables),
            ("env.txt", "# Production\r\nA=b\r\nDB_PASSWORD=c\r\n", Kind::Variables),
            ("settings", "export DATABASE_URL=postgres://app:b@db/app", Kind::Variables),
        ] {
            assert_eq!(classify(name, content.as_bytes()), Some(kind), "{name}");
        }

        let utf16: Vec<u8> = format!("\u{feff}{JWT}\r\n").encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert_eq!(classify("ci.txt", &utf16), Some(Kind::Token));
    }

    #[test]
    fn accepts_ordinary_files() {
        for (name, content) in [
            ("ca.pem", "-----BEGIN CERTIFICATE-----\nAAAA\n"),
            ("apt.key", "-----BEGIN PGP PUBLIC KEY BLOCK-----\n"),
            ("assets/vendor.js", PEM),
            ("assets/app.env.js.gz", "a"),
            ("docs/tls.html", PEM),
            ("help.txt", "The file starts with -----BEGIN PRIVATE KEY-----.\n"),
            ("openapi.json", &format!("{{\n  \"example\": {{\n      \"token\": \"{JWT}\"}}}}")),
            ("locales/en.json", r#"{"token": "Token", "refresh_token": "Refresh token"}"#),
            (".env.example", "DB_PASSWORD=change-me"),
            ("studio.env", "\x01\0\0"),
            ("version.txt", "VERSION=1\n"),
            ("schema.sql", "-- PostgreSQL database dump\nCREATE TABLE users ();"),
            ("images/Thumbs.db", "a"),
            ("LICENSE", ""),
        ] {
            assert_eq!(classify(name, content.as_bytes()), None, "{name}");
        }
    }

    #[test]
    fn accepts_listed_files_their_copies_and_installed_packages() {
        let dir = tempfile::tempdir().unwrap();
        let mut files = BTreeMap::new();
        for (name, content) in
            [("a.key", "a"), ("dist/a.key", "a"), ("b.key", "b"), ("node_modules/c.key", "c")]
        {
            let path = dir.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(&path, content).unwrap();
            files.insert(name.to_owned(), path);
        }
        let error = check_files(&files, &[dir.path().join("a.key")]).unwrap_err();
        assert!(
            matches!(&error, PackError::Sensitive(names, _) if names == "b.key (private key)"),
            "{error}"
        );
    }

    #[test]
    fn archive_lists_its_sensitive_files() {
        for (name, content, is_accepted) in [
            ("index.html", "", false),
            (LIST, "data/a.db\n", true),
            ("coracle.toml", "files = ['./data/a.db']", true),
            ("coracle.toml", "files = ['data']", false),
        ] {
            let files = [("data/a.db", ""), ("node_modules/a/b.key", ""), (name, content)];
            let files = BTreeMap::from(files.map(|(name, content)| (name.to_owned(), Bytes::from(content))));
            assert_eq!(check_archive(&files).is_ok(), is_accepted, "{name}: {content}");
            assert_eq!(list(&files), "data/a.db\n");
        }
    }
}
