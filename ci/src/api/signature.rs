//! Prints the types and signatures of rustdoc's JSON in a normalized form that changes only when the API does.
//!
//! A type is printed as `crate::Name`, so that it can move to another module. Function parameters have no names, and
//! generic parameters and lifetimes are numbered, so that they can be renamed.

use serde_json::Value;

/// Formats the types and signatures for one line of the API listing.
pub(super) struct Printer<'a> {
    /// The rustdoc JSON of the crate that defines the item being printed.
    description: &'a Value,
    /// The type that `Self` stands for, inside an `impl` block.
    pub(super) own_type: Option<&'a Value>,
    /// Generic parameters and lifetimes, in the order in which they have appeared.
    parameters: Vec<&'a str>,
    /// The ids of the types and traits that were printed.
    pub(super) mentioned: Vec<&'a Value>,
}

/// Returns the field `name` of a JSON object, or null if the field is missing.
pub(super) fn get<'a>(value: &'a Value, name: &str) -> &'a Value {
    value.get(name).unwrap_or(&Value::Null)
}

pub(super) fn array_field<'a>(value: &'a Value, name: &str) -> &'a [Value] {
    get(value, name).as_array().map_or(&[], Vec::as_slice)
}

pub(super) fn text<'a>(value: &'a Value, name: &str) -> &'a str {
    get(value, name).as_str().unwrap_or_default()
}

pub(super) fn bool_field(value: &Value, name: &str) -> bool {
    get(value, name).as_bool().unwrap_or_default()
}

/// Returns the variant name and the content of a serialized enum.
pub(super) fn enum_variant(value: &Value) -> (&str, &Value) {
    let entry = value.as_object().and_then(|object| object.iter().next());
    entry.map_or((value.as_str().unwrap_or_default(), &Value::Null), |(tag, it)| (tag, it))
}

/// Returns the path at which the item `id` is defined: crate, modules and item name.
pub(super) fn definition<'a>(description: &'a Value, id: &Value) -> Vec<&'a str> {
    let summary = get(get(description, "paths"), &id.to_string());
    array_field(summary, "path").iter().filter_map(Value::as_str).collect()
}

/// Shortens an item path to `crate::Name`, or to `Name` for an item of the standard library.
pub(super) fn short_name(definition: &[&str]) -> String {
    match definition {
        ["std" | "core" | "alloc", .., name] => (*name).to_owned(),
        [home, .., name] => format!("{home}::{name}"),
        other => other.concat(),
    }
}

/// Joins `parts` with commas between `open` and `close`. Returns an empty string if there are no parts.
fn enclosed(open: &str, parts: &[String], close: &str) -> String {
    if parts.is_empty() { String::new() } else { format!("{open}{}{close}", parts.join(", ")) }
}

impl<'a> Printer<'a> {
    pub(super) fn new(description: &'a Value) -> Self {
        Self { description, own_type: None, parameters: Vec::new(), mentioned: Vec::new() }
    }

    fn parameter(&mut self, name: &'a str) -> String {
        if ["Self", "'static", "'_"].contains(&name) {
            return name.to_owned();
        }
        if !self.parameters.contains(&name) {
            self.parameters.push(name);
        }
        let number = self.parameters.iter().take_while(|it| **it != name).count();
        if name.starts_with('\'') { format!("'l{number}") } else { format!("T{number}") }
    }

    fn types(&mut self, types: impl IntoIterator<Item = &'a Value>) -> String {
        types.into_iter().map(|it| self.ty(it)).collect::<Vec<_>>().join(", ")
    }

    pub(super) fn ty(&mut self, ty: &'a Value) -> String {
        let (tag, it) = enum_variant(ty);
        let name = it.as_str().unwrap_or_default();
        let mutable = if bool_field(it, "is_mutable") { "mut " } else { "" };
        match (tag, self.own_type) {
            ("generic", Some(own)) if name == "Self" => self.ty(own),
            ("generic", _) => self.parameter(name),
            ("primitive", _) => name.to_owned(),
            ("resolved_path", _) => self.path(it),
            ("tuple", _) => format!("({})", self.types(array_field(ty, tag))),
            ("slice", _) => format!("[{}]", self.ty(it)),
            ("array", _) => format!("[{}; {}]", self.ty(get(it, "type")), text(it, "len")),
            ("impl_trait", _) => format!("impl {}", self.bounds(array_field(ty, tag))),
            ("raw_pointer", _) => format!("*{mutable}{}", self.ty(get(it, "type"))),
            ("function_pointer", _) => format!("fn{}", self.inputs_and_output(get(it, "sig"))),
            ("borrowed_ref", _) => {
                let lifetime = get(it, "lifetime").as_str().filter(|it| *it != "'_");
                let lifetime = lifetime.map(|it| self.parameter(it) + " ").unwrap_or_default();
                format!("&{lifetime}{mutable}{}", self.ty(get(it, "type")))
            }
            ("dyn_trait", _) => {
                let traits = array_field(it, "traits").iter();
                let mut parts: Vec<_> = traits.map(|it| self.path(get(it, "trait"))).collect();
                parts.extend(get(it, "lifetime").as_str().map(|it| self.parameter(it)));
                parts.sort();
                format!("dyn {}", parts.join(" + "))
            }
            ("qualified_path", _) => {
                format!("<{}>::{}", self.ty(get(it, "self_type")), text(it, "name"))
            }
            _ => ty.to_string(),
        }
    }

