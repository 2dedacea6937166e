//! `MULTI`, `EXEC`, `DISCARD`, `WATCH` and `UNWATCH`.

use crate::command::arguments::take_remaining;
use crate::command::spec::{Argument, ArgumentKind as Kind, BASE, Flag, Spec};
use crate::command::table::Command;

const COMMON: Spec = Spec { group: "transactions", since: "0.5.0", ..BASE };

pub(super) const MULTI: Spec = Spec {
    name: "MULTI",
    summary: "Starts a transaction. The following appends must share a partition key, and are queued until EXEC.",
    examples: &["MULTI"],
    parse: |_| Ok(Command::Multi),
    ..COMMON
};

pub(super) const EXEC: Spec = Spec {
    name: "EXEC",
    flags: &[],
    summary: "Atomically stores the appends queued since MULTI.",
    examples: &["EXEC"],
    parse: |_| Ok(Command::Exec),
    ..COMMON
};

pub(super) const DISCARD: Spec = Spec {
    name: "DISCARD",
    summary: "Discards the appends queued since MULTI.",
    examples: &["DISCARD"],
    parse: |_| Ok(Command::Discard),
    ..COMMON
};

pub(super) const WATCH: Spec = Spec {
    name: "WATCH",
    arity: -2,
    summary: "Not supported: use EXPECTED_VERSION in the append instead.",
    arguments: &[Argument::new("key", Kind::String).multiple()],
    parse: |args| Ok(Command::Watch(take_remaining(args))),
    ..COMMON
};

pub(super) const UNWATCH: Spec = Spec {
    name: "UNWATCH",
    flags: &[Flag::Fast, Flag::InTransaction],
    summary: "Has no effect, because WATCH is not supported.",
    parse: |_| Ok(Command::Unwatch),
    ..COMMON
};
