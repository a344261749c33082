//! Finds the key that divides the bytes or the requests of a range in halves, in bounded memory.

use bytes::Bytes;

/// Keys that are kept; at least half as many once there were enough.
const KEYS_MAX: usize = 64;

/// Keys that each stand for an equal share of a weight.
#[derive(Clone, Debug, Default)]
pub struct Sample {
    weight: u64,
    keys: Vec<Bytes>,
    /// A key stands for a weight of two to this power.
    halved: u32,
}

impl Sample {
    pub(super) fn add(&mut self, key: &[u8], weight: u64) {
        self.weight += weight;
        while (self.keys.len() as u64) << self.halved < self.weight {
            // A copy, since the key may be a slice of a long request.
            self.keys.push(Bytes::copy_from_slice(key));
            if self.keys.len() == KEYS_MAX {
                self.keys = self.keys.drain(..).step_by(2).collect();
                self.halved += 1;
            }
        }
    }

    /// Of all that was added.
    #[must_use]
    pub fn weight(&self) -> u64 {
        self.weight
    }

    /// Whether a split before a key leaves at least a quarter of the weight to each half.
    #[must_use]
    pub fn is_divided_by(&self, key: &[u8]) -> bool {
        let smaller = self.smaller_half(key);
        smaller > 0 && 4 * smaller >= self.keys.len()
    }

    /// The best of such keys. None where one key has most of the weight.
    #[must_use]
    pub fn middle(&self) -> Option<Bytes> {
        let best = self.keys.iter().max_by_key(|key| self.smaller_half(key));
        best.filter(|key| self.is_divided_by(key)).cloned()
    }

    fn smaller_half(&self, key: &[u8]) -> usize {
        let left = self.keys.iter().filter(|one| one[..] < *key).count();
        left.min(self.keys.len() - left)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn middle(weight: impl Fn(u8) -> u64) -> Option<u8> {
        let mut sample = Sample::default();
        (0..200).for_each(|key| sample.add(&[key], weight(key)));
        sample.middle().map(|key| key[0])
    }

    #[test]
    fn middle_goes_by_weight_and_one_heavy_key_has_none() {
        assert!(matches!(middle(|_| 1), Some(94..=106)));
        assert!(matches!(
            middle(|key| if key < 20 { 1 << 20 } else { 1 }),
            Some(9..=11)
        ));
        assert_eq!(middle(|key| if key == 70 { 10_000 } else { 1 }), None);
        assert_eq!(middle(|_| 0), None);
    }
}