    /// Prints a type or trait with its generic arguments.
    pub(super) fn path(&mut self, path: &'a Value) -> String {
        let id = get(path, "id");
        self.mentioned.push(id);
        let name = short_name(&definition(self.description, id));
        let (tag, arguments) = enum_variant(get(path, "args"));
        if tag == "parenthesized" {
            let inputs = self.types(array_field(arguments, "inputs"));
            return format!("{name}({inputs}){}", self.suffix(" -> ", get(arguments, "output")));
        }
        let argument = |argument: &'a Value| match enum_variant(argument) {
            ("type", ty) => self.ty(ty),
            ("lifetime", name) => self.parameter(name.as_str().unwrap_or_default()),
            (_, constant) => text(constant, "expr").to_owned(),
        };
        let mut parts: Vec<_> = array_field(arguments, "args").iter().map(argument).collect();
        for constraint in array_field(arguments, "constraints") {
            let binding = get(constraint, "binding");
            let equal = self.suffix(" = ", get(get(binding, "equality"), "type"));
            let bounds = self.bounds_suffix(array_field(binding, "constraint"));
            parts.push(format!("{}{equal}{bounds}", text(constraint, "name")));
        }
        name + &enclosed("<", &parts, ">")
    }

    /// Prints `separator` and the type, or nothing if the type is null.
    pub(super) fn suffix(&mut self, separator: &str, ty: &'a Value) -> String {
        if ty.is_null() { String::new() } else { format!("{separator}{}", self.ty(ty)) }
    }

    fn bounds(&mut self, bounds: &'a [Value]) -> String {
        let bound = |bound: &'a Value| match enum_variant(bound) {
            ("trait_bound", it) => {
                let maybe = if text(it, "modifier") == "maybe" { "?" } else { "" };
                format!("{maybe}{}", self.path(get(it, "trait")))
            }
            ("outlives", name) => self.parameter(name.as_str().unwrap_or_default()),
            (tag, _) => {
                let captured =
                    array_field(bound, tag).iter().filter_map(|it| enum_variant(it).1.as_str());
                let captured: Vec<_> = captured.map(|name| self.parameter(name)).collect();
                format!("{tag}<{}>", captured.join(", "))
            }
        };
        let mut parts: Vec<_> = bounds.iter().map(bound).collect();
        parts.sort();
        parts.join(" + ")
    }

    /// Prints a colon and the bounds, or nothing if there are none.
    pub(super) fn bounds_suffix(&mut self, bounds: &'a [Value]) -> String {
        if bounds.is_empty() { String::new() } else { format!(": {}", self.bounds(bounds)) }
    }

    /// Prints the generic parameters of an item, followed by its `where` predicates inside the same angle brackets.
    pub(super) fn generics(&mut self, item: &'a Value) -> String {
        let (generics, mut parts) = (get(item, "generics"), Vec::new());
        for parameter in array_field(generics, "params") {
            let (_, kind) = enum_variant(get(parameter, "kind"));
            // An `impl Trait` argument is printed in the argument list instead.
            if !bool_field(kind, "is_synthetic") {
                let name = self.parameter(text(parameter, "name"));
                let bounds = self.bounds_suffix(array_field(kind, "bounds"));
                parts.push(name + &bounds + &self.suffix(" = ", get(kind, "default")));
            }
        }
        for predicate in array_field(generics, "where_predicates") {
            parts.push(match enum_variant(predicate) {
                ("bound_predicate", it) => {
                    let (ty, bounds) =
                        (self.ty(get(it, "type")), self.bounds_suffix(array_field(it, "bounds")));
                    format!("where {ty}{bounds}")
                }
                _ => predicate.to_string(),
            });
        }
        enclosed("<", &parts, ">")
    }

    fn inputs_and_output(&mut self, signature: &'a Value) -> String {
        let inputs = array_field(signature, "inputs").iter().filter_map(|input| input.get(1));
        let inputs = self.types(inputs);
        format!("({inputs}){}", self.suffix(" -> ", get(signature, "output")))
    }

    pub(super) fn function(&mut self, function: &'a Value) -> String {
        let (generics, signature) = (self.generics(function), get(function, "sig"));
        let mut line = format!("fn{generics}{}", self.inputs_and_output(signature));
        let first = signature.pointer("/inputs/0/0").and_then(Value::as_str);
        let header = get(function, "header");
        let marks = [
            (first == Some("self"), ", method"),
            (bool_field(header, "is_async"), ", async"),
            (bool_field(header, "is_unsafe"), ", unsafe"),
        ];
        line.extend(marks.into_iter().filter_map(|(applies, mark)| applies.then_some(mark)));
        line
    }
}
