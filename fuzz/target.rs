//! What a fuzz target is. This file is compiled into both crates, so it has no type of its own.

/// A target's name, its check, and its seeds.
///
/// The check panics at a finding, and returns whether a parser has accepted the input. Seeds are made by the
/// program's own encoders where there are any, so that they follow its formats.
pub type Target = (&'static str, fn(&[u8]) -> bool, fn() -> Vec<Vec<u8>>);

/// Runs the targets without a fuzzer: on each seed, on its beginnings, and with each of its bytes changed.
#[test]
fn seeds_are_accepted_and_their_mutations_pass() {
    for (name, check, seeds) in super::targets() {
        let mut refused = 0;
        for seed in seeds() {
            assert!(check(&seed), "{name} refuses its seed {}", seed.escape_ascii());
            for at in 0..seed.len() {
                let mut changed = seed.clone();
                changed[at] ^= 1 << (at % 8);
                refused += usize::from(!check(&seed[..at])) + usize::from(!check(&changed));
            }
        }
        assert!(refused > 0, "{name} refuses nothing");
    }
}
