//! Lists the mutants of one source file.
//!
//! Tests, constant expressions and the simulator's own hooks have no mutants. Neither have the arguments of macros,
//! which `syn` does not parse.

use super::mutant::{Mutant, Switch};
use proc_macro2::Span;
use std::ops::RangeInclusive;
use syn::spanned::Spanned;
use syn::visit::{self, Visit};
use syn::{Attribute, BinOp, Block, Expr, Lit, Signature, Stmt, UnOp};

/// The result of reading one file.
#[derive(Default)]
pub(super) struct Listing {
    pub(super) mutants: Vec<Mutant>,
    /// The names of the modules that the file declares only for tests.
    pub(super) test_modules: Vec<String>,
}

pub(super) fn list(path: &str, source: &str) -> syn::Result<Listing> {
    let mut finder = Finder { path, source, function: None, listing: Listing::default() };
    finder.visit_file(&syn::parse_file(source)?);
    Ok(finder.listing)
}

struct Finder<'a> {
    path: &'a str,
    source: &'a str,
    /// The lines of the function that is being visited.
    function: Option<RangeInclusive<usize>>,
    listing: Listing,
}

impl Finder<'_> {
    /// Adds a mutant of the expression `whole`, which is reported at the line of `place`.
    fn add(&mut self, whole: Span, place: Span, change: &str, switch: Switch) {
        let Some(function) = self.function.clone() else { return };
        let words: Vec<&str> = self.source[whole.byte_range()].split_whitespace().collect();
        self.listing.mutants.push(Mutant {
            path: self.path.to_owned(),
            line: place.start().line,
            function,
            change: change.to_owned(),
            original: words.join(" "),
            bytes: whole.byte_range(),
            lines: whole.start().line..=whole.end().line,
            order: self.listing.mutants.len(),
            switch,
        });
    }

    fn function(&mut self, attributes: &[Attribute], signature: &Signature, body: &Block) {
        if signature.constness.is_none() && !is_test_only(attributes) {
            let lines =
                signature.fn_token.span.start().line..=body.brace_token.span.close().end().line;
            let outer = self.function.replace(lines);
            self.visit_block(body);
            self.function = outer;
        }
    }

    fn negate(&mut self, condition: &Expr) {
        match condition {
            Expr::Binary(chain) if has_let(condition) => {
                self.negate(&chain.left);
                self.negate(&chain.right);
            }
            Expr::Let(_) => {}
            // Swapping `==` and `!=` gives the same mutant.
            Expr::Binary(it) if matches!(it.op, BinOp::Eq(_) | BinOp::Ne(_)) => {}
            _ if fixed_value(condition).is_some() => {}
            _ => self.add(condition.span(), condition.span(), "negate", wrap("$::negate(#, ", ")")),
        }
    }

    fn drop_one(&mut self, whole: Span, operand: &Expr) {
        if matches!(operand, Expr::Lit(it) if matches!(&it.lit, Lit::Int(it) if it.base10_digits() == "1"))
        {
            let operator =
                (operand.span().byte_range(), "(if $::skips(#) { 0 } else { 1 })".to_owned());
            let switch = Switch { operator: Some(operator), ..wrap("", "") };
            self.add(whole, operand.span(), "1 to 0", switch);
        }
    }
}

impl Visit<'_> for Finder<'_> {
    fn visit_item(&mut self, item: &syn::Item) {
        match item {
            syn::Item::Mod(it) if is_test_only(&it.attrs) => {
                self.listing.test_modules.push(it.ident.to_string())
            }
            syn::Item::Impl(it) if is_test_only(&it.attrs) => {}
            syn::Item::Fn(it) => self.function(&it.attrs, &it.sig, &it.block),
            syn::Item::Mod(_) | syn::Item::Impl(_) | syn::Item::Trait(_) => {
                visit::visit_item(self, item)
            }
            _ => {}
        }
    }

    fn visit_impl_item_fn(&mut self, it: &syn::ImplItemFn) {
        self.function(&it.attrs, &it.sig, &it.block);
    }

    fn visit_trait_item_fn(&mut self, it: &syn::TraitItemFn) {
        it.default.iter().for_each(|body| self.function(&it.attrs, &it.sig, body));
    }

    fn visit_type(&mut self, _: &syn::Type) {}

    fn visit_stmt(&mut self, statement: &Stmt) {
        if let Stmt::Expr(expression, Some(_)) = statement
            && is_product_call(expression)
        {
            self.add(statement.span(), statement.span(), "drop", wrap("if !$::skips(#) { ", " }"));
        }
        visit::visit_stmt(self, statement);
    }

    fn visit_arm(&mut self, arm: &syn::Arm) {
        if let syn::Pat::Guard(syn::PatGuard { guard, .. }) = &arm.pat {
            if fixed_value(guard) == Some(false) {
                return;
            }
            self.negate(guard);
        }
        visit::visit_arm(self, arm);
    }

    fn visit_expr(&mut self, expression: &Expr) {
        match expression {
            Expr::Const(_) | Expr::Repeat(_) => return,
            _ if fixed_value(expression).is_some() => return,
            Expr::If(it) => match fixed_value(&it.cond) {
                Some(true) => return self.visit_block(&it.then_branch),
                Some(false) => {
                    return it.else_branch.iter().for_each(|(_, it)| self.visit_expr(it));
                }
                None => self.negate(&it.cond),
            },
            Expr::While(it) => self.negate(&it.cond),
            _ => {}
        }
        visit::visit_expr(self, expression);
    }

