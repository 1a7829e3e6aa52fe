//! The usual topology labels of a node, held inline. Topology spread and inter-pod affinity read one of them
//! from hundreds of nodes in every cycle, and in the object's own map each comparison of a key is a cache
//! miss.

use coracle_objects::object::Labels;

pub(super) const HOSTNAME: &str = "kubernetes.io/hostname";
pub(super) const ZONE: &str = "topology.kubernetes.io/zone";
const KEYS: [&str; 2] = [HOSTNAME, ZONE];
/// Bytes of the longest value that the API allows a label.
const VALUE_BYTES_MAX: usize = 63;

/// The values of [`KEYS`], each with its length.
#[derive(Debug, Clone, Default)]
pub(super) struct TopologyLabels([Option<(u8, [u8; VALUE_BYTES_MAX])>; KEYS.len()]);

impl TopologyLabels {
    pub(super) fn new(labels: &Labels) -> Self {
        Self(KEYS.map(|key| {
            let value = labels.get(key)?;
            let mut bytes = [0; VALUE_BYTES_MAX];
            bytes.get_mut(..value.len())?.copy_from_slice(value.as_bytes());
            Some((u8::try_from(value.len()).ok()?, bytes))
        }))
    }

    /// The label's value; `None` if it is not held inline and must be read from the Node.
    pub(super) fn get(&self, key: &str) -> Option<&str> {
        let (length, bytes) = self.0[KEYS.iter().position(|known| *known == key)?].as_ref()?;
        str::from_utf8(&bytes[..usize::from(*length)]).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn never_truncates_label_values() {
        for (length, is_held) in [(0, true), (VALUE_BYTES_MAX, true), (VALUE_BYTES_MAX + 1, false)] {
            let value = "z".repeat(length);
            let labels = TopologyLabels::new(&[(KEYS[1].to_owned(), value.clone())].into());
            assert_eq!(KEYS.map(|key| labels.get(key)), [None, is_held.then_some(&*value)]);
        }
    }
}
