//! Password files in the format of nginx's `auth_basic_user_file`. This module recognizes the hashes and bounds
//! their cost; gateways compute them.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Secret;

use super::table::ReferenceKind;

/// Key of the password file in a Secret.
pub const FILE: &str = "auth";
/// Maximum size of the users and hashes, of which every gateway has a copy. A larger Secret is not used.
const BYTES_MAX: usize = 512 << 10;
/// The highest costs, at which a hash takes about a second. Entries with higher costs are ignored.
const BCRYPT_COST_MAX: u32 = 14;
const SHA_CRYPT_ROUNDS_MAX: u32 = 1_000_000;
/// The length of a DES hash with its salt.
const DES_BYTES: usize = 13;

/// A password hash of a supported format and cost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Hash<'a> {
    /// The whole hash, starting with `$2a$`, `$2b$` or `$2y$`.
    Bcrypt(&'a str),
    /// The whole hash, starting with `$5$` or `$6$`.
    ShaCrypt(&'a str),
    /// The whole hash: MD5, starting with `$apr1$` or `$1$`, or DES.
    LegacyCrypt(&'a str),
    /// What follows `{SHA}` or `{SSHA}`: the Base64 of a SHA-1 digest and its salt, if any.
    Sha1(&'a str),
    /// What follows `{PLAIN}`.
    Plain(&'a str),
}

/// The entries of a password file.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Passwords {
    /// The hash of each user; all are valid for [`Hash::parse`].
    pub users: BTreeMap<String, String>,
    /// The number of entries that are malformed, or whose hash is unsupported or too expensive.
    pub ignored: usize,
}

/// Why a Secret cannot be used. The message follows the Secret's name, and reveals none of its content.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PasswordsError {
    /// The key [`FILE`] is missing.
    #[error("has no key named {FILE}")]
    NoFile,
    /// All entries are ignored.
    #[error("has no user with a supported password hash")]
    NoUsers,
    /// It exceeds the size limit.
    #[error("has more than {BYTES_MAX} bytes of users and hashes")]
    TooLarge,
}

impl<'a> Hash<'a> {
    /// Returns `None` if the format is unknown or the cost too high.
    pub fn parse(text: &'a str) -> Option<Self> {
        if let Some((scheme, rest)) = text.strip_prefix('{').and_then(|rest| rest.split_once('}')) {
            return match scheme {
                "SHA" | "SSHA" => Some(Self::Sha1(rest)),
                "PLAIN" => Some(Self::Plain(rest)),
                _ => None,
            };
        }
        let is_within = |cost: &str, max| cost.parse::<u32>().is_ok_and(|cost| cost <= max);
        let is_crypt_digit = |byte: u8| byte.is_ascii_alphanumeric() || b"./".contains(&byte);
        match text.splitn(4, '$').collect::<Vec<_>>()[..] {
            ["", "2a" | "2b" | "2y", cost, _] => {
                is_within(cost, BCRYPT_COST_MAX).then_some(Self::Bcrypt(text))
            }
            ["", "5" | "6", first, _] => {
                let rounds = first.strip_prefix("rounds=");
                rounds
                    .is_none_or(|rounds| is_within(rounds, SHA_CRYPT_ROUNDS_MAX))
                    .then_some(Self::ShaCrypt(text))
            }
            ["", "apr1" | "1", _, _] => text.is_ascii().then_some(Self::LegacyCrypt(text)),
            _ => (text.len() == DES_BYTES && text.bytes().all(is_crypt_digit))
                .then_some(Self::LegacyCrypt(text)),
        }
    }
}

impl Passwords {
    /// Reads a Secret as a [`ReferenceKind::PasswordMap`], or else as a file.
    ///
    /// # Errors
    /// [`PasswordsError`].
    pub fn from_secret(secret: &Secret, kind: ReferenceKind) -> Result<Self, PasswordsError> {
        let passwords = if kind == ReferenceKind::PasswordMap {
            let data = secret.data.iter().flatten();
            let entries: Vec<_> =
                data.map(|(user, hash)| (user, coracle_text::decode(&hash.0).ok())).collect();
            Self::from_entries(entries.iter().map(|(user, hash)| Some((user.as_str(), hash.as_deref()?))))
        } else {
            let file = secret.data.as_ref().and_then(|data| data.get(FILE)).ok_or(PasswordsError::NoFile)?;
            // A line in another encoding does not invalidate the others.
            let file = coracle_text::decode(&file.0).map_or_else(|_| file.0.clone(), String::into_bytes);
            let lines = file.split(|byte| *byte == b'\n');
            let entries = lines.filter(|line| !line.trim_ascii().is_empty() && !line.starts_with(b"#"));
            Self::from_entries(entries.map(|line| str::from_utf8(line).ok()?.split_once(':')))
        };
        match passwords.to_file().len() {
            0 => Err(PasswordsError::NoUsers),
            1..=BYTES_MAX => Ok(passwords),
            _ => Err(PasswordsError::TooLarge),
        }
    }

    /// A file with only the users and their hashes.
    pub fn to_file(&self) -> String {
        self.users.iter().flat_map(|(user, hash)| [user, ":", hash, "\n"]).collect()
    }

    /// As in nginx, a user's first entry counts, and a colon after the hash starts a comment.
    fn from_entries<'a>(entries: impl Iterator<Item = Option<(&'a str, &'a str)>>) -> Self {
        let mut first = BTreeMap::new();
        let mut ignored = 0;
        for entry in entries {
            let (user, rest) = entry.unwrap_or_default();
            let hash = rest.split([':', '\r', '\n']).next().filter(|hash| Hash::parse(hash).is_some());
            ignored += usize::from(hash.is_none());
            first.entry(user).or_insert(hash);
        }
        let users = first.into_iter().filter_map(|(user, hash)| Some((user.to_owned(), hash?.to_owned())));
        Self { users: users.collect(), ignored }
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::ByteString;

    use super::*;

    fn read(kind: ReferenceKind, data: &[(&str, &str)]) -> Result<(String, usize), PasswordsError> {
        let data = data.iter().map(|(key, value)| ((*key).to_owned(), ByteString(value.as_bytes().into())));
        let secret = Secret { data: Some(data.collect()), ..Secret::default() };
        Passwords::from_secret(&secret, kind).map(|passwords| (passwords.to_file(), passwords.ignored))
    }

    // Threat model: Password hashing
    #[test]
    fn keeps_only_users_and_affordable_hashes() {
        let file = |text: &str| read(ReferenceKind::PasswordFile, &[(FILE, text), ("token", "{PLAIN}t")]);
        assert_eq!(
            file("# c\n\nb:{SHA}x:note\r\na:$2y$14$x\r\na:{SHA}y"),
            Ok(("a:$2y$14$x\nb:{SHA}x\n".into(), 0))
        );
        assert_eq!(file("a:!\na:{SHA}x\nmalformed\nb:$6$salt$x"), Ok(("b:$6$salt$x\n".into(), 2)));
        for hash in
            ["$2y$15$x", "$6$rounds=1000001$salt$x", "$5$rounds=x$salt$x", "$y$j9T$salt$x", "password", ""]
        {
            assert_eq!(file(&format!("a:{hash}")), Err(PasswordsError::NoUsers), "{hash}");
        }
        assert_eq!(file(&format!("a:{{SHA}}{}", "x".repeat(BYTES_MAX))), Err(PasswordsError::TooLarge));
        let map = [("a", "{SHA}x\nb:{SHA}y"), ("tls.key", "-----BEGIN")];
        assert_eq!(read(ReferenceKind::PasswordMap, &map), Ok(("a:{SHA}x\n".into(), 1)));
        assert_eq!(read(ReferenceKind::PasswordFile, &map), Err(PasswordsError::NoFile));
    }

    #[test]
    fn reads_files_with_a_byte_order_mark() {
        let utf16 = |text: &str| -> Vec<u8> { text.encode_utf16().flat_map(u16::to_le_bytes).collect() };
        for (kind, key, bytes) in [
            (ReferenceKind::PasswordFile, FILE, utf16("\u{feff}a:{SHA}x\r\n")),
            (ReferenceKind::PasswordFile, FILE, "\u{feff}a:{SHA}x".as_bytes().to_vec()),
            (ReferenceKind::PasswordFile, FILE, b"# caf\xe9\na:{SHA}x".to_vec()),
            (ReferenceKind::PasswordMap, "a", utf16("\u{feff}{SHA}x\r\n")),
        ] {
            let secret =
                Secret { data: Some([(key.to_owned(), ByteString(bytes))].into()), ..Secret::default() };
            assert_eq!(Passwords::from_secret(&secret, kind).unwrap().to_file(), "a:{SHA}x\n");
        }
    }
}
