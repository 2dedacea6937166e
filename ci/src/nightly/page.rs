//! The report as a self-contained HTML page without scripts.

use super::plot::{self, escape};
use super::report;
use super::results::NightlyResults;

const STYLE: &str = "body { font: 15px/1.5 system-ui, sans-serif; margin: 24px auto; max-width: 1180px; padding: 0 16px; color: #1c2733; background: #fff }
h2 { font-size: 17px; margin: 28px 0 6px } pre { background: #f5f7f9; padding: 12px; border-radius: 6px; overflow: auto; font-size: 13px }
.row { display: flex; flex-wrap: wrap; align-items: start; gap: 12px 32px } svg text { font-size: 12px; fill: #1c2733 } svg rect { fill: #2f8f5b } svg .bad { fill: #c62828 }
polyline { fill: none; stroke: #3b82b5; stroke-width: 2 } .tile { background: #f5f7f9; border-radius: 6px; padding: 8px 18px } .tile b { display: block; font-size: 24px }
.no b { color: #c62828 } .soft { color: #66788a }
@media (prefers-color-scheme: dark) { body { color: #e4eaf0; background: #151b21 } pre, .tile { background: #1e262e } svg text { fill: #e4eaf0 } }";

pub(crate) fn html(night: &NightlyResults) -> String {
    let failures = if night.is_clean() {
        String::new()
    } else {
        format!("<h2>Failures</h2>\n<pre>{}</pre>\n", escape(report::failures(night).trim_end()))
    };
    let mut text = format!(
        "<!doctype html>\n<html lang=\"en\"><meta charset=\"utf-8\"><title>SierraDB nightly search</title>\n<style>{STYLE}</style>\n\
         <h1>Nightly search</h1>\n{failures}<p class=\"soft\">Commit {}, {} minutes</p>\n{}",
        escape(&night.commit),
        night.minutes,
        tiles(night)
    );
    for lane in &night.lanes {
        let faults: Vec<_> =
            lane.counts.iter().map(|(name, count)| (name.clone(), Some(*count))).collect();
        let mut marks: Vec<_> =
            lane.marks.iter().map(|(name, seeds)| (name.clone(), Some(*seeds))).collect();
        let missed = lane.missed.iter().filter_map(|line| line.split(':').next());
        marks.extend(missed.map(|name| (name.to_owned(), None)));
        text.push_str(&format!(
            "<h2>Lane {}: activity, and the number of seeds that reached each mark</h2>\n<div class=\"row\">{}{}</div>\n",
            lane.name,
            plot::bars(&faults),
            plot::bars(&marks)
        ));
    }
    let bugs: Vec<_> = night.bugs.iter().map(|bug| (bug.name.clone(), bug.seeds)).collect();
    text.push_str(&format!(
        "<h2>Deliberate bugs: seeds needed to catch each one</h2>\n{}",
        plot::bars(&bugs)
    ));
    text.push_str("<h2>Fuzz targets: edges covered, by number of inputs</h2>\n<div class=\"row\">");
    text.extend(night.targets.iter().map(|target| plot::curve(&target.name, &target.coverage)));
    text.push_str(&format!(
        "</div>\n<h2>Text report</h2>\n<pre>{}</pre>\n</html>\n",
        escape(&report::markdown(night))
    ));
    text
}

fn tiles(night: &NightlyResults) -> String {
    let failing: usize = night.lanes.iter().map(|lane| lane.failing.len()).sum();
    let still = night.earlier.iter().filter(|(_, still_fails)| *still_fails).count();
    let findings = night.targets.iter().filter(|target| target.finding.is_some()).count();
    let survivors = night.bugs.iter().filter(|bug| bug.seeds.is_none()).count();
    let good = [
        (night.lanes.iter().map(|lane| lane.seeds).sum::<u64>(), "seeds"),
        (night.targets.iter().map(|target| target.inputs).sum(), "inputs"),
        (night.bugs.len() as u64, "deliberate bugs"),
    ];
    let bad = [
        (failing + still, "failing seeds"),
        (findings, "fuzzer findings"),
        (survivors, "bugs not caught"),
    ];
    let good =
        good.map(|(number, what)| format!("<div class=\"tile\"><b>{number}</b>{what}</div>"));
    let bad = bad.map(|(number, what)| {
        let class = if number > 0 { "tile no" } else { "tile" };
        format!("<div class=\"{class}\"><b>{number}</b>{what}</div>")
    });
    format!("<div class=\"row\">{}{}</div>\n", good.concat(), bad.concat())
}
