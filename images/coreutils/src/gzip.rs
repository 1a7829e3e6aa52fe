//! `gzip`, `gunzip` and `zcat` (`[-cdfkt1-9] [FILE…]`), built on the `flate2` crate.

use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, Read, Write};

use flate2::Compression;
use flate2::bufread::MultiGzDecoder;
use flate2::write::GzEncoder;

use crate::host::permissions;

pub fn main(name: &str, args: impl Iterator<Item = String>) -> i32 {
    let mut flags = if name == "gzip" { "" } else { "d" }.to_owned();
    let mut paths = Vec::new();
    if name == "zcat" {
        flags.push('c');
    }
    for arg in args {
        match arg.strip_prefix('-').filter(|more| !more.is_empty()) {
            Some(more) => match more.chars().find(|letter| !"cdfkt123456789".contains(*letter)) {
                Some(letter) => {
                    eprintln!("{name}: invalid option -- '{letter}'");
                    return 1;
                }
                None => flags.push_str(more),
            },
            None => paths.push(arg),
        }
    }
    if paths.is_empty() {
        paths.push("-".to_owned());
    }
    let mut code = 0;
    for path in paths {
        if let Err(reason) = pack(&path, &flags) {
            eprintln!("{name}: {path}: {reason}");
            code = 1;
        }
    }
    code
}

/// Returns the output file name, or `None` if the suffix does not suit the operation.
fn target(path: &str, decompress: bool) -> Option<String> {
    if !decompress {
        return (!path.ends_with(".gz")).then(|| format!("{path}.gz"));
    }
    let archive = path.strip_suffix(".tgz").map(|stem| format!("{stem}.tar"));
    archive.or_else(|| path.strip_suffix(".gz").map(str::to_owned))
}

fn pack(path: &str, flags: &str) -> Result<(), String> {
    let has = |letter| flags.contains(letter);
    let failed = |error: io::Error| match error.kind() {
        io::ErrorKind::NotFound => "No such file or directory".to_owned(),
        _ => error.to_string(),
    };
    if std::path::Path::new(path).is_dir() {
        return Err("is a directory, ignored".to_owned());
    }
    let decompress = has('d') || has('t');
    let level = flags.chars().filter_map(|letter| letter.to_digit(10)).next_back();
    let level = level.map_or_else(Compression::default, Compression::new);
    let is_standard = path == "-";
    let mut input: Box<dyn Read> =
        if is_standard { Box::new(io::stdin()) } else { Box::new(File::open(path).map_err(failed)?) };
    if has('t') {
        return convert(&mut input, &mut io::sink(), decompress, level);
    }
    if is_standard || has('c') {
        let mut output = BufWriter::new(io::stdout());
        convert(&mut input, &mut output, decompress, level)?;
        return output.flush().map_err(failed);
    }
    let target = target(path, decompress).ok_or("unknown suffix, ignored")?;
    if fs::symlink_metadata(&target).is_ok() && !has('f') {
        return Err(format!("{target} already exists"));
    }
    let mut output = BufWriter::new(File::create(&target).map_err(failed)?);
    if let Err(reason) =
        convert(&mut input, &mut output, decompress, level).and_then(|()| output.flush().map_err(failed))
    {
        // Do not leave a partial output file behind.
        let _ = fs::remove_file(&target);
        return Err(reason);
    }
    let full = |path: &str| {
        std::path::absolute(path).map(|path| path.to_string_lossy().into_owned()).unwrap_or_default()
    };
    if let Ok(known) = permissions::get(&full(path), true) {
        let _ = permissions::set_mode(&full(&target), known.mode & 0o777);
    }
    if has('k') { Ok(()) } else { fs::remove_file(path).map_err(failed) }
}

fn convert(
    input: &mut dyn Read,
    output: &mut dyn Write,
    decompress: bool,
    level: Compression,
) -> Result<(), String> {
    if !decompress {
        let mut encoder = GzEncoder::new(output, level);
        return io::copy(input, &mut encoder)
            .and_then(|_| encoder.finish())
            .map(drop)
            .map_err(|error| error.to_string());
    }
    let copied = io::copy(&mut MultiGzDecoder::new(BufReader::new(input)), output);
    copied.map(drop).map_err(|error| match error.kind() {
        io::ErrorKind::InvalidInput | io::ErrorKind::InvalidData => {
            "invalid magic or corrupted data".to_owned()
        }
        io::ErrorKind::UnexpectedEof => "unexpected end of file".to_owned(),
        _ => error.to_string(),
    })
}
