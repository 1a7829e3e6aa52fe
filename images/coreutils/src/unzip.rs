//! `unzip [-lnojpqt] ARCHIVE [FILE…] [-x FILE…] [-d DIRECTORY]`, built on the `rawzip` and `flate2` crates.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::Path;

use flate2::read::DeflateDecoder;
use rawzip::{CompressionMethod, ZipArchive, ZipArchiveEntryWayfinder, ZipSliceArchive};

use crate::host::permissions;

/// Maximum length of a symlink target.
const LINK_BYTES_MAX: u64 = 4096;

struct Options {
    flags: String,
    directory: String,
    included: Vec<String>,
    excluded: Vec<String>,
}

pub fn main(args: impl Iterator<Item = String>) -> i32 {
    run(args).unwrap_or_else(|reason| {
        eprintln!("unzip: {reason}");
        1
    })
}

fn run(args: impl Iterator<Item = String>) -> Result<i32, String> {
    let mut archive = None;
    let mut args = args;
    let mut excludes = false;
    let mut request = Options {
        flags: String::new(),
        directory: ".".to_owned(),
        included: Vec::new(),
        excluded: Vec::new(),
    };
    while let Some(arg) = args.next() {
        match arg.as_str() {
            "-d" => request.directory = args.next().ok_or("-d requires a directory")?,
            "-x" => excludes = true,
            option if option.starts_with('-') && option.len() > 1 => {
                match option[1..].chars().find(|letter| !"lnojpqt".contains(*letter)) {
                    Some(letter) => return Err(format!("invalid option -- '{letter}'")),
                    None => request.flags.push_str(&option[1..]),
                }
            }
            _ if archive.is_none() => archive = Some(arg),
            _ if excludes => request.excluded.push(arg),
            _ => request.included.push(arg),
        }
    }
    let name = archive.ok_or("usage: unzip [-lnojpqt] ARCHIVE [FILE…] [-x FILE…] [-d DIRECTORY]")?;
    let bytes = fs::read(&name).or_else(|_| fs::read(format!("{name}.zip")));
    let bytes = bytes.map_err(|_| format!("can't open {name}, {name}.zip"))?;
    let archive = ZipArchive::from_slice(&bytes).map_err(|error| format!("{name}: {error}"))?;
    request.walk(&name, &archive)
}

impl Options {
    fn has(&self, letter: char) -> bool {
        self.flags.contains(letter)
    }

    /// Returns whether the include and exclude patterns select `name`.
    fn is_selected(&self, name: &str) -> bool {
        let matches =
            |patterns: &[String]| patterns.iter().any(|pattern| matches(pattern.as_bytes(), name.as_bytes()));
        (self.included.is_empty() || matches(&self.included)) && !matches(&self.excluded)
    }

    fn walk(&self, name: &str, archive: &ZipSliceArchive<&Vec<u8>>) -> Result<i32, String> {
        let failed = |error: rawzip::Error| error.to_string();
        let mut entries = archive.entries();
        let mut total = 0;
        let mut count = 0;
        let is_quiet = self.has('q') || self.has('p');
        if !is_quiet {
            println!("Archive:  {name}");
        }
        if self.has('l') && !is_quiet {
            println!("  Length      Date    Time    Name\n---------  ---------- -----   ----");
        }
        while let Some(entry) = entries.next_entry().map_err(failed)? {
            // Normalize the path so that `..` cannot escape the destination directory.
            let path = entry.file_path().try_normalize().map_err(failed)?.as_str().to_owned();
            if path.is_empty() || !self.is_selected(&path) {
                continue;
            }
            total += entry.uncompressed_size_hint();
            count += 1;
            if self.has('l') {
                let time = entry.last_modified_dos();
                let date = format!("{:02}-{:02}-{}", time.month(), time.day(), time.year());
                let clock = format!("{:02}:{:02}", time.hour(), time.minute());
                println!("{:9}  {date} {clock}   {path}", entry.uncompressed_size_hint());
                continue;
            }
            let method = entry.compression_method();
            let mode = entry.mode().value();
            self.take(archive, entry.wayfinder(), method, mode, &path)
                .map_err(|reason| format!("{path}: {reason}"))?;
        }
        if self.has('l') && !is_quiet {
            println!("---------                     -------\n{total:9}                     {count} files");
        }
        if count == 0 && !self.included.is_empty() {
            return Err("no matching files in the archive".to_owned());
        }
        Ok(0)
    }

    fn take(
        &self,
        archive: &ZipSliceArchive<&Vec<u8>>,
        place: ZipArchiveEntryWayfinder,
        method: CompressionMethod,
        mode: u32,
        path: &str,
    ) -> Result<(), String> {
        const KIND: u32 = 0o170_000;
        const LINK: u32 = 0o120_000;
        let failed = |error: io::Error| error.to_string();
        let entry = archive.get_entry(place).map_err(|error| error.to_string())?;
        let data: Box<dyn Read> = match method {
            CompressionMethod::STORE => Box::new(entry.data()),
            CompressionMethod::DEFLATE => Box::new(DeflateDecoder::new(entry.data())),
            other => return Err(format!("unsupported compression method {other:?}")),
        };
        let mut reader = entry.verifying_reader(data);
        let is_directory = path.ends_with('/');
        if self.has('p') || self.has('t') {
            let mut output: Box<dyn Write> =
                if self.has('p') { Box::new(io::stdout()) } else { Box::new(io::sink()) };
            return if is_directory {
                Ok(())
            } else {
                io::copy(&mut reader, &mut output).map(drop).map_err(failed)
            };
        }
        let inner = if self.has('j') { path.rsplit('/').next().unwrap_or(path) } else { path };
        let target = Path::new(&self.directory).join(inner);
        if is_directory {
            return if self.has('j') { Ok(()) } else { fs::create_dir_all(&target).map_err(failed) };
        }
        if let Some(parent) = target.parent() {
            fs::create_dir_all(parent).map_err(failed)?;
        }
        if fs::symlink_metadata(&target).is_ok() {
            match () {
                () if self.has('n') => return Ok(()),
                () if self.has('o') => fs::remove_file(&target).map_err(failed)?,
                () => return Err("file exists; use -o to overwrite or -n to skip".to_owned()),
            }
        }
        if !self.has('q') {
            println!("  inflating: {}", target.display());
        }
        if mode & KIND == LINK {
            let mut link = String::new();
            reader.take(LINK_BYTES_MAX).read_to_string(&mut link).map_err(failed)?;
            #[expect(deprecated, reason = "the replacement is unstable on WASI")]
            return fs::soft_link(link, &target).map_err(failed);
        }
        let mut file = File::create(&target).map_err(failed)?;
        io::copy(&mut reader, &mut file).map_err(failed)?;
        if let Ok(whole) = std::path::absolute(&target)
            && mode & 0o777 != 0
        {
            let _ = permissions::set_mode(&whole.to_string_lossy(), mode & 0o777);
        }
        Ok(())
    }
}

fn matches(pattern: &[u8], name: &[u8]) -> bool {
    match (pattern, name) {
        ([], []) => true,
        ([b'*', rest @ ..], _) => matches(rest, name) || !name.is_empty() && matches(pattern, &name[1..]),
        ([one, rest @ ..], [other, name @ ..]) => (one == other || *one == b'?') && matches(rest, name),
        _ => false,
    }
}
