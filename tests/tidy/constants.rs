//! Rules for the constants of the sources: a name has one meaning, and limits agree with each other and with
//! `docs/reference/limits.md` and `docs/internals/limits.md`.

use std::collections::BTreeMap;

use crate::{
    Source,
    code::{before_tests, code},
};

/// A constant, as it is written.
#[derive(Clone)]
struct Constant {
    path: String,
    name: String,
    kind: String,
    value: String,
}

impl Constant {
    /// Returns the value if it is simple; that of a `Duration` in milliseconds.
    fn number(&self) -> Option<u64> {
        number(&self.value)
    }

    /// Returns the numbers that a document must state: the value, or a budget's divisor and largest size.
    fn documented_numbers(&self) -> Option<Vec<u64>> {
        let budget = self.value.strip_prefix("Budget::new(").and_then(|rest| rest.strip_suffix(')'));
        budget.unwrap_or(&self.value).split(',').map(number).collect()
    }
}

/// Returns the constants of the sources, without those of tests.
fn constants(sources: &[Source]) -> Vec<Constant> {
    let mut found = Vec::new();
    for Source { path, text } in sources {
        let code = code(&before_tests(path, text));
        for item in code.split("const ").skip(1) {
            let Some((declared, rest)) = item.split_once('=') else { continue };
            let Some((name, kind)) = declared.split_once(':') else { continue };
            if name.chars().all(|c| c.is_ascii_uppercase() || c.is_ascii_digit() || c == '_') {
                let value = rest.split(';').next().unwrap_or_default();
                let [name, kind, value] = [name, kind, value].map(|text| text.trim().to_owned());
                found.push(Constant { path: path.clone(), name, kind, value });
            }
        }
    }
    found
}

/// Returns the value of a number, a product or a shift; that of a `Duration` in milliseconds.
fn number(text: &str) -> Option<u64> {
    if let Some(duration) = text.trim().strip_prefix("Duration::from_") {
        let (unit, count) = duration.strip_suffix(')')?.split_once('(')?;
        let unit_ms = match unit {
            "millis" => 1,
            "secs" => 1_000,
            _ => return None,
        };
        return Some(unit_ms * number(count)?);
    }
    if let Some((number_text, bits)) = text.split_once("<<") {
        return number(number_text)?.checked_shl(u32::try_from(number(bits)?).ok()?);
    }
    text.split('*').map(|factor| factor.trim().replace('_', "").parse::<u64>().ok()).product()
}

/// Returns the numbers of a sentence: sizes in bytes, times in milliseconds, and counts.
fn quantities(text: &str) -> Vec<u64> {
    let words: Vec<_> =
        text.split([' ', '/']).map(|word| word.trim_matches(|c: char| !c.is_alphanumeric())).collect();
    let quantity = |(at, word): (usize, &&str)| {
        let unit: u64 = match words.get(at + 1).copied().unwrap_or_default() {
            "KiB" => 1 << 10,
            "MiB" => 1 << 20,
            "GiB" => 1 << 30,
            "s" => 1_000,
            "min" => 60_000,
            "h" => 3_600_000,
            "years" => 365 * 24 * 3_600_000,
            _ => 1,
        };
        let number: f64 = word.replace(',', "").parse().ok()?;
        Some((number * unit as f64).round() as u64)
    };
    words.iter().enumerate().filter_map(quantity).collect()
}

/// Returns the folder or file of the subject that a source file belongs to, such as `src/cluster/peer`.
fn subject(path: &str) -> String {
    let parts: Vec<_> = path.split('/').collect();
    let is_grouping = |part: &&&str| ["crates", "src", "runtime", "cluster", "tools"].contains(*part);
    let own = parts.iter().position(|part| *part == "src").unwrap_or_default();
    let depth = own + parts[own..].iter().take_while(is_grouping).count();
    parts[..=depth].join("/")
}

/// Complains about durations that have one name and several values in a module.
pub(crate) fn ambiguous_durations(sources: &[Source]) -> Vec<String> {
    let mut known = BTreeMap::new();
    let mut wrong = Vec::new();
    for constant in constants(sources).into_iter().filter(|constant| constant.kind == "Duration") {
        let module = subject(&constant.path);
        let first = known.entry((module, constant.name.clone())).or_insert_with(|| constant.clone());
        if first.value != constant.value && (first.number() != constant.number() || first.number().is_none())
        {
            let Constant { path, name, value, .. } = &constant;
            wrong.push(format!("{path}: {name} is {value}, and {} in {}", first.value, first.path));
        }
    }
    wrong
}

