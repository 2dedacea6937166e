//! Draws an SVG bar chart of SierraDB's throughput and CPU time in each benchmark, relative to the compared server.

use super::rounds::Compared;

const WIDTH: f64 = 860.0;
const PEER_LEFT: f64 = 336.0;
/// The width of a panel's longest bar.
const BAR_MAX: f64 = 140.0;
const BAR_HEIGHT: f64 = 14.0;
const STEP: f64 = 22.0;
const TOP: f64 = 72.0;
const BETTER: &str = "#2e7d5b";
const WORSE: &str = "#c0392b";

const PANELS: [Panel; 2] = [
    Panel {
        left: 460.0,
        title: "Throughput (higher is better)",
        ratio: Compared::rate_ratio,
        is_better: |ratio| ratio >= 1.0,
    },
    Panel {
        left: 660.0,
        title: "Server CPU (lower is better)",
        ratio: Compared::cpu_ratio,
        is_better: |ratio| ratio <= 1.0,
    },
];

/// One column of the chart, which shows one metric with a bar for each benchmark.
struct Panel {
    left: f64,
    title: &'static str,
    ratio: fn(&Compared) -> f64,
    is_better: fn(f64) -> bool,
}

/// Renders the chart as SVG. The background is opaque, so that the chart is readable on light and dark pages.
pub(super) fn svg(rows: &[Compared]) -> String {
    let bottom = TOP + rows.len() as f64 * STEP;
    let mut svg = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {WIDTH} {}\" font-family=\"sans-serif\" font-size=\"11\">\n\
         <rect width=\"100%\" height=\"100%\" fill=\"#ffffff\"/>\n\
         <text x=\"12\" y=\"26\" font-size=\"15\" font-weight=\"bold\">SierraDB divided by its peer (the line marks 1)</text>\n",
        bottom + 8.0
    );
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
        svg += &format!(
            "<path d=\"M{:.1} {}V{bottom}\" stroke=\"#333333\"/>\n",
            left + scale,
            TOP - 4.0
        );
    }
    svg + "</svg>\n"
}

fn text(left: f64, top: f64, text: &str) -> String {
    let text = text.replace('&', "&amp;").replace('<', "&lt;");
    format!("<text x=\"{left:.1}\" y=\"{}\">{text}</text>\n", top + BAR_HEIGHT - 3.0)
}
