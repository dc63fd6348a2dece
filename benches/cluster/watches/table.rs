//! The results of a row: medians and ranges over its turns, as a table and as JSON.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::summary::Spread;

/// The named results of one turn. All turns of a row have the same names in the same order.
pub(crate) type Figures = Vec<(&'static str, f64)>;

/// A column of a table.
#[derive(Debug)]
pub(crate) struct Side {
    pub(crate) name: &'static str,
    pub(crate) turns: Vec<Figures>,
}

/// Pairs of sides. The second of each pair is compared with the first, turn by turn.
#[derive(Debug)]
pub(crate) struct Table {
    pub(crate) title: String,
    pub(crate) sides: Vec<Side>,
}

impl Table {
    pub(crate) fn text(&self) -> String {
        let (pairs, _) = self.sides.as_chunks::<2>();
        let mut text = format!("| {} |", self.title);
        for [first, second] in pairs {
            text += &format!(" {} | {} | ratio |", first.name, second.name);
        }
        text += &format!("\n|{}", "---|".repeat(1 + 3 * pairs.len()));
        let figures = self.sides.first().and_then(|side| side.turns.first());
        for (index, (name, _)) in figures.into_iter().flatten().enumerate() {
            let values = |side: &Side| side.turns.iter().map(|turn| turn[index].1).collect::<Vec<_>>();
            text += &format!("\n| {name} |");
            for [first, second] in pairs {
                let (first, second) = (values(first), values(second));
                let ratios: Vec<_> = second.iter().zip(&first).map(|(own, other)| own / other).collect();
                text += &format!(" {} | {} | {} |", cell(first), cell(second), cell(ratios));
            }
        }
        text + "\n"
    }

    pub(crate) fn json(&self) -> Value {
        let turns = |side: &Side| -> Vec<BTreeMap<&'static str, f64>> {
            side.turns.iter().map(|turn| turn.iter().copied().collect()).collect()
        };
        let sides: BTreeMap<_, _> = self.sides.iter().map(|side| (side.name, turns(side))).collect();
        json!({ "title": self.title, "sides": sides })
    }
}

/// Returns a median with its range. Ratios to zero are left out.
fn cell(mut values: Vec<f64>) -> String {
    values.retain(|value| value.is_finite());
    let (is_single, is_whole) = (values.len() == 1, values.iter().all(|value| value.fract() == 0.0));
    let Some(Spread { median, least, most }) = Spread::of(values) else { return "-".to_owned() };
    let decimals: usize = if is_whole || median >= 100.0 { 0 } else { 2 };
    if is_single {
        format!("{median:.decimals$}")
    } else {
        format!("{median:.decimals$} ({least:.decimals$} to {most:.decimals$})")
    }
}