/// Complains about rows of the tables of bounds that name a constant and do not have its value. A row is
/// `| bound | value | beyond it | constants or settings |`, or has the constants in a comment at its end.
pub(crate) fn wrong_bounds(text: &str, sources: &[Source]) -> Vec<String> {
    let constants = constants(sources);
    let mut wrong = Vec::new();
    for row in text.lines().filter(|line| line.starts_with('|')) {
        let row = row.replace("<!--", "|");
        let cells: Vec<_> = row.split('|').collect();
        let [_, bound, value, _, names, _] = cells[..] else { continue };
        let (bound, quantities) = (bound.trim(), quantities(value));
        let names = names.split('`').skip(1).step_by(2).filter_map(|name| name.rsplit("::").next());
        // Settings are in lower case.
        for name in names.filter(|name| !name.contains(char::is_lowercase)) {
            let mut named = constants.iter().filter(|constant| constant.name == name).peekable();
            if named.peek().is_none() {
                wrong.push(format!("{bound}: there is no constant {name}"));
            }
            let differing = named.filter(|constant| {
                constant.documented_numbers().is_none_or(|all| all.iter().any(|it| !quantities.contains(it)))
            });
            wrong.extend(differing.map(|Constant { path, value, .. }| {
                format!("{bound}: {name} is {value} in {path}, which is not in the row")
            }));
        }
    }
    wrong
}

/// Complains about pairs of constants of which the first is not less than the second.
pub(crate) fn wrong_order(pairs: &[(&str, &str)], sources: &[Source]) -> Vec<String> {
    let constants = constants(sources);
    let number =
        |name: &str| constants.iter().find(|constant| constant.name == name).and_then(Constant::number);
    let is_wrong =
        |(less, more): &&(&str, &str)| number(less).zip(number(more)).is_none_or(|(less, more)| less >= more);
    pairs.iter().filter(is_wrong).map(|(less, more)| format!("{less} is not less than {more}")).collect()
}

#[test]
fn internal_limits_agree_with_their_document() {
    let limits = Source::read("docs/internals/limits.md").text;
    assert!(limits.contains("\n| limit | value | beyond it | source |\n"), "the tables have other columns");
    crate::complain(wrong_bounds(&limits, &crate::sources()));
}

#[test]
fn the_limits_for_users_name_their_constants() {
    // Without sources, each constant that the page names is a complaint.
    let common = Source::read("docs/reference/limits.md").text;
    let internal = Source::read("docs/internals/limits.md").text;
    let (_, rare) = internal.split_once("\n## Limits that users rarely meet\n").unwrap();
    for (text, least) in [(&*common, 75), (rare, 100)] {
        let named = wrong_bounds(text, &[]);
        assert!(named.len() > least, "the tables have another form, so their values are not checked");
    }
}

#[test]
fn both_numbers_of_a_budget_are_compared() {
    let sources = [Source::new("src/a.rs", "const B: Budget = Budget::new(16, 4 << 20);")];
    let faults = |value| wrong_bounds(&format!("| bodies | {value} | 429 <!-- `B` --> |"), &sources).len();
    assert_eq!(["1/16, at most 4 MiB", "1/8, at most 4 MiB", "1/16, at most 5 MiB"].map(faults), [0, 1, 1]);
}

#[test]
fn numbers_are_read_in_code_and_in_sentences() {
    let values = ["3", "2 * 1_000", "32 << 10", "Duration::from_secs(2 * 60)", "OTHER", "Duration::ZERO"];
    assert_eq!(values.map(number), [Some(3), Some(2_000), Some(32 << 10), Some(120_000), None, None]);
    let text = "1,024 bytes, or 8 MiB; 0.35 s (5 min) at 32 KiB/s, 15/16 of `x`";
    assert_eq!(quantities(text), [1_024, 8 << 20, 350, 300_000, 32 << 10, 15, 16]);
}

#[test]
fn a_duration_with_two_values_in_a_module_is_found() {
    let second = "pub(super) const TICK: Duration = Duration::from_secs(1);";
    let sources = [
        Source::new("src/a/x.rs", second),
        Source::new("src/a/y.rs", "const TICK: Duration = Duration::from_millis(1_000);\nconst N: u8 = 1;"),
        Source::new("src/b.rs", "const TICK: Duration = Duration::from_millis(7);"),
    ];
    assert!(ambiguous_durations(&sources).is_empty());
    let sources =
        [Source::new("src/a/x.rs", second), Source::new("src/a/y/z.rs", "const TICK: Duration = OTHER;")];
    assert_eq!(
        ambiguous_durations(&sources),
        ["src/a/y/z.rs: TICK is OTHER, and Duration::from_secs(1) in src/a/x.rs"]
    );
}

#[test]
fn bounds_that_differ_from_the_code_are_found() {
    let sources =
        [Source::new("src/a.rs", "const MAX: usize = 4 << 10;\nimpl A { pub const AGE: u64 = 2; }")];
    let judge = |row: &str| wrong_bounds(row, &sources).join("; ");
    assert_eq!(judge("| size; age | up to 4 KiB; 2 | 413 | `MAX`, `A::AGE`, `setting` |"), "");
    assert_eq!(
        judge("| size | 5 KiB | 413 | `MAX` |"),
        "size: MAX is 4 << 10 in src/a.rs, which is not in the row"
    );
    assert_eq!(judge("| size | 5 KiB | 413 | `MIN` |"), "size: there is no constant MIN");
}

#[test]
fn limits_in_the_wrong_order_are_found() {
    let sources = [Source::new("src/a.rs", "const A: u8 = 1;\nconst B: u8 = 2;")];
    assert!(wrong_order(&[("A", "B")], &sources).is_empty());
    assert_eq!(wrong_order(&[("B", "A"), ("A", "C")], &sources).len(), 2);
}
