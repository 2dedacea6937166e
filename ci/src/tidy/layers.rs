//! Checks the layers inside a crate. A module may use only its own layer and the layers listed before it on the
//! architecture page.

use std::collections::BTreeMap;

use super::finding::Finding;
use super::layout::ARCHITECTURE;
use super::tokens::Source;
use super::tree::Tree;

/// The text that introduces a list of layers on the architecture page. It is followed by the crate's source folder and
/// a code block with one layer per line.
const MARK: &str = "Layers of `";

/// Maps each module path, relative to the crate's source folder, to the index of its layer.
type Layers<'a> = BTreeMap<&'a str, usize>;

pub(crate) fn check(tree: &Tree, findings: &mut Vec<Finding>) {
    let Some(text) = tree.text(ARCHITECTURE) else { return };
    for (at, _) in text.match_indices(MARK) {
        let rest = text.get(at + MARK.len()..).unwrap_or_default();
        let folder = rest.split('`').next().unwrap_or_default();
        let fence = rest.split("```").nth(1).unwrap_or_default();
        let lines = fence.lines().skip(1).filter(|line| !line.trim().is_empty());
        let mut layers = Layers::new();
        for (number, line) in lines.enumerate() {
            layers.extend(line.split_whitespace().skip(1).map(|module| (module, number)));
        }
        check_folder(tree, folder, &layers, findings);
    }
}

fn check_folder(tree: &Tree, folder: &str, layers: &Layers<'_>, findings: &mut Vec<Finding>) {
    for (path, source) in tree.sources() {
        let Some(module) = path.strip_prefix(folder).and_then(|rest| rest.strip_suffix(".rs"))
        else {
            continue;
        };
        if module == "lib" || module.ends_with("/mod") || is_test(module) {
            continue;
        }
        let Some(own) = layer_of(layers, module) else {
            let text = format!("{module} is in no layer of {ARCHITECTURE}");
            findings.push(Finding::new("layer", path, 0, text));
            continue;
        };
        for (line, used) in paths(module, source) {
            if layer_of(layers, &used).is_some_and(|layer| layer > own) {
                let text = format!("{module} uses {used}, which is in a layer below its own");
                findings.push(Finding::new("layer", path, line, text));
            }
        }
    }
}

fn is_test(module: &str) -> bool {
    let is_name = |name: &str| ["tests", "testing", "fixture"].contains(&name);
    module.split('/').any(is_name)
}

/// Returns the layer of a module, or of its nearest listed ancestor.
fn layer_of(layers: &Layers<'_>, module: &str) -> Option<usize> {
    let mut at = module;
    loop {
        match layers.get(at) {
            Some(layer) => return Some(*layer),
            None => at = at.rsplit_once('/')?.0,
        }
    }
}

/// Returns the `crate::` and `super::` paths in the non-test code of `module`, resolved from the crate root, with their
/// line numbers.
fn paths(module: &str, source: &Source) -> Vec<(usize, String)> {
    let mut found = Vec::new();
    for index in 0..source.tokens.len() {
        let is_inside = index > 0 && source.at(index - 1) == ":";
        if is_inside || source.tokens.get(index).is_none_or(|token| token.in_test) {
            continue;
        }
        let mut base: Vec<&str> = module.split('/').collect();
        let mut at = index;
        match source.at(index) {
            "crate" => base.clear(),
            "super" => {
                base.pop();
                while source.reads(at + 1, &[":", ":", "super"]) {
                    base.pop();
                    at += 3;
                }
            }
            _ => continue,
        }
        if source.reads(at + 1, &[":", ":"]) {
            collect(source, at + 1, &base, &mut found);
        }
    }
    found
}

/// Expands a path such as `::a::b` or `::{a, b::c}` that starts at token `at`, and adds the results to `found`.
fn collect(source: &Source, mut at: usize, base: &[&str], found: &mut Vec<(usize, String)>) {
    let mut path: Vec<String> = base.iter().map(|&part| part.to_owned()).collect();
    while source.reads(at, &[":", ":"]) {
        at += 2;
        if source.at(at) == "{" {
            let end = source.close(at);
            let parts: Vec<&str> = path.iter().map(String::as_str).collect();
            let mut item = at + 1;
            while item < end {
                let name = source.at(item).to_owned();
                let inner = [&parts[..], &[name.as_str()]].concat();
                collect(source, item + 1, &inner, found);
                while item < end && source.at(item) != "," {
                    item = source.close(item) + 1;
                }
                item += 1;
            }
            return;
        }
        path.push(source.at(at).to_owned());
        at += 1;
    }
    found.push((source.line(at.saturating_sub(1)), path.join("/")));
}
