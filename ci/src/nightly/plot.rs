//! Bars and curves as SVG.

const WIDTH: f64 = 560.0;
const LABEL: f64 = 240.0;
const STEP: f64 = 20.0;
/// The width reserved for the value label to the right of a bar.
const NUMBER: f64 = 90.0;

/// A bar's label and value. A missing value is drawn as a red "never".
pub(crate) type Bar = (String, Option<u64>);

/// Draws a horizontal bar chart. The scale is logarithmic, because rare events matter most.
pub(crate) fn bars(bars: &[Bar]) -> String {
    let length = |value: u64| float(value).max(1.0).log10() + 0.3;
    let longest = bars.iter().filter_map(|(_, value)| *value).map(length).fold(1.0, f64::max);
    let scale = (WIDTH - LABEL - NUMBER) / longest;
    let mut y = 4.0;
    let mut text = open(STEP * count(bars) + 8.0);
    for (name, value) in bars {
        let base = y + 13.0;
        text.push_str(&format!(
            "<text x=\"{:.1}\" y=\"{base:.1}\" text-anchor=\"end\">{}</text>",
            LABEL - 8.0,
            escape(name)
        ));
        let shown = match value {
            Some(value) => {
                let width = length(*value) * scale;
                text.push_str(&format!(
                    "<rect x=\"{LABEL}\" y=\"{y:.1}\" width=\"{width:.1}\" height=\"15\" rx=\"2\"/>"
                ));
                format!("<text x=\"{:.1}\" y=\"{base:.1}\">{value}</text>", LABEL + width + 6.0)
            }
            None => format!("<text class=\"bad\" x=\"{LABEL}\" y=\"{base:.1}\">never</text>"),
        };
        text.push_str(&shown);
        text.push('\n');
        y += STEP;
    }
    text + "</svg>\n"
}

/// Draws a small titled line chart with a logarithmic x axis.
pub(crate) fn curve(name: &str, points: &[(u64, u64)]) -> String {
    const HEIGHT: f64 = 90.0;
    let most =
        |of: fn(&(u64, u64)) -> u64| float(points.iter().map(of).max().unwrap_or(0)).max(1.0);
    let (right, top) = (most(|point| point.0).log10().max(1.0), most(|point| point.1));
    let place = |(inputs, edges): &(u64, u64)| {
        let x = float(*inputs).max(1.0).log10() / right * (WIDTH / 2.0 - 20.0) + 10.0;
        format!("{x:.1},{:.1}", HEIGHT - 6.0 - float(*edges) / top * (HEIGHT - 30.0))
    };
    let line: Vec<String> = points.iter().map(place).collect();
    format!(
        "<svg viewBox=\"0 0 {:.0} {HEIGHT}\" width=\"{:.0}\"><text x=\"10\" y=\"14\">{}: {top:.0} edges</text><polyline points=\"{}\"/></svg>\n",
        WIDTH / 2.0,
        WIDTH / 2.0,
        escape(name),
        line.join(" ")
    )
}

fn open(height: f64) -> String {
    format!("<svg viewBox=\"0 0 {WIDTH} {height:.0}\" width=\"{WIDTH}\">\n")
}

fn count<T>(items: &[T]) -> f64 {
    u32::try_from(items.len()).map_or(0.0, f64::from)
}

fn float(number: u64) -> f64 {
    u32::try_from(number).map_or_else(|_| f64::from(u32::MAX) * float(number >> 32), f64::from)
}

/// Escapes text for use as the content of an HTML or SVG element.
pub(crate) fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;")
}
