//! Name generation (`generateName`).

/// Characters of generated names: no vowels and no look-alikes, so that no words appear.
const ALPHABET: &[u8] = b"bcdfghjklmnpqrstvwxz2456789";
/// Random characters of a generated name.
const SUFFIX_CHARS: usize = 5;
/// The prefix is truncated to this, so that the name fits a DNS label.
const PREFIX_CHARS_MAX: usize = 63 - SUFFIX_CHARS;

/// Random characters for a name.
pub(crate) fn random_suffix() -> String {
    (0..SUFFIX_CHARS).map(|_| char::from(ALPHABET[rand::random_range(0..ALPHABET.len())])).collect()
}

/// Generates a name from a `generateName` prefix.
pub(crate) fn generated_name(prefix: &str) -> String {
    let kept: String = prefix.chars().take(PREFIX_CHARS_MAX).collect();
    format!("{kept}{}", random_suffix())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_names_are_dns_labels() {
        let name = generated_name(&"a".repeat(80));
        assert_eq!(name.len(), 63);
        assert!(generated_name("x-").starts_with("x-"));
    }
}
