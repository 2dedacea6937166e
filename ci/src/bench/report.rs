//! Formats the results as Markdown.

use super::cluster::ROUND_TIME;
use super::options::Options;
use super::page::{Page, Threshold};
use super::request::{APPEND, PAYLOAD_BYTES};
use super::rounds::{Comparison, Results, TargetMetric};
use super::rows::DEFAULT_ROUND_TIME;
use std::time::Duration;

/// The minimum throughput relative to the baseline build given with `--beside`.
const BESIDE_RATE_MIN: f64 = 0.95;
/// The maximum CPU time per append relative to the baseline build given with `--beside`.
const BESIDE_APPEND_CPU_MAX: f64 = 1.05;

/// Returns the Markdown report and the number of missed performance targets.
pub(super) fn markdown(results: &Results, options: &Options) -> (String, usize) {
    let text = format!(
        "# Benchmark\n\n{}\n\nFigures are medians of alternating rounds. A turn takes {:?}, except for cold loads, replays, backlogs and PostgreSQL. Payloads have \
         {PAYLOAD_BYTES} B, and loads choose from {} streams. All servers acknowledge an append after its fsync. The client \
         runs on the same cores as the server.\n",
        machine(),
        options.round_time(if options.cluster { ROUND_TIME } else { DEFAULT_ROUND_TIME }),
        options.streams,
    );
    let mut page = Page { text, ..Page::default() };
    if !results.compared.is_empty() {
        let head = [
            "peer",
            "rate",
            "rate in each round",
            "CPU time per request",
            "CPU time, range of the rounds",
        ];
        page.head("Ratio to the fastest peer (limit)", head.map(String::from));
        for compared in &results.compared {
            ratios(&mut page, compared, options);
        }
        let head = ["server", "requests/s", "CPU time per request", "p50", "p99"];
        page.head("Medians", head.map(String::from));
        for compared in &results.compared {
            medians(&mut page, compared);
        }
    }
    page.head("Memory, settings and other figures", [String::new()]);
    for TargetMetric { name, text, value, mark } in &results.limited {
        let cell = format!("**{text}**{}", page.check_target(*value, Some(*mark)));
        page.line(name, [cell]);
    }
    for (name, value) in &results.facts {
        page.line(name, [value.clone()]);
    }
    (page.text, page.missed)
}

fn ratios(page: &mut Page, compared: &Comparison, options: &Options) {
    let is_append = compared.row.question == APPEND;
    let (rate_min, cpu_max) = match options.beside {
        Some(_) => (Some(BESIDE_RATE_MIN), is_append.then_some(BESIDE_APPEND_CPU_MAX)),
        None if options.noise => (None, None),
        None => (compared.row.rate_min, compared.row.cpu_max),
    };
    let pairs = compared.ours.rounds.iter().zip(&compared.best.rounds);
    let rounds = pairs.map(|(a, b)| format!("{:.2}", a.sample.rate / b.sample.rate.max(1e-9)));
    let (rate, cpu) = (compared.rate_ratio(), compared.cpu_ratio());
    let (cpu_lowest, cpu_highest) = compared.cpu_ratio_range();
    let cells = [
        compared.best.name.clone(),
        format!("**{rate:.2}**{}", page.check_target(rate, rate_min.map(Threshold::AtLeast))),
        Vec::from_iter(rounds).join(" "),
        format!("**{cpu:.2}**{}", page.check_target(cpu, cpu_max.map(Threshold::AtMost))),
        format!("{cpu_lowest:.2} to {cpu_highest:.2}"),
    ];
    page.line(compared.row.name, cells);
}

fn medians(page: &mut Page, compared: &Comparison) {
    let mut name = compared.row.name;
    for series in [&compared.ours, &compared.best].into_iter().chain(&compared.others) {
        let cells = [
            series.name.clone(),
            format!("{:.0}", series.rate()),
            format!("{:.1} µs", series.cpu_micros()),
            micros(series.latency(|sample| sample.p50)),
            micros(series.latency(|sample| sample.p99)),
        ];
        page.line(std::mem::take(&mut name), cells);
    }
}

/// Describes the hardware and its load in one line, for the top of every report.
pub(crate) fn machine() -> String {
    let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
    let info = read("/proc/cpuinfo");
    let value = |key: &str| {
        let line = info.lines().find(|line| line.starts_with(key));
        line.and_then(|line| line.split(": ").nth(1)).unwrap_or("unknown").trim().to_owned()
    };
    let cores = std::thread::available_parallelism().map_or(0, usize::from);
    let kernel = read("/proc/sys/kernel/osrelease");
    let load = read("/proc/loadavg");
    let load = load.split(' ').next().unwrap_or_default();
    let name = value("model name");
    // The benchmark runs three processes, so a load average well above 3 means that other programs were busy too.
    format!(
        "Machine: {name}, {cores} cores, Linux {}, load average {load} at the end.",
        kernel.trim()
    )
}

/// Formats a duration in µs, ms or s, depending on its size.
pub(crate) fn micros(duration: Duration) -> String {
    let micros = duration.as_secs_f64() * 1e6;
    match micros {
        m if m < 1_000.0 => format!("{m:.0} µs"),
        m if m < 1_000_000.0 => format!("{:.1} ms", m / 1e3),
        m => format!("{:.1} s", m / 1e6),
    }
}

pub(crate) fn mib(bytes: u64) -> String {
    let kib = u32::try_from(bytes / 1024).map_or(f64::from(u32::MAX), f64::from);
    format!("{:.1} MiB", kib / 1024.0)
}
