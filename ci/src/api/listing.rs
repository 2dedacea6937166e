//! Turns rustdoc's descriptions of crates into a listing of their public API.
//!
//! Each line is a public path and one fact about it that a program can rely on. A compatible change only adds lines.
//! That is why an exhaustive enum has one line with all its variants, and a struct whose fields are all public has one
//! with all its fields: a further variant or field changes that line.

use super::signature::{
    Printer, array_field, bool_field, definition, enum_variant, get, short_name, text,
};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// The suffix of the listing line for a trait item that has no default.
pub(super) const REQUIRED: &str = " is required";

/// Compiler-implemented traits that programs cannot name, and that the API listing therefore omits.
const UNSTABLE_TRAITS: [&str; 4] = ["Freeze", "StructuralPartialEq", "TrivialClone", "UnsafeUnpin"];

/// Identifies an API item by the index of its crate in `Lister::crates` and its rustdoc id within that crate.
type Key = (usize, u64);

struct Lister<'a> {
    crates: &'a [Value],
    /// The items of all crates, keyed by the path where the item is defined and by the item's kind.
    defined: BTreeMap<(Vec<&'a str>, &'a str), Key>,
    /// The public paths of each item in the crate that defines it.
    paths: BTreeMap<Key, Vec<String>>,
    /// The work list of publicly reachable items that may still have to be added to the listing.
    reached: Vec<Key>,
    lines: BTreeSet<String>,
}

/// Lists all public items of the first `promised` crates, plus each item of the remaining crates that is reachable from
/// those public items.
pub(super) fn list(crates: &[Value], promised: usize) -> BTreeSet<String> {
    let (defined, paths) = (BTreeMap::new(), BTreeMap::new());
    let mut lister = Lister { crates, defined, paths, reached: Vec::new(), lines: BTreeSet::new() };
    for (home, description) in crates.iter().enumerate() {
        for (id, summary) in get(description, "paths").as_object().into_iter().flatten() {
            if let (Some(0), Ok(id)) = (get(summary, "crate_id").as_u64(), id.parse::<u64>()) {
                let name = (definition(description, &id.into()), text(summary, "kind"));
                lister.defined.insert(name, (home, id));
            }
        }
    }
    for (home, description) in crates.iter().enumerate() {
        let root = lister.item(home, get(description, "root"));
        lister.walk((home, root), text(root, "name"), home, home < promised);
    }
    let mut listed = BTreeSet::new();
    while let Some(key) = lister.reached.pop() {
        if listed.insert(key) {
            lister.list_item(key);
        }
    }
    lister.lines
}

fn is_exhaustive(item: &Value) -> bool {
    !array_field(item, "attrs").iter().any(|it| it.to_string().contains("non_exhaustive"))
}

