//! `dd`: copies blocks.

use std::fs::{File, OpenOptions};
use std::io::{Read, Seek, SeekFrom, Write};

use crate::CommandResult;
use crate::io::Io;
use crate::paths::{absolute, describe_error};

/// Maximum block size. Each block is buffered in memory.
const BLOCK_BYTES_MAX: u64 = 64 << 20;

/// Parsed `dd` operands.
struct Operands {
    input: Option<String>,
    output: Option<String>,
    block_bytes: u64,
    count: u64,
    skip: u64,
    seek: u64,
    truncates: bool,
    syncs: bool,
    reports: bool,
}

impl Operands {
    fn new(args: &[String]) -> Result<Self, String> {
        let mut all = Self {
            input: None,
            output: None,
            block_bytes: 512,
            count: u64::MAX,
            skip: 0,
            seek: 0,
            truncates: true,
            syncs: false,
            reports: true,
        };
        for arg in args {
            let unknown = || format!("unrecognized operand '{arg}'");
            let (name, value) = arg.split_once('=').ok_or_else(unknown)?;
            match name {
                "if" => all.input = Some(absolute(value)),
                "of" => all.output = Some(absolute(value)),
                "bs" => all.block_bytes = number(value)?,
                "count" => all.count = number(value)?,
                "skip" => all.skip = number(value)?,
                "seek" => all.seek = number(value)?,
                "status" if ["none", "noxfer"].contains(&value) => all.reports = false,
                "conv" => {
                    for one in value.split(',') {
                        match one {
                            "notrunc" => all.truncates = false,
                            "fsync" | "fdatasync" => all.syncs = true,
                            _ => return Err(unknown()),
                        }
                    }
                }
                _ => return Err(unknown()),
            }
        }
        if !(1..=BLOCK_BYTES_MAX).contains(&all.block_bytes) {
            return Err(format!("invalid block size: expected 1 to {BLOCK_BYTES_MAX} bytes"));
        }
        Ok(all)
    }
}

/// Parses a number with an optional binary suffix: `k`, `M` or `G`.
fn number(text: &str) -> Result<u64, String> {
    let (digits, factor) = match text.strip_suffix(['k', 'K']) {
        Some(digits) => (digits, 1 << 10),
        None => match (text.strip_suffix('M'), text.strip_suffix('G')) {
            (Some(digits), _) => (digits, 1 << 20),
            (_, Some(digits)) => (digits, 1 << 30),
            _ => (text, 1),
        },
    };
    let number = digits.parse::<u64>().ok().and_then(|number| number.checked_mul(factor));
    number.ok_or_else(|| format!("invalid number: '{text}'"))
}

/// Reads until `block` is full or EOF, because WASI returns short reads.
fn read_block(input: &mut impl Read, block: &mut [u8]) -> std::io::Result<usize> {
    let mut filled = 0;
    while filled < block.len() {
        match input.read(&mut block[filled..])? {
            0 => break,
            count => filled += count,
        }
    }
    Ok(filled)
}

pub fn dd(args: &[String], io: &mut Io) -> CommandResult {
    let operands = Operands::new(args)?;
    let path_error = |path: &str| {
        let path = path.to_owned();
        move |error: std::io::Error| format!("{path}: {}", describe_error(&error))
    };
    let overflow = || "offset is too large".to_owned();
    let skipped = operands.skip.checked_mul(operands.block_bytes).ok_or_else(overflow)?;
    let begin = operands.seek.checked_mul(operands.block_bytes).ok_or_else(overflow)?;
    let mut input: Box<dyn Read> = match &operands.input {
        Some(path) => {
            let mut file = File::open(path).map_err(path_error(path))?;
            if file.seek(SeekFrom::Start(skipped)).is_err() {
                // Devices are not seekable, so read and discard instead.
                std::io::copy(&mut (&file).take(skipped), &mut std::io::sink()).map_err(path_error(path))?;
            }
            Box::new(file)
        }
        None => {
            std::io::copy(&mut (&mut io.input).take(skipped), &mut std::io::sink())
                .map_err(path_error("stdin"))?;
            Box::new(io.input.clone())
        }
    };
    let mut file = None;
    if let Some(path) = &operands.output {
        let mut options = OpenOptions::new();
        let opened = options.write(true).create(true).truncate(operands.truncates && begin == 0).open(path);
        let mut opened = opened.map_err(path_error(path))?;
        if begin > 0 {
            if operands.truncates {
                opened.set_len(begin).map_err(path_error(path))?;
            }
            opened.seek(SeekFrom::Start(begin)).map_err(path_error(path))?;
        }
        file = Some(opened);
    }
    let mut block = vec![0; operands.block_bytes as usize];
    let mut whole = 0_u64;
    let mut partial = 0_u64;
    let mut bytes = 0_u64;
    while whole + partial < operands.count {
        let read = read_block(&mut input, &mut block)
            .map_err(path_error(operands.input.as_deref().unwrap_or("stdin")))?;
        if read == 0 {
            break;
        }
        let written = match &mut file {
            Some(file) => file.write_all(&block[..read]),
            None => io.output.write_all(&block[..read]),
        };
        written.map_err(path_error(operands.output.as_deref().unwrap_or("stdout")))?;
        *(if read == block.len() { &mut whole } else { &mut partial }) += 1;
        bytes += read as u64;
    }
    if let Some(file) = file.filter(|_| operands.syncs) {
        file.sync_all().map_err(|error| describe_error(&error))?;
    }
    if operands.reports {
        io.eprintln(&format!(
            "{whole}+{partial} records in\n{whole}+{partial} records out\n{bytes} bytes copied"
        ));
    }
    Ok(0)
}
