//! Draws a violation as SVG: its operations as bars from call to return, and below them the whole run with
//! its faults.
//!
//! The bars show the order of calls and returns, in equal steps. To scale, a gap of microseconds between
//! requests of seconds would look like an overlap.

use std::collections::BTreeMap;

use maud::{Html, html};

use super::{
    history::{Outcome, seconds},
    recorder::Violation,
    report::Report,
};

// Lengths, pixels.
const MARGIN: usize = 24;
const LABELS_WIDTH: usize = 260;
const MIN_PLOT_WIDTH: usize = 720;
const MIN_STEP_WIDTH: usize = 100;
const HEAD_HEIGHT: usize = 116;
const LANE_HEIGHT: usize = 46;
const FAULT_HEIGHT: usize = 22;

/// The colours are Okabe and Ito's, which colour-blind readers can tell apart.
const STYLE: &str = "text{font:13px sans-serif;fill:#222} .title{font-size:18px;font-weight:bold} \
    .note{font-size:11px;fill:#555} line{stroke:#ddd} .answered rect{fill:#0072b2} .fault{fill:#e69f00} \
    .unanswered rect{fill:#fff;stroke:#555;stroke-dasharray:4 3} \
    .wrong rect,.wrong text{fill:#d55e00;font-weight:bold}";

/// Returns the picture of a report's violation.
pub fn timeline(report: &Report, violation: &Violation) -> String {
    let mut moments: Vec<_> =
        violation.offending.iter().flat_map(|entry| [entry.called, entry.latest()]).collect();
    moments.sort_unstable();
    moments.dedup();
    let plot = MIN_PLOT_WIDTH.max(moments.len() * MIN_STEP_WIDTH);
    let x = |moment| LABELS_WIDTH + moments.partition_point(|other| *other < moment) * plot / moments.len();
    let bottom = HEAD_HEIGHT + violation.offending.len() * LANE_HEIGHT;
    let (run, height) = whole_run(report, violation, plot - MIN_STEP_WIDTH, bottom + LANE_HEIGHT);
    let width = LABELS_WIDTH + plot + MARGIN;
    let title = format!("Row {} is not linearizable", violation.row);
    let svg = html! {
        svg xmlns="http://www.w3.org/2000/svg" role="img" width=(width) height=(height) {
            title { (title) }
            style { (Html::from_already_escaped_const(STYLE)) }
            rect width="100%" height="100%" fill="#fff" {}
            text.title x=(MARGIN) y="38" { (title) }
            text x=(MARGIN) y="62" { (violation.explanation()) }
            text.note x=(MARGIN) y=(HEAD_HEIGHT - 10) { "in order, not to scale" }
            @for &moment in &moments {
                line x1=(x(moment)) x2=(x(moment)) y1=(HEAD_HEIGHT - 4) y2=(bottom) {}
                text.note x=(x(moment)) y=(HEAD_HEIGHT - 10) text-anchor="middle" {
                    @if moment == u64::MAX { "or never" } @else { (seconds(moment)) " s" }
                }
            }
            @for (lane, entry) in violation.offending.iter().enumerate() {
                @let (left, top) = (x(entry.called), HEAD_HEIGHT + lane * LANE_HEIGHT);
                @let (class, mark) = match entry.outcome {
                    Outcome::Unknown | Outcome::Failed => ("unanswered", ""),
                    _ if violation.blames(entry) => ("wrong", "✗ "),
                    _ => ("answered", ""),
                };
                text x=(MARGIN) y=(top + 34) { (report.origin(entry)) }
                g class=(class) {
                    text x=(left + 4) y=(top + 18) { (mark) (entry.to_string()) }
                    rect x=(left) y=(top + 24) width=(x(entry.latest()) - left) height="12" rx="3" {}
                }
            }
            (run)
        }
    };
    svg.into_string()
}

/// Draws the run to scale, with a lane for each node and kind of fault. Returns its lower edge too.
fn whole_run(report: &Report, violation: &Violation, width: usize, top: usize) -> (Html, usize) {
    let end = report.history.iter().map(|entry| entry.returned).fold(1, u64::max);
    let x = |moment: u64| LABELS_WIDTH + (moment.min(end) * width as u64 / end) as usize;
    let mut lanes = BTreeMap::<_, Vec<_>>::new();
    for fault in &report.faults {
        lanes.entry(format!("{} {}", fault.node, fault.kind.participle())).or_default().push(fault);
    }
    let bottom = top + (lanes.len() + 1) * FAULT_HEIGHT;
    let markup = html! {
        text.note x=(MARGIN) y=(top) { "the whole run, to scale" }
        @for moment in (0..=4).map(|quarter| end * quarter / 4) {
            line x1=(x(moment)) x2=(x(moment)) y1=(top + 6) y2=(bottom + 4) {}
            text.note x=(x(moment)) y=(top) text-anchor="middle" { (format!("{:.1} s", moment as f64 / 1e6)) }
        }
        @for (lane, (name, faults)) in lanes.iter().enumerate() {
            @let y = top + (lane + 1) * FAULT_HEIGHT;
            text x=(MARGIN) y=(y) { (name) }
            @for fault in faults {
                @let left = x(fault.began);
                rect.fault x=(left) y=(y - 10) width=((x(fault.ended) - left).max(1)) height="12" {}
            }
        }
        g.wrong {
            text x=(MARGIN) y=(bottom) { "✗ the marked answer" }
            rect x=(x(violation.wrong_at)) y=(top + 6) width="2" height=(bottom - top - 2) {}
        }
    };
    (markup, bottom + MARGIN)
}