    fn visit_expr_binary(&mut self, it: &syn::ExprBinary) {
        let place = it.op.span();
        let compare = |original, mutant| Switch {
            operator: Some((place.byte_range(), "), &(".to_owned())),
            ..wrap(&format!("$::compare(#, PartialOrd::{original}, PartialOrd::{mutant}, &("), "))")
        };
        // An `if` drops the temporaries of its condition, such as lock guards, as early as `&&` and `||` do.
        let logic = |is_and: bool| Switch {
            before: format!("(if $::needs_right(#, {is_and}, "),
            operator: Some((place.byte_range(), format!(") {{ $::right(#, {is_and}, "))),
            after: format!(") }} else {{ $::short_circuit(#, {is_and}) }})"),
        };
        let is_plain = |side: &Expr| !has_let(side) && fixed_value(side).is_none();
        let mutant = match it.op {
            _ if !is_plain(&it.left) || !is_plain(&it.right) => None,
            BinOp::Lt(_) => Some(("< to <=", compare("lt", "le"))),
            BinOp::Le(_) => Some(("<= to <", compare("le", "lt"))),
            BinOp::Gt(_) => Some(("> to >=", compare("gt", "ge"))),
            BinOp::Ge(_) => Some((">= to >", compare("ge", "gt"))),
            BinOp::Eq(_) => Some(("== to !=", wrap("$::negate(#, ", ")"))),
            BinOp::Ne(_) => Some(("!= to ==", wrap("$::negate(#, ", ")"))),
            BinOp::And(_) => Some(("&& to ||", logic(true))),
            BinOp::Or(_) => Some(("|| to &&", logic(false))),
            _ => None,
        };
        if let Some((change, switch)) = mutant {
            self.add(it.span(), place, change, switch);
        } else if matches!(it.op, BinOp::Add(_) | BinOp::Sub(_)) {
            self.drop_one(it.span(), &it.right);
        }
        visit::visit_expr_binary(self, it);
    }

    fn visit_expr_method_call(&mut self, it: &syn::ExprMethodCall) {
        let method = it.method.to_string();
        match (method.as_str(), it.args.first()) {
            ("min" | "max", Some(_)) => {
                let other = if method == "min" { "max" } else { "min" };
                let bytes = it.dot_token.span.byte_range().start
                    ..it.paren_token.span.open().byte_range().end;
                let before = format!("$::select(#, Ord::{method}, Ord::{other}, ");
                let switch =
                    Switch { operator: Some((bytes, ", ".to_owned())), ..wrap(&before, "") };
                self.add(it.span(), it.method.span(), &format!("{method} to {other}"), switch);
            }
            (
                "saturating_add" | "saturating_sub" | "checked_add" | "checked_sub",
                Some(operand),
            ) => {
                self.drop_one(it.span(), operand);
            }
            _ => {}
        }
        visit::visit_expr_method_call(self, it);
    }
}

fn wrap(before: &str, after: &str) -> Switch {
    Switch { before: before.to_owned(), operator: None, after: after.to_owned() }
}

fn is_test_only(attributes: &[Attribute]) -> bool {
    let lists = attributes.iter().filter_map(|it| it.meta.require_list().ok());
    lists.filter(|it| it.path.is_ident("cfg")).any(|it| {
        let condition = it.tokens.to_string();
        condition == "test" || condition.starts_with("all (test")
    })
}

fn has_let(condition: &Expr) -> bool {
    match condition {
        Expr::Binary(it) => has_let(&it.left) || has_let(&it.right),
        _ => matches!(condition, Expr::Let(_)),
    }
}

/// Returns the value of a condition that is constant as long as all deliberate bugs are off.
fn fixed_value(condition: &Expr) -> Option<bool> {
    match condition {
        Expr::Macro(it) => (it.mac.path.segments.last()?.ident == "mutant").then_some(false),
        Expr::MethodCall(it) if it.method == "is_on" && it.args.is_empty() => Some(false),
        Expr::Paren(it) => fixed_value(&it.expr),
        Expr::Unary(it) if matches!(it.op, UnOp::Not(_)) => fixed_value(&it.expr).map(|it| !it),
        Expr::Binary(it) if matches!(it.op, BinOp::And(_) | BinOp::Or(_)) => {
            let decisive = Some(matches!(it.op, BinOp::Or(_)));
            match (fixed_value(&it.left), fixed_value(&it.right)) {
                (left, right) if left == decisive || right == decisive => decisive,
                (left, right) => left.and(right),
            }
        }
        _ => None,
    }
}

/// Returns whether `expression` is a call, other than one of the simulator's hooks in `Io`.
fn is_product_call(expression: &Expr) -> bool {
    match expression {
        Expr::Await(it) => is_product_call(&it.base),
        Expr::Try(it) => is_product_call(&it.expr),
        Expr::MethodCall(it) => match it.args.first() {
            Some(Expr::Macro(first)) => !first.mac.path.is_ident("site"),
            Some(Expr::Lit(_)) => it.method != "event",
            _ => true,
        },
        _ => matches!(expression, Expr::Call(_)),
    }
}
