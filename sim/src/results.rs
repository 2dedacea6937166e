//! The recorded results of campaigns and deliberate bugs (`sim/results.json`), and the tables generated from them.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::campaign::{Campaign, Lane, Summary};
use crate::files;
use crate::mutants::{self, Verdict};
use crate::promises::{PROMISES, Promise};

/// Path of the results file, relative to the repository root.
pub const PATH: &str = "sim/results.json";

/// Maximum size of the results file and of each document.
const MAX_BYTES: usize = 4 << 20;

/// A generated table: its document's path, its marker name, and the function that renders it.
type Table = (&'static str, &'static str, fn(&Results) -> String);

/// The generated tables in the documentation.
const TABLES: [Table; 3] = [
    ("sierradb/docs/internals/guarantees.md", "deliberate bugs", Results::mutant_table),
    ("sierradb/docs/internals/simulation.md", "promises", Results::promise_table),
    ("sierradb/docs/internals/simulation.md", "campaigns", Results::campaign_table),
];

/// All results.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Results {
    /// The last clean campaign of each lane.
    #[serde(default)]
    pub campaigns: Vec<CampaignResult>,
    /// The latest result for each deliberate bug.
    #[serde(default)]
    pub mutants: Vec<MutantResult>,
}

/// The record of a campaign without failures.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CampaignResult {
    /// The lane that ran.
    pub lane: Lane,
    /// The version that ran.
    pub version: String,
    /// Number of seeds.
    pub seeds: u64,
    /// Counters summed over all seeds.
    pub counts: BTreeMap<String, u64>,
}

/// The recorded result for a deliberate bug.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MutantResult {
    /// The bug's name.
    pub name: String,
    /// A description of the faulty behaviour.
    pub breaks: String,
    /// The lane that ran.
    pub lane: Lane,
    /// Number of seeds needed to catch the bug, or `None` if it was not caught.
    pub seeds: Option<u64>,
    /// The signature of the violation that caught the bug.
    pub signature: String,
}

impl Results {
    /// Loads the results. Returns empty results if the file does not exist.
    ///
    /// # Errors
    /// Fails on an I/O error or invalid content.
    pub fn load(root: &Path) -> io::Result<Self> {
        match files::read(&root.join(PATH), MAX_BYTES) {
            Ok(text) => serde_json::from_slice(&text).map_err(io::Error::other),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Self::default()),
            Err(error) => Err(error),
        }
    }

    /// Saves the results and regenerates the tables in all documents.
    ///
    /// # Errors
    /// Fails on an I/O error, or if a document lacks the markers for its table.
    pub fn save(&self, root: &Path) -> io::Result<()> {
        let text = serde_json::to_string_pretty(self).map_err(io::Error::other)? + "\n";
        files::write(&root.join(PATH), &text)?;
        for (path, text) in self.documents(root)? {
            files::write(&path, &text)?;
        }
        Ok(())
    }

    /// Returns each document's text with regenerated tables.
    ///
    /// # Errors
    /// Fails in the same cases as [`Self::save`].
    pub fn documents(&self, root: &Path) -> io::Result<BTreeMap<PathBuf, String>> {
        let mut documents = BTreeMap::new();
        for (path, name, table) in TABLES {
            let path = root.join(path);
            let text = match documents.remove(&path) {
                Some(text) => text,
                None => String::from_utf8_lossy(&files::read(&path, MAX_BYTES)?).into_owned(),
            };
            let missing = || io::Error::other(format!("{} has no <!-- {name} -->", path.display()));
            let text = put(&text, name, &table(self)).ok_or_else(missing)?;
            documents.insert(path, text);
        }
        Ok(documents)
    }

    /// Records a campaign without failures. If it starts where the recorded one of the same version ended, the two are
    /// merged, so long campaigns can run in parts.
    pub fn ran(&mut self, campaign: &Campaign, summary: &Summary) {
        let lane = campaign.lane;
        let version = env!("CARGO_PKG_VERSION").to_owned();
        let ended_here = |it: &&CampaignResult| {
            (it.lane, it.seeds) == (lane, campaign.first_seed) && it.version == version
        };
        let before = self.campaigns.iter().find(ended_here).cloned();
        let mut result =
            before.unwrap_or(CampaignResult { lane, version, seeds: 0, counts: BTreeMap::new() });
        result.seeds += summary.seeds;
        for (name, count) in &summary.counts {
            *result.counts.entry((*name).to_owned()).or_default() += count;
        }
        self.campaigns.retain(|it| it.lane != lane);
        self.campaigns.push(result);
        self.campaigns.sort_by_key(|it| it.lane);
    }

    /// Records new verdicts for deliberate bugs, and drops the results of bugs that no longer exist.
    pub fn judged(&mut self, verdicts: &[Verdict]) {
        self.mutants.retain(|known| mutants::all().any(|listed| listed.name == known.name));
        for verdict in verdicts {
            let (seeds, signature) = verdict.killed.clone().unzip();
            let result = MutantResult {
                name: verdict.mutant.name.to_owned(),
                breaks: verdict.mutant.breaks.to_owned(),
                lane: verdict.mutant.lane,
                seeds,
                signature: signature.unwrap_or_default(),
            };
            match self.mutants.iter_mut().find(|known| known.name == result.name) {
                Some(known) => *known = result,
                None => self.mutants.push(result),
            }
        }
        let place = |it: &MutantResult| mutants::all().position(|listed| listed.name == it.name);
        self.mutants.sort_by_key(place);
    }

    /// Returns the number of deliberate bugs that `checker` caught.
    pub fn noticed_by(&self, checker: &str) -> usize {
        let is_by = |it: &&MutantResult| it.signature.split('/').next() == Some(checker);
        self.mutants.iter().filter(is_by).count()
    }

    fn mutant_table(&self) -> String {
        let noticed = self.mutants.iter().filter(|it| it.seeds.is_some()).count();
        let mut lines = vec![
            format!("**{noticed} of {} deliberate bugs are caught.**", self.mutants.len()),
            String::new(),
            "| Deliberate bug | Lane | Caught as | Seeds needed |".to_owned(),
            "|---|--:|---|--:|".to_owned(),
        ];
        lines.extend(self.mutants.iter().map(|it| {
            let seeds = it.seeds.map_or("**never**".to_owned(), grouped);
            let noticed = match it.signature.as_str() {
                "" => String::new(),
                signature => format!("`{signature}`"),
            };
            format!("| {} | {} | {noticed} | {seeds} |", it.breaks, it.lane)
        }));
        for it in self.mutants.iter().filter(|it| it.seeds.is_none()) {
            let reason = mutants::HARD_TO_SEE.iter().find(|(name, _)| *name == it.name);
            let reason = reason.map_or("The reason is not known yet.", |(_, reason)| reason);
            lines.extend([String::new(), format!("Never caught: *{}*. {reason}", it.breaks)]);
        }
        lines.join("\n")
    }

    fn promise_table(&self) -> String {
        let mut lines = vec![
            "| # | Promise | Checkers | Faults | Lanes | Deliberate bugs caught | Seeds |"
                .to_owned(),
            "|---|---|---|---|---|--:|--:|".to_owned(),
        ];
        lines.extend(PROMISES.iter().map(|promise| self.promise_line(promise)));
        lines.join("\n")
    }

    fn promise_line(&self, promise: &Promise) -> String {
        let Promise { id, text, checkers, faults, lanes } = promise;
        let names: Vec<String> = checkers.iter().map(|checker| format!("`{checker}`")).collect();
        let noticed: usize = checkers.iter().map(|checker| self.noticed_by(checker)).sum();
        let seeds =
            self.campaigns.iter().filter(|it| lanes.contains(&it.lane)).map(|it| it.seeds).sum();
        let lanes: Vec<String> = lanes.iter().map(ToString::to_string).collect();
        let (names, lanes, seeds) = (names.join(", "), lanes.join(", "), grouped(seeds));
        format!("| {id} | {text} | {names} | {faults} | {lanes} | {noticed} | {seeds} |")
    }

    fn campaign_table(&self) -> String {
        let mut lines =
            vec!["| Lane | Version | Seeds | Totals |".to_owned(), "|---|---|--:|---|".to_owned()];
        lines.extend(self.campaigns.iter().map(|it| {
            let counts: Vec<String> = it
                .counts
                .iter()
                .map(|(name, count)| format!("{} {name}", grouped(*count)))
                .collect();
            let CampaignResult { lane, version, seeds, .. } = it;
            format!("| {lane} | {version} | {} | {} |", grouped(*seeds), counts.join(", "))
        }));
        lines.join("\n")
    }
}

