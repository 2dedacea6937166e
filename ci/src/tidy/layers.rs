//! Checks the layers inside a crate. A module may use only its own layer and the layers listed before it on the
//! architecture page. A crate can also require that each type is implemented only in the top folder that defines it.

use std::collections::{BTreeMap, BTreeSet};

use super::finding::Finding;
use super::layout::ARCHITECTURE;
use super::tokens::Source;
use super::tree::Tree;

/// The text that introduces a list of layers on the architecture page. It is followed by the crate's source folder and
/// a code block with one layer per line.
const MARK: &str = "Layers of `";

/// The text after the source folder that turns on the rule for `impl` blocks.
const IMPL_MARK: &str = "`, where each type is implemented in one folder";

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
        check_imports(tree, folder, &layers, findings);
        if rest.strip_prefix(folder).is_some_and(|it| it.starts_with(IMPL_MARK)) {
            check_impls(tree, folder, findings);
        }
    }
}

/// Returns the path, module and tokens of each file in `folder`, except for tests.
fn modules<'a>(
    tree: &'a Tree,
    folder: &str,
) -> impl Iterator<Item = (&'a str, &'a str, &'a Source)> {
    tree.sources().filter_map(move |(path, source)| {
        let module = path.strip_prefix(folder)?.strip_suffix(".rs")?.trim_end_matches("/mod");
        (!is_test(module)).then_some((path, module, source))
    })
}

fn check_imports(tree: &Tree, folder: &str, layers: &Layers<'_>, findings: &mut Vec<Finding>) {
    let lib = modules(tree, folder).find(|it| it.1 == "lib");
    let exports = lib.map(|(.., source)| reexports(source)).unwrap_or_default();
    for (path, module, source) in modules(tree, folder).filter(|it| it.1 != "lib") {
        let Some(own) = layer_of(layers, module) else {
            // A folder need not be listed if its modules are.
            if !path.ends_with("/mod.rs") {
                let text = format!("{module} is in no layer of {ARCHITECTURE}");
                findings.push(Finding::new("layer", path, 0, text));
            }
            continue;
        };
        for (line, used) in paths(module, source) {
            let exported = exports
                .iter()
                .filter(|it| used == "*" || it.rsplit('/').next() == Some(top(&used)));
            let layer = layer_of(layers, &used)
                .or_else(|| exported.filter_map(|it| layer_of(layers, it)).max());
            if layer > Some(own) {
                let text = format!("{module} uses {used}, which is in a later layer");
                findings.push(Finding::new("layer", path, line, text));
            }
        }
    }
}

/// Returns the paths that `lib.rs` re-exports.
fn reexports(lib: &Source) -> Vec<String> {
    let mut found = paths("lib", lib);
    for at in (0..lib.tokens.len()).filter(|at| lib.at(*at) == "use") {
        collect(lib, at + 2, &[lib.at(at + 1)], &mut found);
    }
    found.into_iter().map(|(_, path)| path).collect()
}

/// Reports the `impl` blocks for types of other top folders. Traits may be implemented for the types of other crates.
fn check_impls(tree: &Tree, folder: &str, findings: &mut Vec<Finding>) {
    let (mut types, mut impls) = (BTreeSet::new(), Vec::new());
    for (path, module, source) in modules(tree, folder) {
        for (at, token) in source.tokens.iter().enumerate().filter(|it| !it.1.in_test) {
            let is_item = at == 0 || ["{", "}", ";", "]"].contains(&source.at(at - 1));
            match token.text.as_str() {
                "struct" | "enum" => drop(types.insert((top(module), source.at(at + 1)))),
                "impl" if is_item => {
                    impls.push((path, token.line, top(module), impl_type(source, at)))
                }
                _ => {}
            }
        }
    }
    for (path, line, own, (name, has_trait)) in impls {
        if !types.contains(&(own, name)) && (!has_trait || types.iter().any(|it| it.1 == name)) {
            let text = format!("{own} implements {name}, which another folder defines");
            findings.push(Finding::new("impl-folder", path, line, text));
        }
    }
}

/// Returns the name of the type of the `impl` block at token `start`, and whether the block implements a trait.
fn impl_type(source: &Source, start: usize) -> (&str, bool) {
    let (mut name, mut has_trait, mut depth) = ("", false, 0);
    for at in start + 1..source.tokens.len() {
        match source.at(at) {
            "<" => depth += 1,
            ">" if source.at(at - 1) != "-" => depth -= 1,
            _ if depth > 0 => {}
            "{" | "where" => break,
            "for" => has_trait = true,
            word => name = word,
        }
    }
    (name, has_trait)
}

fn top(module: &str) -> &str {
    module.split('/').next().unwrap_or_default()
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
