//! Draws the SVG charts: SierraDB relative to its peers, and the cost of requests by the number of nodes.

use super::rounds::Comparison;
use std::collections::BTreeSet;

const WIDTH: f64 = 860.0;
const PEER_LEFT: f64 = 336.0;
/// The width of a panel's longest bar.
const BAR_MAX: f64 = 140.0;
const BAR_HEIGHT: f64 = 14.0;
const STEP: f64 = 22.0;
const TOP: f64 = 72.0;
const BETTER: &str = "#2e7d5b";
const WORSE: &str = "#c0392b";
const SIMULATED: &str = "#2b6cb0";
const PLOT_WIDTH: f64 = 220.0;
const PLOT_HEIGHT: f64 = 70.0;

const PANELS: [Panel; 2] = [
    Panel {
        left: 460.0,
        title: "Throughput (higher is better)",
        ratio: Comparison::rate_ratio,
        is_better: |ratio| ratio >= 1.0,
    },
    Panel {
        left: 660.0,
        title: "Server CPU (lower is better)",
        ratio: Comparison::cpu_ratio,
        is_better: |ratio| ratio <= 1.0,
    },
];

/// One column of the chart, which shows one metric with a bar for each benchmark.
struct Panel {
    left: f64,
    title: &'static str,
    ratio: fn(&Comparison) -> f64,
    is_better: fn(f64) -> bool,
}

/// One figure of a cluster of one size.
pub(super) struct Point {
    pub(super) name: String,
    pub(super) nodes: u16,
    pub(super) value: f64,
}

/// Draws the throughput and the CPU time of each benchmark as bars.
pub(super) fn svg(rows: &[Comparison]) -> String {
    let bottom = TOP + rows.len() as f64 * STEP;
    let mut svg = begin("SierraDB divided by its peer (the line marks 1)", bottom + 8.0);
    let tops = || (0..).map(|nth| TOP + f64::from(nth) * STEP).zip(rows);
    for (top, compared) in tops() {
        svg += &text(12.0, top, compared.row.name);
        svg += &text(PEER_LEFT, top, &compared.best.name);
    }
    for Panel { left, title, ratio, is_better } in PANELS {
        let scale = BAR_MAX / rows.iter().map(ratio).fold(1.0, f64::max);
        svg += &text(left, TOP - STEP, title);
        for (top, compared) in tops() {
            let ratio = ratio(compared);
            let (width, fill) = (ratio * scale, if is_better(ratio) { BETTER } else { WORSE });
            svg += &format!(
                "<rect x=\"{left}\" y=\"{top}\" width=\"{width:.1}\" height=\"{BAR_HEIGHT}\" fill=\"{fill}\"/>\n"
            );
            svg += &text(left + width.max(scale) + 5.0, top, &format!("{ratio:.2}"));
        }
        let (x, y) = (left + scale, TOP - 4.0);
        svg += &format!("<path d=\"M{x:.1} {y}V{bottom}\" stroke=\"#333333\"/>\n");
    }
    svg + "</svg>\n"
}

/// Draws a plot for each figure in `real`. The number of nodes is on a logarithmic axis, and values start at zero.
pub(super) fn by_nodes(real: &[Point], simulated: &[Point]) -> String {
    let all = || real.iter().chain(simulated);
    let sizes = BTreeSet::from_iter(all().map(|it| it.nodes));
    let [least, most] = [sizes.first(), sizes.last()].map(|it| f64::from(*it.unwrap_or(&1)).ln());
    let mut svg = dot(18.0, 47.0) + &text(28.0, 40.0, "real processes");
    svg += &(ring(298.0, 47.0) + &text(308.0, 40.0, "simulated"));
    let mut bottom = TOP;
    for (nth, name) in (0..).zip(BTreeSet::from_iter(real.iter().map(|it| &it.name))) {
        let (left, top) = (30.0 + f64::from(nth % 3) * 280.0, TOP + f64::from(nth / 3) * 170.0);
        bottom = top + 40.0 + PLOT_HEIGHT;
        let is_shown = |it: &&Point| it.name == *name;
        let highest = all().filter(is_shown).map(|it| it.value).fold(1.0, f64::max);
        let x =
            |nodes| left + (f64::from(nodes).ln() - least) / (most - least).max(1e-9) * PLOT_WIDTH;
        let place = |it: &Point| (x(it.nodes), bottom - it.value / highest * PLOT_HEIGHT);
        // Of two points, the higher one has its label above it, so that the labels never overlap.
        let label_offsets = |nodes| {
            let [dot, ring] = [real, simulated].map(|points| {
                points.iter().filter(is_shown).find(|it| it.nodes == nodes).map(|it| it.value)
            });
            if dot > ring { (-20.0, 6.0) } else { (6.0, -20.0) }
        };
        let label = |it: &Point| ((it.value * 10.0).round() / 10.0).to_string();
        svg += &format!("<g font-weight=\"bold\">{}</g>\n", text(left - 18.0, top, name));
        svg += &format!("<path d=\"M{left} {bottom}h{PLOT_WIDTH}\" stroke=\"#bbbbbb\"/>\n");
        svg += "<g text-anchor=\"middle\">\n";
        svg.extend(sizes.iter().map(|it| text(x(*it), bottom + 20.0, &it.to_string())));
        let mut line = String::new();
        for point in simulated.iter().filter(is_shown) {
            let (x, y) = place(point);
            line += &format!("{x:.1},{y:.1} ");
            let caption = text(x, y + label_offsets(point.nodes).1, &label(point));
            svg += &format!("<g fill=\"{SIMULATED}\">{}{caption}</g>\n", ring(x, y));
        }
        svg += &format!(
            "<polyline points=\"{line}\" fill=\"none\" stroke=\"{SIMULATED}\" stroke-dasharray=\"3\"/>\n"
        );
        for point in real.iter().filter(is_shown) {
            let (x, y) = place(point);
            let caption = text(x, y + label_offsets(point.nodes).0, &label(point));
            svg += &format!("<g fill=\"{BETTER}\">{}{caption}</g>\n", dot(x, y));
        }
        svg += "</g>\n";
    }
    begin("Round trips per command and messages per append, by the number of nodes", bottom + 44.0)
        + &svg
        + "</svg>\n"
}

/// Begins a chart. The background is opaque, so that the chart is readable on light and dark pages.
fn begin(title: &str, height: f64) -> String {
    format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {WIDTH} {height}\" font-family=\"sans-serif\" font-size=\"11\">\n\
         <rect width=\"100%\" height=\"100%\" fill=\"#ffffff\"/>\n\
         <text x=\"12\" y=\"26\" font-size=\"15\" font-weight=\"bold\">{title}</text>\n"
    )
}

fn dot(x: f64, y: f64) -> String {
    format!("<circle cx=\"{x:.1}\" cy=\"{y:.1}\" r=\"3\" fill=\"{BETTER}\"/>\n")
}

fn ring(x: f64, y: f64) -> String {
    format!(
        "<circle cx=\"{x:.1}\" cy=\"{y:.1}\" r=\"5.5\" fill=\"none\" stroke=\"{SIMULATED}\"/>\n"
    )
}

fn text(left: f64, top: f64, text: &str) -> String {
    let text = text.replace('&', "&amp;").replace('<', "&lt;");
    format!("<text x=\"{left:.1}\" y=\"{}\">{text}</text>\n", top + BAR_HEIGHT - 3.0)
}