/// Replaces the text between the marker comments for `name` with `table`.
fn put(text: &str, name: &str, table: &str) -> Option<String> {
    let (begin, end) = (format!("<!-- {name} -->\n"), format!("\n<!-- end of {name} -->"));
    let (before, rest) = text.split_once(&begin)?;
    let (_, behind) = rest.split_once(&end)?;
    Some([before, &begin, table, &end, behind].concat())
}

/// Formats a number with thousands separators, such as `1,234,567`.
fn grouped(number: u64) -> String {
    let digits = number.to_string();
    let groups: Vec<&str> = digits
        .as_bytes()
        .rchunks(3)
        .rev()
        .map(|group| std::str::from_utf8(group).unwrap_or_default())
        .collect();
    groups.join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn campaigns_are_merged_only_if_their_seed_ranges_are_consecutive() {
        let mut results = Results::default();
        let mut run = |seeds: std::ops::Range<u64>| {
            let campaign = Campaign::of(Lane::Disk, seeds.start, seeds.end);
            let seeds = seeds.end - seeds.start;
            let summary =
                Summary { seeds, counts: BTreeMap::from([("acks", 10)]), ..Summary::default() };
            results.ran(&campaign, &summary);
            let [result] = results.campaigns.as_slice() else { panic!("one lane, one result") };
            (result.seeds, result.counts["acks"])
        };
        assert_eq!(run(0..100), (100, 10));
        assert_eq!(run(100..150), (150, 20));
        assert_eq!(run(0..50), (50, 10));
        assert_eq!(run(200..300), (100, 10));
    }

    #[test]
    fn tables_replace_the_text_between_their_markers() {
        let text = "a\n<!-- t -->\nold\nlines\n<!-- end of t -->\nb";
        assert_eq!(
            put(text, "t", "new").as_deref(),
            Some("a\n<!-- t -->\nnew\n<!-- end of t -->\nb")
        );
        assert_eq!(put(text, "u", "new"), None);
        assert_eq!((grouped(7), grouped(1_234_567)), ("7".to_owned(), "1,234,567".to_owned()));
    }
}
