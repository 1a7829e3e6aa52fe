//! POSIX ustar headers. Long names are stored in preceding GNU (`L`, `K`) or pax (`x`) extension entries.

use std::io::{Read, Write};

use crate::paths::error_message;

pub const BLOCK: usize = 512;
/// Maximum size of an extension entry.
const NAME_BYTES_MAX: u64 = 64 << 10;
/// The gzip magic number.
pub const GZIP: &[u8] = &[0x1f, 0x8b];
/// Maximum length of a name stored in the header itself.
const SHORT_BYTES_MAX: usize = 100;

/// The type of an entry.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Kind {
    File,
    Directory,
    Symlink,
    /// A hard link to an earlier entry.
    Link,
    /// A device or FIFO.
    Other,
}

pub struct Entry {
    pub name: String,
    pub kind: Kind,
    /// The link target.
    pub target: String,
    pub mode: u32,
    pub user: u32,
    pub group: u32,
    pub size: u64,
    /// Modification time as a Unix timestamp.
    pub modified_s: u64,
}

/// Returns the padding needed to reach a block boundary.
pub fn padding(size: u64) -> u64 {
    size.next_multiple_of(BLOCK as u64) - size
}

impl Entry {
    pub fn write(&self, out: &mut impl Write) -> Result<(), String> {
        for (name, kind) in [(&self.target, b'K'), (&self.name, b'L')] {
            if name.len() > SHORT_BYTES_MAX {
                let size = name.len() as u64 + 1;
                let mut text = [name.as_bytes(), b"\0"].concat();
                text.resize(text.len() + padding(size) as usize, 0);
                self.write_header(("././@LongLink", "", kind, size), out)?;
                out.write_all(&text).map_err(error_message)?;
            }
        }
        let kind = match self.kind {
            Kind::File => b'0',
            Kind::Link => b'1',
            Kind::Symlink => b'2',
            Kind::Directory => b'5',
            Kind::Other => return Err(format!("{}: unsupported file type", self.name)),
        };
        self.write_header((&self.name, &self.target, kind, self.size), out)
    }

    fn write_header(
        &self,
        (name, target, kind, size): (&str, &str, u8, u64),
        out: &mut impl Write,
    ) -> Result<(), String> {
        let mut head = [0; BLOCK];
        let mut put = |at: usize, text: &[u8]| head[at..at + text.len()].copy_from_slice(text);
        let short = |name: &str| name.as_bytes()[..name.len().min(SHORT_BYTES_MAX)].to_vec();
        put(0, &short(name));
        put(100, format!("{:07o}", self.mode).as_bytes());
        put(108, format!("{:07o}", self.user.min(0o7_777_777)).as_bytes());
        put(116, format!("{:07o}", self.group.min(0o7_777_777)).as_bytes());
        if size < 1 << 33 {
            put(124, format!("{size:011o}").as_bytes());
        } else {
            // Use the GNU base-256 encoding for sizes of 8 GiB and above.
            put(124, &[0x80]);
            put(128, &size.to_be_bytes());
        }
        put(136, format!("{:011o}", self.modified_s).as_bytes());
        put(148, b"        ");
        put(156, &[kind]);
        put(157, &short(target));
        put(257, b"ustar\x0000");
        let sum: u32 = head.iter().map(|byte| u32::from(*byte)).sum();
        head[148..156].copy_from_slice(format!("{sum:06o}\0 ").as_bytes());
        out.write_all(&head).map_err(error_message)
    }

