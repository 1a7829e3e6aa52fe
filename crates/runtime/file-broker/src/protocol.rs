//! The messages on a dialed channel: any number of requests, each followed by its response.

use std::borrow::Cow;
use std::ffi::OsStr;
use std::fs::File;
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::time::Duration;

use rustix::io::{Errno, Result};
use serde::{Deserialize, Serialize};

use crate::{Location, Open};

/// Maximum channels, and so node threads, per worker. Further operations wait.
pub(crate) const CHANNELS_MAX: usize = 8;
/// Longest path or symlink target, as on Linux. A longer one fails with `ENAMETOOLONG` and is not sent.
const PATH_BYTES_MAX: usize = 4096;
/// Fits the two paths that a message can have. A larger message is a violation.
pub(crate) const MESSAGE_BYTES_MAX: usize = 3 * PATH_BYTES_MAX;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Operation<'a> {
    Open(Open),
    ReadLink,
    /// Returns the disk usage of a tree, as a little-endian `u64`.
    Measure,
    CreateDirectory(u32),
    Symlink(Cow<'a, str>),
    HardLink,
    Rename,
    RemoveFile,
    RemoveDirectory,
    SetMode(u32),
    /// The access and modification times since the Unix epoch.
    SetTimes(Option<Duration>, Option<Duration>),
}

/// The result of an operation: an opened file, the target of a symlink, or neither.
#[derive(Default)]
pub(crate) struct Output {
    pub(crate) file: Option<File>,
    pub(crate) bytes: Vec<u8>,
}

impl From<OwnedFd> for Output {
    fn from(file: OwnedFd) -> Self {
        Self { file: Some(file.into()), bytes: Vec::new() }
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Response {
    /// The bytes of an [`Output`], whose file is attached, or an error number.
    pub(crate) result: std::result::Result<Vec<u8>, i32>,
    /// The CPU time that the node has used since its previous response on the channel.
    pub(crate) cpu_time: Duration,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Request<'a> {
    pub(crate) operation: Operation<'a>,
    locations: Vec<EncodedLocation<'a>>,
}

/// A [`Location`] whose descriptor is attached to the message. The node trusts no path.
#[derive(Serialize, Deserialize)]
enum EncodedLocation<'a> {
    Path(Cow<'a, [u8]>),
    Entry(Cow<'a, [u8]>),
    Descriptor,
}

impl<'a> Request<'a> {
    /// Returns a request and the descriptors to attach.
    pub(crate) fn new(
        operation: Operation<'a>,
        locations: &[Location<'a>],
    ) -> Result<(Self, Vec<BorrowedFd<'a>>)> {
        if let Operation::Symlink(target) = &operation {
            encode(OsStr::new(&**target))?;
        }
        let mut request = Self { operation, locations: Vec::new() };
        let mut descriptors = Vec::new();
        for location in locations {
            let (encoded, descriptor) = match *location {
                Location::Canonical(path) | Location::Trusted(path) => {
                    (EncodedLocation::Path(encode(path.as_os_str())?), None)
                }
                Location::Entry(directory, name) => (EncodedLocation::Entry(encode(name)?), Some(directory)),
                Location::Descriptor(file) => (EncodedLocation::Descriptor, Some(file)),
            };
            request.locations.push(encoded);
            descriptors.extend(descriptor);
        }
        Ok((request, descriptors))
    }

    /// Returns `None` if a descriptor is missing.
    pub(crate) fn locations(&'a self, descriptors: &'a [OwnedFd]) -> Option<Vec<Location<'a>>> {
        let mut descriptors = descriptors.iter().map(OwnedFd::as_fd);
        let locations = self.locations.iter().map(|location| match location {
            EncodedLocation::Path(path) => Some(Location::Canonical(OsStr::from_bytes(path).as_ref())),
            EncodedLocation::Entry(name) => {
                Some(Location::Entry(descriptors.next()?, OsStr::from_bytes(name)))
            }
            EncodedLocation::Descriptor => descriptors.next().map(Location::Descriptor),
        });
        locations.collect()
    }
}

fn encode(path: &OsStr) -> Result<Cow<'_, [u8]>> {
    if path.len() > PATH_BYTES_MAX { Err(Errno::NAMETOOLONG) } else { Ok(path.as_bytes().into()) }
}
