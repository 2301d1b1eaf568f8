//! SHA-256 for the hash chain and the Merkle tree, which every node computes for every event.

use sha2::{Digest as _, Sha256};

/// Hashes the concatenation of `parts`.
///
/// `sha2` has less overhead per hash, but on x86 processors without SHA extensions, `ring` is 1.6 times as fast.
pub(crate) fn sha256(parts: &[&[u8]]) -> [u8; 32] {
    #[cfg(target_arch = "x86_64")]
    if !is_x86_feature_detected!("sha") {
        return with_ring(parts);
    }
    let hasher = parts.iter().fold(Sha256::new(), Sha256::chain_update);
    hasher.finalize().into()
}

#[cfg(any(target_arch = "x86_64", test))]
fn with_ring(parts: &[&[u8]]) -> [u8; 32] {
    let mut context = ring::digest::Context::new(&ring::digest::SHA256);
    for part in parts {
        context.update(part);
    }
    let digest = context.finish();
    std::array::from_fn(|index| digest.as_ref()[index])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_processors_compute_the_same_hash() {
        for length in 0..=200 {
            let bytes = Vec::from_iter(0..length);
            let expected: [u8; 32] = Sha256::digest(&bytes).into();
            let (head, tail) = bytes.split_at(bytes.len() / 3);
            assert_eq!(sha256(&[head, tail]), expected);
            assert_eq!(with_ring(&[head, tail]), expected);
        }
    }
}
