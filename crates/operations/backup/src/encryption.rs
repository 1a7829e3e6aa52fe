//! Encryption of archives with [age](https://age-encryption.org/v1). Servers know only public keys.

use std::io::{self, BufRead, Read, Write};
use std::path::Path;
use std::str::FromStr;
use std::sync::Arc;

use age::stream::StreamWriter;
use age::{DecryptError, Decryptor, Encryptor, IdentityFile};

use crate::Error;

/// The start of an encrypted file.
pub(crate) const MAGIC: &[u8] = b"age-encryption.org/";

/// An age public key, as `age-keygen` prints it: X25519 (`age1...`) or post-quantum (`age1pq1...`).
#[derive(Clone)]
pub struct Recipient {
    key: Arc<dyn age::Recipient + Send + Sync>,
    pub(crate) text: String,
}

impl FromStr for Recipient {
    type Err = Error;

    #[expect(deprecated, reason = "age-keygen generates X25519 keys by default")]
    fn from_str(text: &str) -> Result<Self, Error> {
        match (text.parse::<age::x25519::Recipient>(), text.parse::<age::pq::Recipient>()) {
            (Ok(key), _) => Ok(Self { key: Arc::new(key), text: text.to_owned() }),
            (_, Ok(key)) => Ok(Self { key: Arc::new(key), text: text.to_owned() }),
            _ => {
                Err(Error::Recipient("expected a public key from age-keygen, starting with age1".to_owned()))
            }
        }
    }
}

impl std::fmt::Debug for Recipient {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Recipient").finish_non_exhaustive()
    }
}

/// age private keys. The default has none.
#[derive(Default)]
pub struct Identities(Vec<Box<dyn age::Identity + Send + Sync>>);

impl Identities {
    /// Reads an identity file that `age-keygen` wrote.
    ///
    /// # Errors
    /// If the file cannot be read or contains anything but keys and comments.
    pub fn read(path: &Path) -> Result<Self, Error> {
        let parsed =
            coracle_util::text::read(path).and_then(|text| IdentityFile::from_buffer(text.as_bytes()));
        let identities = parsed.and_then(|file| file.into_identities().map_err(io::Error::other));
        identities.map(Self).map_err(Error::io("read identity file", path.display()))
    }

    /// Returns the plaintext of an encrypted file. Reads fail if the file was modified or truncated.
    ///
    /// # Errors
    /// If the header is corrupt, or the file is encrypted to none of these keys.
    pub fn decrypt(&self, source: impl BufRead) -> Result<impl Read, Error> {
        if self.0.is_empty() {
            return Err(Error::IdentityRequired("pass the age identity file with --identity".into()));
        }
        let identities = self.0.iter().map(|identity| &**identity as &dyn age::Identity);
        Decryptor::new_buffered(source).and_then(|file| file.decrypt(identities)).map_err(|error| match error
        {
            DecryptError::NoMatchingKeys => Error::WrongIdentity,
            DecryptError::Io(source) => Error::reading(source),
            other => Error::Corrupt(other.to_string()),
        })
    }
}

/// Starts an encrypted file that any of `recipients` can decrypt.
pub(crate) fn encrypt<W: Write>(out: W, recipients: &[Recipient]) -> Result<StreamWriter<W>, Error> {
    let recipients = recipients.iter().map(|recipient| &*recipient.key as &dyn age::Recipient);
    let encryptor =
        Encryptor::with_recipients(recipients).map_err(|error| Error::Recipient(error.to_string()))?;
    encryptor.wrap_output(out).map_err(Error::io("write", "the archive"))
}
