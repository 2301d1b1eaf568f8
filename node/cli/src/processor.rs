//! Checks the processor before the program uses instructions that it may not have.

/// The features that `.cargo/config.toml` allows the compiler to use, with their bit in register ECX of CPUID leaf 1.
#[cfg(target_arch = "x86_64")]
const FEATURES: [(u32, &str); 7] = [
    (0, "SSE3"),
    (1, "PCLMULQDQ"),
    (9, "SSSE3"),
    (13, "CMPXCHG16B"),
    (19, "SSE4.1"),
    (20, "SSE4.2"),
    (23, "POPCNT"),
];

/// Why this program cannot run on this processor, if it cannot. Call it before anything else: with a missing
/// instruction, the process would end with "Illegal instruction".
pub(crate) fn problem() -> Option<String> {
    #[cfg(target_arch = "x86_64")]
    return missing_features(std::arch::x86_64::__cpuid(1).ecx);
    #[cfg(not(target_arch = "x86_64"))]
    None
}

#[cfg(target_arch = "x86_64")]
fn missing_features(ecx: u32) -> Option<String> {
    let features = FEATURES.iter().filter(|(bit, _)| ecx & (1 << bit) == 0);
    let missing: Vec<_> = features.map(|(_, name)| *name).collect();
    if missing.is_empty() {
        return None;
    }
    Some(format!(
        "this processor has no {}; hint: snakepit needs a processor from 2011 or later. On a virtual machine, choose \
         the processor model of the host, or x86-64-v2 with PCLMULQDQ",
        missing.join(", ")
    ))
}

#[cfg(all(test, target_arch = "x86_64"))]
mod tests {
    use super::*;

    #[test]
    fn missing_features_are_named() {
        assert_eq!(problem(), None, "the tests run on this processor");
        assert_eq!(missing_features(u32::MAX), None);
        // The model `qemu64`.
        let problem = missing_features(1 | 1 << 13).unwrap();
        let expected = "this processor has no PCLMULQDQ, SSSE3, SSE4.1, SSE4.2, POPCNT";
        let error = crate::Error::failed(problem);
        assert_eq!((&*error.message, error.hint.is_some()), (expected, true));
    }
}
