//! Suggests the name that a user meant, for errors about unknown commands, flags, values and settings.

/// The longest text that gets a suggestion, in bytes. No name is longer.
const MAX_TYPO_BYTES: usize = 64;

/// Returns the end of an error message: `; did you mean 'NAME'?`, or nothing if no name is near.
///
/// A name is near if at most a third of its characters were mistyped, or if it begins with the typed text.
/// Case and leading dashes do not count. Of equally near names, the first one is suggested.
pub fn suggestion<'a>(typed: &str, names: impl IntoIterator<Item = &'a str>) -> String {
    if typed.len() > MAX_TYPO_BYTES {
        return String::new();
    }
    let letters = |text: &str| text.trim_start_matches('-').to_ascii_lowercase().into_bytes();
    let wrong = letters(typed);
    let near = names.into_iter().filter_map(|name| {
        let right = letters(name);
        let edits = edit_distance(&wrong, &right);
        let is_abbreviation = wrong.len() >= 3 && right.starts_with(&wrong);
        (is_abbreviation || edits <= right.len().max(wrong.len()) / 3).then_some((edits, name))
    });
    match near.min_by_key(|(edits, _)| *edits) {
        Some((_, name)) if name != typed => format!("; did you mean '{name}'?"),
        _ => String::new(),
    }
}

/// Counts the insertions, deletions, replacements and swaps of neighbours that turn one text into the other.
fn edit_distance(from: &[u8], to: &[u8]) -> usize {
    // `edits[i][j]` is the distance between `from[..i]` and `to[..j]`.
    let mut edits: Vec<Vec<usize>> = (0..=from.len()).map(|i| (i..=i + to.len()).collect()).collect();
    for (i, old) in from.iter().enumerate() {
        for (j, new) in to.iter().enumerate() {
            let replaced = edits[i][j] + usize::from(old != new);
            let mut fewest = replaced.min(edits[i][j + 1] + 1).min(edits[i + 1][j] + 1);
            if i > 0 && j > 0 && *old == to[j - 1] && *new == from[i - 1] {
                fewest = fewest.min(edits[i - 1][j - 1] + 1);
            }
            edits[i + 1][j + 1] = fewest;
        }
    }
    edits[from.len()][to.len()]
}

#[cfg(test)]
mod tests {
    use super::*;

    const NAMES: [&str; 7] = ["get", "set", "up", "delete", "coordinator", "coordinators", "--ttl"];

    #[test]
    fn the_nearest_name_is_suggested() {
        for (typed, meant) in [
            ("gte", "get"),
            ("GET", "get"),
            ("upp", "up"),
            ("del", "delete"),
            ("dilet", "delete"),
            ("cordinators", "coordinators"),
            ("--tll", "--ttl"),
        ] {
            assert_eq!(suggestion(typed, NAMES), format!("; did you mean '{meant}'?"), "{typed}");
        }
    }

    #[test]
    fn a_distant_text_and_a_correct_name_get_no_suggestion() {
        for typed in ["", "d", "fly", "--all", "é", "get", &"get".repeat(1000)] {
            assert_eq!(suggestion(typed, NAMES), "", "{typed}");
        }
    }
}
