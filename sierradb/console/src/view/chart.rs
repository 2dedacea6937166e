//! A line chart as SVG. The newest sample is at the right edge.

use maud::{Html, html};

use crate::limits::CHART_SAMPLES;

const HEIGHT: u64 = 1_000;

/// The minimum width of the x axis, in samples.
const MIN_SAMPLES: usize = 20;

/// Renders a line chart. A `None` sample, where there was nothing to measure, leaves a gap.
pub(crate) fn chart(title: &str, samples: &[Option<u64>], format: fn(u64) -> String) -> Html {
    let peak = samples.iter().flatten().copied().max();
    let width = samples.len().clamp(MIN_SAMPLES, CHART_SAMPLES);
    let y = |value: u64| HEIGHT - value.saturating_mul(HEIGHT) / peak.unwrap_or(0).max(1);
    let points: Vec<_> =
        (0..width).rev().zip(samples.iter().rev()).map(|(x, it)| Some((x, y((*it)?)))).collect();
    html! { figure.chart {
        figcaption {
            span.muted { (title) }
            strong { (samples.last().copied().flatten().map_or_else(|| "–".to_owned(), format)) }
            span.muted { @if let Some(peak) = peak { "peak " (format(peak)) } }
        }
        svg viewBox={ "0 0 " (width - 1) " " (HEIGHT) } preserveAspectRatio="none" aria-hidden="true" {
            @for run in points.split(Option::is_none) {
                @if let Some(Some((x, _))) = run.first() {
                    @let line = run.iter().flatten().map(|(x, y)| format!(" {x},{y}")).collect::<String>();
                    path.area d={ "M" (line) "V" (HEIGHT) "H" (x) } {}
                    path.line d={ "M" (line) "h0" } {}
                }
            }
        }
    } }
}
