//! Encodes a metrics snapshot in the text format that the scraper accepts.

use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{
    DescriptorEncoder, MetricEncoder, NoLabelSet, prometheus_text, text,
};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;

use super::metric_table::{Kind, METRICS, Snapshot, Value};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Format {
    /// The classic Prometheus text format, version 0.0.4, which all scrapers support.
    Prometheus,
    OpenMetrics,
}

impl Format {
    /// Chooses the format from a request's `Accept` headers. OpenMetrics is used only if the client lists it
    /// explicitly, and does not give the classic format a higher weight.
    pub(super) fn negotiate<'a>(headers: impl Iterator<Item = &'a str>) -> Self {
        let (mut open, mut plain, mut any) = (0.0_f32, None, 0.0_f32);
        for range in headers.flat_map(|header| header.split(',')).map(str::to_ascii_lowercase) {
            let mut parts = range.split(';').map(str::trim);
            let kind = parts.next().unwrap_or_default();
            let weight =
                parts.find_map(|it| it.strip_prefix("q=")?.parse().ok()).unwrap_or(1.0_f32);
            match kind {
                "application/openmetrics-text" => open = open.max(weight),
                "text/plain" => plain = Some(weight.max(plain.unwrap_or(0.0))),
                "text/*" | "*/*" => any = any.max(weight),
                _ => {}
            }
        }
        if open > 0.0 && open >= plain.unwrap_or(any) {
            Self::OpenMetrics
        } else {
            Self::Prometheus
        }
    }

    pub(super) fn content_type(self) -> &'static str {
        match self {
            Self::Prometheus => prometheus_text::CONTENT_TYPE,
            Self::OpenMetrics => "application/openmetrics-text; version=1.0.0; charset=utf-8",
        }
    }
}

pub(super) fn encode(snapshot: Snapshot, format: Format) -> String {
    let (mut registry, mut page) = (Registry::default(), String::new());
    registry.register_collector(Box::new(snapshot));
    let written = match format {
        Format::Prometheus => prometheus_text::encode(&mut page, &registry),
        Format::OpenMetrics => text::encode(&mut page, &registry),
    };
    written.expect("writing to a String cannot fail");
    page
}

impl fmt::Debug for Snapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Snapshot").finish_non_exhaustive()
    }
}

impl Collector for Snapshot {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        for metric in METRICS {
            let kind = match metric.kind {
                Kind::Counter => MetricType::Counter,
                Kind::Gauge => MetricType::Gauge,
                Kind::Histogram => MetricType::Histogram,
            };
            // Strip `_total` from the name, because the encoder appends that suffix to counters itself.
            let name = metric.name.trim_end_matches("_total");
            let mut family = encoder.encode_descriptor(name, metric.help, None, kind)?;
            for (values, value) in (metric.read)(self) {
                let labels: Vec<_> = metric.labels.iter().copied().zip(values).collect();
                match labels.is_empty() {
                    true => encode_value(&mut family, metric.kind, &value)?,
                    false => {
                        encode_value(&mut family.encode_family(&labels)?, metric.kind, &value)?
                    }
                }
            }
        }
        Ok(())
    }
}

fn encode_value(encoder: &mut MetricEncoder<'_>, kind: Kind, value: &Value) -> fmt::Result {
    match (value, kind) {
        (Value::Number(it), Kind::Counter) => {
            encoder.encode_counter::<NoLabelSet, _, u64>(it, None)
        }
        (Value::Number(it), _) => encoder.encode_gauge(&i64::try_from(*it).unwrap_or(i64::MAX)),
        (Value::Time(it), Kind::Counter) => {
            encoder.encode_counter::<NoLabelSet, _, u64>(&it.as_secs_f64(), None)
        }
        (Value::Time(it), _) => encoder.encode_gauge(&it.as_secs_f64()),
        (Value::Latencies { sum, steps }, _) => {
            let top = |below: Option<std::time::Duration>| {
                below.map_or(f64::INFINITY, |below| below.as_secs_f64())
            };
            let steps: Vec<_> = steps.iter().map(|(below, count)| (top(*below), *count)).collect();
            let count = steps.iter().map(|(_, count)| count).sum();
            encoder.encode_histogram::<NoLabelSet>(sum.as_secs_f64(), count, &steps, None)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn openmetrics_format_is_chosen_only_if_the_accept_header_prefers_it() {
        let accepted = |header: &str| Format::negotiate(header.lines());
        for header in [
            "Application/OpenMetrics-Text",
            "application/openmetrics-text;version=1.0.0;q=0.5,text/plain;version=0.0.4;q=0.3,*/*;q=0.2",
            "text/plain; q=0.1\napplication/openmetrics-text; q=0.2, */*",
        ] {
            assert_eq!(accepted(header), Format::OpenMetrics, "{header}");
        }
        for header in [
            "",
            "*/*",
            "text/html,*/*;q=0.8",
            "application/openmetrics-text;q=0",
            "application/openmetrics-text;q=0.5, text/plain",
        ] {
            assert_eq!(accepted(header), Format::Prometheus, "{header}");
        }
    }
}
