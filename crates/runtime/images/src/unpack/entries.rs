//! The members of a tar file, with the long names and sizes that the extensions of GNU and POSIX
//! (pax) give them. The extensions' own sizes are bounded, which the `tar` crate leaves to its user.

use std::io::{self, Read};

use tar::{Archive, EntryType, Header};

use super::UnpackError;
use super::tree::PATH_BYTES_MAX;

/// Largest extension of one member, in bytes; a larger one is an error. Extended attributes, which
/// are skipped, may take some tens of KiB.
const EXTENSION_BYTES_MAX: u64 = 1 << 20;

/// Permissions and the sticky bit. Setuid and setgid are meaningless to a guest.
pub(super) const MODE_BITS: u32 = 0o1777;

/// The mode of a member without a valid one.
const MODE_DEFAULT: u32 = 0o755;

/// A tar member's metadata.
pub(crate) struct Member {
    pub(crate) name: Vec<u8>,
    pub(crate) link: Vec<u8>,
    pub(crate) kind: EntryType,
    /// The permission bits and the sticky bit.
    pub(crate) mode: u32,
}

/// Overrides from extension headers, for the next member.
#[derive(Default)]
struct Extension {
    name: Option<Vec<u8>>,
    link: Option<Vec<u8>>,
    size: Option<u64>,
}

/// Calls `visit` with each member and its content.
pub(crate) fn for_each_member<E: From<UnpackError>>(
    source: impl Read,
    mut visit: impl FnMut(Member, &mut dyn Read) -> Result<(), E>,
) -> Result<(), E> {
    let mut archive = Archive::new(source);
    let mut extension = Extension::default();
    for entry in archive.entries().map_err(corrupt)?.raw(true) {
        let mut entry = entry.map_err(corrupt)?;
        let kind = entry.header().entry_type();
        match kind {
            EntryType::GNULongName => extension.name = Some(read_name(&mut entry)?),
            EntryType::GNULongLink => extension.link = Some(read_name(&mut entry)?),
            EntryType::XHeader => extension.read_pax(&read_bounded(&mut entry)?)?,
            EntryType::XGlobalHeader => {}
            _ => {
                let Extension { name, link, size } = std::mem::take(&mut extension);
                // Only files of 8 GiB or more need a pax size. A mismatch would make tar readers disagree on
                // the contents.
                if size.is_some_and(|size| size != entry.size()) {
                    return Err(UnpackError::Archive("tar entry has conflicting sizes".to_owned()).into());
                }
                let header = entry.header();
                let member = Member {
                    name: name.unwrap_or_else(|| header.path_bytes().into_owned()),
                    link: link.or_else(|| link_of(header)).unwrap_or_default(),
                    kind,
                    mode: header.mode().unwrap_or(MODE_DEFAULT) & MODE_BITS,
                };
                visit(member, &mut entry)?;
            }
        }
    }
    Ok(())
}

fn link_of(header: &Header) -> Option<Vec<u8>> {
    header.link_name_bytes().map(std::borrow::Cow::into_owned)
}

fn corrupt(error: io::Error) -> UnpackError {
    UnpackError::from_read_error(error)
}

/// Reads a NUL-terminated name.
fn read_name(entry: &mut impl Read) -> Result<Vec<u8>, UnpackError> {
    let mut text = read_bounded(entry)?;
    text.truncate(text.iter().position(|b| *b == 0).unwrap_or(text.len()));
    Ok(text)
}

fn read_bounded(entry: &mut impl Read) -> Result<Vec<u8>, UnpackError> {
    let mut bytes = Vec::new();
    entry.take(EXTENSION_BYTES_MAX + 1).read_to_end(&mut bytes).map_err(corrupt)?;
    if bytes.len() as u64 > EXTENSION_BYTES_MAX {
        return Err(UnpackError::Archive("tar extended header is too large".to_owned()));
    }
    Ok(bytes)
}

impl Extension {
    /// Records `<length> <key>=<value>\n`, the length counting all of it; a value may hold anything.
    fn read_pax(&mut self, mut records: &[u8]) -> Result<(), UnpackError> {
        let malformed = || UnpackError::Archive("tar extended header is malformed".to_owned());
        while !records.is_empty() {
            let space = records.iter().position(|b| *b == b' ').ok_or_else(malformed)?;
            let length = std::str::from_utf8(&records[..space]).ok().and_then(|text| text.parse().ok());
            let length: usize = length.ok_or_else(malformed)?;
            let record = records.get(space + 1..length).ok_or_else(malformed)?;
            let record = record.strip_suffix(b"\n").ok_or_else(malformed)?;
            let equals = record.iter().position(|b| *b == b'=').ok_or_else(malformed)?;
            let key = &record[..equals];
            let value = &record[equals + 1..];
            let short = value.len() <= PATH_BYTES_MAX;
            match key {
                b"path" | b"linkpath" if !short => return Err(malformed()),
                b"path" => self.name = Some(value.to_vec()),
                b"linkpath" => self.link = Some(value.to_vec()),
                b"size" => {
                    let size = std::str::from_utf8(value).ok().and_then(|text| text.parse().ok());
                    self.size = Some(size.ok_or_else(malformed)?);
                }
                key if key.starts_with(b"GNU.sparse.") => {
                    return Err(UnpackError::Archive("sparse files are not supported".to_owned()));
                }
                _ => {}
            }
            records = &records[length..];
        }
        Ok(())
    }
}
