//! Input and output for awk: files, commands and the standard streams.

use std::fs::{File, OpenOptions};
use std::io::{self, BufWriter, Read, Write};

use regex::Regex;

use crate::host::{self, Input, Output, Pipe, PipeReader, PipeWriter, Process};

const CHUNK_BYTES: usize = 32 << 10;

/// A record separator.
pub enum Separator {
    Byte(u8),
    /// One or more blank lines.
    Paragraph,
    Pattern(Regex),
}

/// Reads records from a file or command.
pub struct Reader {
    input: Box<dyn Read>,
    buffer: Vec<u8>,
    start: usize,
    at_eof: bool,
    /// The process that produces the input, if any.
    process: Option<Process>,
}

impl Reader {
    fn new(input: Box<dyn Read>, process: Option<Process>) -> Self {
        Self { input, buffer: Vec::new(), start: 0, at_eof: false, process }
    }

    /// Opens a file, or stdin for `-`.
    pub fn file(name: &str) -> io::Result<Self> {
        let is_standard = ["-", "/dev/stdin"].contains(&name);
        Ok(Self::new(if is_standard { Box::new(io::stdin()) } else { Box::new(File::open(name)?) }, None))
    }

    pub fn command(command: &str) -> io::Result<Self> {
        let pipe = Pipe::new();
        let reader = PipeReader(pipe.reader());
        let process = host::shell(command, Input::Inherited, Output::Pipe(&pipe))?;
        Ok(Self::new(Box::new(reader), Some(process)))
    }

    /// Reads the next record, or `None` at EOF. Flushes `output` before blocking.
    pub fn record(&mut self, separator: &Separator, output: &mut impl Write) -> io::Result<Option<String>> {
        if matches!(separator, Separator::Paragraph) {
            while self.has_byte(output)? && self.buffer[self.start] == b'\n' {
                self.start += 1;
            }
        }
        let mut scanned = 0;
        loop {
            let rest = &self.buffer[self.start..];
            if let Some((end, next)) = self.end(rest, scanned, separator) {
                let record = String::from_utf8_lossy(&rest[..end]).into_owned();
                self.start += next;
                return Ok(Some(record));
            }
            if self.at_eof {
                let rest = rest
                    .strip_suffix(b"\n")
                    .filter(|_| matches!(separator, Separator::Paragraph))
                    .unwrap_or(rest);
                let record = String::from_utf8_lossy(rest).into_owned();
                let is_empty = self.start == self.buffer.len();
                self.start = self.buffer.len();
                return Ok(if is_empty { None } else { Some(record) });
            }
            scanned = rest.len();
            self.fill(output)?;
        }
    }

    /// Returns the end of the current record and the start of the next, or `None` if more input is needed.
    fn end(&self, rest: &[u8], scanned: usize, separator: &Separator) -> Option<(usize, usize)> {
        match separator {
            Separator::Byte(byte) => {
                rest[scanned..].iter().position(|one| one == byte).map(|at| (scanned + at, scanned + at + 1))
            }
            Separator::Paragraph => {
                let end = rest.windows(2).position(|two| two == b"\n\n")?;
                let newlines = rest[end..].iter().take_while(|byte| **byte == b'\n').count();
                (end + newlines < rest.len() || self.at_eof).then_some((end, end + newlines))
            }
            Separator::Pattern(pattern) => {
                let text = String::from_utf8_lossy(rest);
                let found = pattern.find(&text).filter(|found| !found.is_empty())?;
                // A match at the end of the buffer may continue in the next read.
                (found.end() < text.len() || self.at_eof).then_some((found.start(), found.end()))
            }
        }
    }

    fn has_byte(&mut self, output: &mut impl Write) -> io::Result<bool> {
        while self.start == self.buffer.len() && !self.at_eof {
            self.fill(output)?;
        }
        Ok(self.start < self.buffer.len())
    }

    fn fill(&mut self, output: &mut impl Write) -> io::Result<()> {
        output.flush()?;
        self.buffer.drain(..std::mem::take(&mut self.start));
        let length = self.buffer.len();
        self.buffer.resize(length + CHUNK_BYTES, 0);
        let count = self.input.read(&mut self.buffer[length..])?;
        self.buffer.truncate(length + count);
        self.at_eof = count == 0;
        Ok(())
    }

    /// Closes the input. Returns the command's exit code, or 0 for a file.
    pub fn close(self) -> u8 {
        drop(self.input);
        self.process.as_ref().map_or(0, host::wait)
    }
}

/// A destination for redirected `print` output.
pub enum Writer {
    Stderr,
    File(BufWriter<File>),
    Command(BufWriter<PipeWriter>, Process),
}

impl Writer {
    pub fn file(name: &str, appends: bool) -> io::Result<Self> {
        if name == "/dev/stderr" {
            return Ok(Self::Stderr);
        }
        let file = match appends {
            true => OpenOptions::new().append(true).create(true).open(name)?,
            false => File::create(name)?,
        };
        Ok(Self::File(BufWriter::new(file)))
    }

    pub fn command(command: &str) -> io::Result<Self> {
        let pipe = Pipe::new();
        let writer = PipeWriter(pipe.writer());
        let process = host::shell(command, Input::Pipe(&pipe), Output::Stdout)?;
        Ok(Self::Command(BufWriter::new(writer), process))
    }

    /// Flushes and closes the output. Returns the command's exit code, or 0 for a file.
    pub fn close(mut self) -> io::Result<u8> {
        self.flush()?;
        match self {
            Self::Command(writer, process) => {
                drop(writer);
                Ok(host::wait(&process))
            }
            _ => Ok(0),
        }
    }
}

impl Write for Writer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Stderr => io::stderr().write(bytes),
            Self::File(file) => file.write(bytes),
            Self::Command(writer, _) => writer.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Self::Stderr => Ok(()),
            Self::File(file) => file.flush(),
            Self::Command(writer, _) => writer.flush(),
        }
    }
}
