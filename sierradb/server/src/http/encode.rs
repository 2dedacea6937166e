//! A snapshot as OpenMetrics text.

use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, MetricEncoder, NoLabelSet, text};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;

use super::table::{Kind, METRICS, Snapshot, Value};

pub(super) fn encode(snapshot: Snapshot) -> String {
    let (mut registry, mut page) = (Registry::default(), String::new());
    registry.register_collector(Box::new(snapshot));
    text::encode(&mut page, &registry).expect("a String takes all");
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
            // The encoder adds that ending to the samples of a counter.
            let name = metric.name.trim_end_matches("_total");
            let mut family = encoder.encode_descriptor(name, metric.help, None, kind)?;
            for (values, value) in (metric.read)(self) {
                let labels: Vec<_> = metric.labels.iter().copied().zip(values).collect();
                match labels.is_empty() {
                    true => put(&mut family, metric.kind, &value)?,
                    false => put(&mut family.encode_family(&labels)?, metric.kind, &value)?,
                }
            }
        }
        Ok(())
    }
}

fn put(encoder: &mut MetricEncoder<'_>, kind: Kind, value: &Value) -> fmt::Result {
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
