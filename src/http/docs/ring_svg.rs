//! Draws the ring as an inline SVG, each arc in the colour of its primary.

use std::collections::BTreeMap;

use maud::{Html, html};
use quoring_api::ids::{Position, WorkerId};
use quoring_core::coordinator::status::ShardStatus;

/// The circle's radius and the ring's width, in units of the picture, which is 200 wide.
const RADIUS: f64 = 80.0;
const WIDTH: f64 = 26.0;

/// Number of the classes `c0`… in the console's `theme.css`.
const COLOURS: usize = 7;

/// The colours of workers.
pub(crate) struct Colours(BTreeMap<WorkerId, String>);

impl Colours {
    pub(crate) fn new<'a>(workers: impl Iterator<Item = &'a WorkerId>) -> Self {
        Self(workers.enumerate().map(|(index, id)| (id.clone(), format!("c{}", index % COLOURS))).collect())
    }

    /// Returns the class of a worker's colour; no class, and thus grey, if there is no worker.
    pub(crate) fn of(&self, worker: Option<&WorkerId>) -> &str {
        worker.and_then(|id| self.0.get(id)).map_or("", String::as_str)
    }
}

/// A part of the ring with one primary; an end of zero is the ring's end.
#[derive(Debug, PartialEq)]
struct Segment<'a> {
    start: Position,
    end: Position,
    primary: Option<&'a WorkerId>,
    shards: usize,
}

/// Joins neighbouring shards of one primary, so that the picture's size follows what can be seen.
fn segments(shards: &[ShardStatus]) -> Vec<Segment<'_>> {
    let mut segments: Vec<Segment<'_>> = Vec::new();
    for shard in shards {
        let primary = shard.replicas.first();
        match segments.last_mut() {
            Some(last) if last.primary == primary && last.end == shard.start => {
                last.end = shard.end;
                last.shards += 1;
            }
            _ => segments.push(Segment { start: shard.start, end: shard.end, primary, shards: 1 }),
        }
    }
    segments
}

/// Returns the part of the whole ring before a position, 0 to 1.
fn fraction(position: Position) -> f64 {
    position.0 as f64 / 2f64.powi(64)
}

/// Returns the point of the circle at this fraction of a turn, clockwise from the top.
fn point(fraction: f64) -> (f64, f64) {
    let angle = fraction * std::f64::consts::TAU;
    (100.0 + RADIUS * angle.sin(), 100.0 - RADIUS * angle.cos())
}

/// Draws the ring of these shards.
pub(crate) fn draw(shards: &[ShardStatus], colours: &Colours) -> Html {
    let segments = segments(shards);
    html! {
        svg.ring viewBox="0 0 200 200" role="img" aria-label="The ring, coloured by primary" {
            circle cx="100" cy="100" r=(RADIUS) stroke-width=(WIDTH) {}
            @for segment in &segments {
                (arc(segment, colours.of(segment.primary)))
            }
            text x="100" y="97" text-anchor="middle" class="count" { (shards.len()) }
            text x="100" y="113" text-anchor="middle" class="unit" { @if shards.len() == 1 { "shard" } @else { "shards" } }
        }
    }
}

fn arc(segment: &Segment<'_>, colour: &str) -> Html {
    let from = fraction(segment.start);
    let to = if segment.end == Position(0) { 1.0 } else { fraction(segment.end) };
    let title = html! {
        title {
            (segment.start) " – " @if segment.end == Position(0) { "end" } @else { (segment.end) }
            ": " @match segment.primary { Some(id) => (id), None => "nobody" }
            " (" (segment.shards) ")"
        }
    };
    if to - from >= 1.0 {
        return html! {
            circle cx="100" cy="100" r=(RADIUS) class=(colour) stroke-width=(WIDTH) { (title) }
        };
    }
    let ((x1, y1), (x2, y2)) = (point(from), point(to));
    let large = u8::from(to - from > 0.5);
    let path = format!("M{x1:.2} {y1:.2}A{RADIUS} {RADIUS} 0 {large} 1 {x2:.2} {y2:.2}");
    html! { path d=(path) class=(colour) stroke-width=(WIDTH) { (title) } }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quoring_api::ids::GroupId;

    fn shard(start: u64, end: u64, primary: &str) -> ShardStatus {
        ShardStatus {
            id: GroupId(start),
            start: Position(start),
            end: Position(end),
            replicas: vec![primary.parse().unwrap()],
            ..ShardStatus::default()
        }
    }

    #[test]
    fn neighbours_with_one_primary_are_one_segment() {
        let shards = [shard(0, 10, "a"), shard(10, 20, "a"), shard(20, 30, "b"), shard(30, 0, "a")];
        let joined = segments(&shards);
        let told: Vec<_> =
            joined.iter().map(|s| (s.start.0, s.end.0, s.primary.unwrap().as_str(), s.shards)).collect();
        assert_eq!(told, [(0, 20, "a", 2), (20, 30, "b", 1), (30, 0, "a", 1)]);
    }

    #[test]
    fn a_quarter_is_drawn_as_a_quarter_and_one_shard_as_the_whole() {
        let (a, b): (WorkerId, WorkerId) = ("a".parse().unwrap(), "b".parse().unwrap());
        let colours = Colours::new([&a, &b].into_iter());
        assert_ne!(colours.of(Some(&a)), colours.of(Some(&b)));
        let quarter = draw(&[shard(0, 1 << 62, "a"), shard(1 << 62, 0, "b")], &colours).into_string();
        assert!(quarter.contains("M100.00 20.00A80 80 0 0 1 180.00 100.00"), "{quarter}");
        assert!(quarter.contains("M180.00 100.00A80 80 0 1 1 100.00 20.00"), "{quarter}");
        let whole = draw(&[shard(0, 0, "a")], &colours).into_string();
        assert_eq!(whole.matches("<circle").count(), 2);
        assert!(draw(&[], &colours).into_string().contains(">0<"));
    }
}
