//! Reads the text files that users write, in the encodings that their editors use.

use std::io;
use std::path::Path;

pub use coracle_text::decode;

/// Reads and [decodes](decode) a file. The caller adds the path to the error.
///
/// # Errors
/// If the file cannot be read or decoded.
pub fn read(path: impl AsRef<Path>) -> io::Result<String> {
    decode(&std::fs::read(path)?)
}