    /// Reads the next entry, applying any extension entries. Returns `None` at the end of the archive.
    pub fn read(input: &mut impl Read) -> Result<Option<Self>, String> {
        let mut name = None;
        let mut target = None;
        let mut size = None;
        while let Some(head) = read_header(input)? {
            let own_size = number(&head[124..136])?;
            let kind = match head[156] {
                b'L' => {
                    name = Some(until_nul(&read_text(input, own_size)?));
                    continue;
                }
                b'K' => {
                    target = Some(until_nul(&read_text(input, own_size)?));
                    continue;
                }
                b'x' => {
                    let text = read_text(input, own_size)?;
                    name = record(&text, "path").or(name);
                    target = record(&text, "linkpath").or(target);
                    size = record(&text, "size").and_then(|size| size.parse().ok()).or(size);
                    continue;
                }
                b'g' => {
                    read_text(input, own_size)?;
                    continue;
                }
                b'0' | 0 | b'7' => Kind::File,
                b'1' => Kind::Link,
                b'2' => Kind::Symlink,
                b'5' => Kind::Directory,
                _ => Kind::Other,
            };
            return Ok(Some(Self {
                name: name.unwrap_or_else(|| short_name(&head)),
                kind,
                target: target.unwrap_or_else(|| until_nul(&head[157..257])),
                mode: number(&head[100..108])? as u32 & 0o7777,
                user: number(&head[108..116])? as u32,
                group: number(&head[116..124])? as u32,
                // Directories and links have no data.
                size: if matches!(kind, Kind::File | Kind::Other) { size.unwrap_or(own_size) } else { 0 },
                modified_s: number(&head[136..148])?,
            }));
        }
        Ok(None)
    }
}

/// Reads and verifies a header block. Returns `None` at the end of the archive.
fn read_header(input: &mut impl Read) -> Result<Option<[u8; BLOCK]>, String> {
    let mut head = [0; BLOCK];
    let mut filled = 0;
    while filled < BLOCK {
        match input.read(&mut head[filled..]).map_err(error_message)? {
            0 if filled == 0 => return Ok(None),
            // A compressed archive can be shorter than one block.
            0 if head.starts_with(GZIP) => break,
            0 => return Err("unexpected end of the archive".to_owned()),
            count => filled += count,
        }
    }
    if head.iter().all(|byte| *byte == 0) {
        return Ok(None);
    }
    let sum = |bytes: &[u8]| bytes.iter().map(|byte| u64::from(*byte)).sum::<u64>();
    let wanted = sum(&head[..148]) + 8 * u64::from(b' ') + sum(&head[156..]);
    if number(&head[148..156]).ok() != Some(wanted) {
        let is_compressed = head.starts_with(GZIP);
        return Err(if is_compressed {
            "the archive is compressed: use -z"
        } else {
            "this does not look like a tar archive"
        }
        .to_owned());
    }
    Ok(Some(head))
}

/// Reads the data of an extension entry.
fn read_text(input: &mut impl Read, size: u64) -> Result<Vec<u8>, String> {
    if size > NAME_BYTES_MAX {
        return Err("extended header is too large".to_owned());
    }
    let mut text = vec![0; (size + padding(size)) as usize];
    input.read_exact(&mut text).map_err(|_| "unexpected end of the archive")?;
    text.truncate(size as usize);
    Ok(text)
}

/// Parses a numeric field: octal, or base-256 if the high bit is set.
fn number(field: &[u8]) -> Result<u64, String> {
    if field[0] & 0x80 != 0 {
        return Ok(field[1..].iter().fold(0, |value: u64, byte| value << 8 | u64::from(*byte)));
    }
    let text = until_nul(field);
    match text.trim() {
        "" => Ok(0),
        text => u64::from_str_radix(text, 8).map_err(|_| format!("invalid number '{text}' in header")),
    }
}

fn until_nul(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes.split(|byte| *byte == 0).next().unwrap_or_default()).into_owned()
}

fn short_name(head: &[u8; BLOCK]) -> String {
    let name = until_nul(&head[..100]);
    let prefix = until_nul(&head[345..500]);
    if prefix.is_empty() || !head[257..].starts_with(b"ustar\0") { name } else { format!("{prefix}/{name}") }
}

/// Looks up `key` in pax records of the form `LENGTH KEY=VALUE\n`.
fn record(records: &[u8], key: &str) -> Option<String> {
    let text = String::from_utf8_lossy(records);
    let mut values = text.lines().filter_map(|record| record.split_once(' ')?.1.split_once('='));
    values.find(|(known, _)| *known == key).map(|(_, value)| value.to_owned())
}