impl<'a> Lister<'a> {
    fn description(&self, home: usize) -> &'a Value {
        self.crates.get(home).unwrap_or(&Value::Null)
    }

    fn item(&self, home: usize, id: &Value) -> &'a Value {
        get(get(self.description(home), "index"), &id.to_string())
    }

    /// Resolves a rustdoc id used in the crate `home` to its item. Returns `None` if no listed crate defines the item.
    fn resolve(&self, home: usize, id: &Value) -> Option<Key> {
        let description = self.description(home);
        if get(self.item(home, id), "crate_id").as_u64() == Some(0) {
            return Some((home, id.as_u64()?));
        }
        let kind = text(get(get(description, "paths"), &id.to_string()), "kind");
        self.defined.get(&(definition(description, id), kind)).copied()
    }

    /// Finds the public items of a module that the crate `exporter` exports as `path`.
    fn walk(
        &mut self,
        (home, module): (usize, &'a Value),
        path: &str,
        exporter: usize,
        is_promised: bool,
    ) {
        for id in array_field(enum_variant(get(module, "inner")).1, "items") {
            let item = self.item(home, id);
            let (id, path) = match enum_variant(get(item, "inner")) {
                ("use", it) if bool_field(it, "is_glob") => (get(it, "id"), path.to_owned()),
                ("use", it) => (get(it, "id"), format!("{path}::{}", text(it, "name"))),
                _ => (id, format!("{path}::{}", text(item, "name"))),
            };
            let key = self.resolve(home, id);
            let target = key.map(|(home, id)| (home, self.item(home, &id.into())));
            if let Some(module) = target.filter(|it| enum_variant(get(it.1, "inner")).0 == "module")
            {
                self.walk(module, &path, exporter, is_promised);
                continue;
            }
            match key.filter(|(home, _)| *home == exporter) {
                Some(key) => self.paths.entry(key).or_default().push(path),
                None if is_promised => {
                    let name = short_name(&definition(self.description(home), id));
                    self.lines.insert(format!("{path} use {name}"));
                }
                None => {}
            }
            self.reached.extend(key.filter(|_| is_promised));
        }
    }

    /// Adds a line to the listing, and queues the types that the line mentions to be listed too.
    fn add(&mut self, home: usize, path: &str, fact: impl FnOnce(&mut Printer<'a>) -> String) {
        let mut printer = Printer::new(self.description(home));
        self.lines.insert(format!("{path} {}", fact(&mut printer)));
        for id in printer.mentioned {
            self.reached.extend(self.resolve(home, id));
        }
    }

    fn list_item(&mut self, (home, id): Key) {
        let item = self.item(home, &id.into());
        let (kind, inner) = enum_variant(get(item, "inner"));
        // A signature can mention a type that has no public path.
        let unnamed = || vec![short_name(&definition(self.description(home), &id.into()))];
        for path in self.paths.get(&(home, id)).cloned().unwrap_or_else(unnamed) {
            self.declare(home, &path, item, None);
            match kind {
                "struct" => self.list_fields(home, &path, item),
                "enum" => self.list_variants(home, &path, item),
                "trait" => self.list_trait(home, &path, inner),
                _ => {}
            }
            for id in
                array_field(inner, "impls").iter().chain(array_field(inner, "implementations"))
            {
                let block = enum_variant(get(self.item(home, id), "inner")).1;
                let implementor = block.pointer("/for/resolved_path/id");
                // Implementations for our own types are listed under the type, if it is reachable.
                if kind != "trait" || implementor.and_then(|id| self.resolve(home, id)).is_none() {
                    self.list_impl(home, &path, block);
                }
            }
        }
    }

    /// Adds the declaration of an item. `block` is the enclosing `impl` block, if any.
    fn declare(&mut self, home: usize, path: &str, item: &'a Value, block: Option<&'a Value>) {
        let (kind, inner) = enum_variant(get(item, "inner"));
        self.add(home, path, |printer| {
            printer.own_type = block.map(|block| get(block, "for"));
            let outer = block.map(|block| printer.generics(block)).unwrap_or_default();
            let declaration = match kind {
                "function" => printer.function(inner),
                "struct_field" => format!("field: {}", printer.ty(inner)),
                _ => {
                    let generics = printer.generics(inner);
                    let bounds = printer.bounds_suffix(array_field(inner, "bounds"));
                    format!("{kind}{generics}{bounds}{}", printer.suffix(" ", get(inner, "type")))
                }
            };
            if outer.is_empty() { declaration } else { format!("{declaration}, in impl{outer}") }
        });
        if bool_field(get(inner, "header"), "is_const") {
            self.lines.insert(format!("{path} is const"));
        }
    }

    fn list_fields(&mut self, home: usize, path: &str, item: &'a Value) {
        let kind = get(enum_variant(get(item, "inner")).1, "kind");
        let (shape, content) = enum_variant(kind);
        let (ids, brackets) = match shape {
            "tuple" => (array_field(kind, shape), ["(", ")"]),
            _ if content.is_null() => (array_field(kind, shape), ["no fields", ""]),
            _ => (array_field(content, "fields"), ["{ ", " }"]),
        };
        let mut names = Vec::new();
        // In rustdoc's JSON, a private tuple field has a null id.
        for id in ids.iter().filter(|id| !id.is_null()) {
            let field = self.item(home, id);
            names.push(text(field, "name"));
            self.declare(home, &format!("{path}::{}", text(field, "name")), field, None);
        }
        if is_exhaustive(item)
            && names.len() == ids.len()
            && !bool_field(content, "has_stripped_fields")
        {
            names.sort_unstable();
            let [open, close] = brackets;
            self.lines.insert(format!("{path} has exactly {open}{}{close}", names.join(", ")));
        }
    }

    fn list_variants(&mut self, home: usize, path: &str, item: &'a Value) {
        let mut names = Vec::new();
        for id in array_field(enum_variant(get(item, "inner")).1, "variants") {
            let variant = self.item(home, id);
            let path = format!("{path}::{}", text(variant, "name"));
            let number = variant.pointer("/inner/variant/discriminant/value");
            let number = number.and_then(Value::as_str).map(|it| format!(" = {it}"));
            self.lines.insert(format!("{path} variant{}", number.unwrap_or_default()));
            self.list_fields(home, &path, variant);
            names.push(text(variant, "name"));
        }
        if is_exhaustive(item) {
            self.lines.insert(format!("{path} has exactly {}", names.join(" | ")));
        }
    }

    fn list_trait(&mut self, home: usize, path: &str, inner: &'a Value) {
        if bool_field(inner, "is_dyn_compatible") {
            self.lines.insert(format!("{path} is dyn compatible"));
        }
        for id in array_field(inner, "items") {
            let member = self.item(home, id);
            let path = format!("{path}::{}", text(member, "name"));
            self.declare(home, &path, member, None);
            let has_default = match enum_variant(get(member, "inner")) {
                ("function", it) => bool_field(it, "has_body"),
                ("assoc_const", it) => !get(it, "value").is_null(),
                (_, it) => !get(it, "type").is_null(),
            };
            if !has_default {
                self.lines.insert(format!("{path}{REQUIRED}"));
            }
        }
    }

    fn list_impl(&mut self, home: usize, path: &str, block: &'a Value) {
        let members: Vec<_> =
            array_field(block, "items").iter().map(|id| self.item(home, id)).collect();
        let implemented = get(block, "trait");
        if implemented.is_null() {
            for member in members {
                let path = format!("{path}::{}", text(member, "name"));
                self.declare(home, &path, member, Some(block));
            }
            return;
        }
        let name = short_name(&definition(self.description(home), get(implemented, "id")));
        // Skip blanket implementations, because the impls that are listed imply them.
        let is_implied = !get(block, "blanket_impl").is_null();
        if is_implied
            || bool_field(block, "is_negative")
            || UNSTABLE_TRAITS.contains(&name.as_str())
        {
            return;
        }
        self.add(home, path, |printer| {
            printer.own_type = Some(get(block, "for"));
            let (generics, name) = (printer.generics(block), printer.path(implemented));
            let mut line = format!("impl{generics} {name} for {}", printer.ty(get(block, "for")));
            for member in members {
                if let ("assoc_type", it) = enum_variant(get(member, "inner")) {
                    let ty = printer.ty(get(it, "type"));
                    line += &format!(", {} = {ty}", text(member, "name"));
                }
            }
            line
        });
    }
}
