//! A bar chart as SVG text, with two panels side by side.

use std::fmt::{self, Write as _};

use crate::growth::table::grouped;

/// The size of a panel, in pixels.
const WIDTH: f64 = 380.0;
const HEIGHT: f64 = 290.0;

/// Where the bars stand, counted from the top, and the height of the tallest.
const BASE: f64 = 212.0;
const TALLEST: f64 = 140.0;

/// The distance from the middle of a pair of bars to the middle of each, and the width of a bar.
const OFFSET: f64 = 32.0;
const BAR: f64 = 54.0;

/// The colours of the first system and of the second: for few nodes, and for many.
const COLOURS: [[&str; 2]; 2] = [["#8fb8ea", "#1f66c1"], ["#c9ced6", "#7b8491"]];

/// The rates of one load. All its bars have one scale, which begins at zero.
pub(super) struct Panel {
    pub(super) title: &'static str,
    /// The name of each system, with its rates for few nodes and for many.
    pub(super) systems: [(&'static str, [f64; 2]); 2],
}

/// Returns the chart. `nodes` are the two sizes of the clusters.
pub(super) fn svg(panels: &[Panel; 2], nodes: [usize; 2], caption: &str) -> Result<String, fmt::Error> {
    let width = 2.0 * WIDTH;
    let mut svg = String::new();
    writeln!(
        svg,
        r##"<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{HEIGHT}" viewBox="0 0 {width} {HEIGHT}"
 font-family="Helvetica, Arial, sans-serif" font-size="13" text-anchor="middle" fill="#24292f">
<title>Throughput with {} and with {} nodes</title>
<rect width="{width}" height="{HEIGHT}" rx="6" fill="#fff"/>"##,
        nodes[0], nodes[1]
    )?;
    for (panel, left) in panels.iter().zip([0.0, WIDTH]) {
        draw(&mut svg, panel, left, nodes)?;
    }
    text(&mut svg, (WIDTH, HEIGHT - 12.0), r##" font-size="12" fill="#57606a""##, caption)?;
    svg.push_str("</svg>\n");
    Ok(svg)
}

fn draw(svg: &mut String, panel: &Panel, left: f64, nodes: [usize; 2]) -> fmt::Result {
    const BOLD: &str = r#" font-weight="bold""#;
    let most = panel.systems.iter().flat_map(|(_, rates)| *rates).fold(1.0, f64::max);
    text(svg, (left + WIDTH / 2.0, 26.0), r#" font-size="15" font-weight="bold""#, panel.title)?;
    for (((name, rates), colours), place) in panel.systems.iter().zip(COLOURS).zip([0.29, 0.71]) {
        let middle = left + WIDTH * place;
        for (size, x) in [middle - OFFSET, middle + OFFSET].into_iter().enumerate() {
            let height = TALLEST * rates[size] / most;
            let (edge, top, colour) = (x - BAR / 2.0, BASE - height, colours[size]);
            writeln!(
                svg,
                r#"<rect x="{edge:.0}" y="{top:.1}" width="{BAR}" height="{height:.1}" fill="{colour}"/>"#
            )?;
            text(svg, (x, top - 6.0), "", &grouped(rates[size], 0))?;
            text(svg, (x, BASE + 17.0), r#" font-size="12""#, &format!("{} nodes", nodes[size]))?;
            if size == 1 {
                text(svg, (x, top - 22.0), BOLD, &format!("{:.1}×", rates[1] / rates[0]))?;
            }
        }
        text(svg, (middle, BASE + 37.0), BOLD, name)?;
    }
    writeln!(svg, r##"<path d="M{} {BASE}h{}" stroke="#8c959f"/>"##, left + 36.0, WIDTH - 72.0)
}

fn text(svg: &mut String, (x, y): (f64, f64), style: &str, words: &str) -> fmt::Result {
    writeln!(svg, r#"<text x="{x:.0}" y="{y:.0}"{style}>{words}</text>"#)
}
