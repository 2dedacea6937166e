//! `EERASE`, `EERASURE`, `ETRIM` and `ERETAIN`. Each runs after all earlier requests of its connection, and before all later ones.

use std::sync::Arc;

use sierradb_protocol::command::{Command, EErasure, ERetain};
use sierradb_protocol::{Refusal, Sink, Value};

use super::Caller;
use crate::base::errors;
use crate::serve::session::{Reply, Work};
use crate::services::removal::{
    RemovalService, erase, history, retention, rules, tag_search, trim,
};
use crate::services::users::User;

pub(super) fn run(caller: &Caller<'_>, command: Command) -> Work {
    let Some(user) = caller.state.user.clone() else {
        return Work::Done(Refusal::NotLoggedIn.into());
    };
    let (shared, client) = (Arc::clone(caller.shared), Arc::clone(caller.client));
    let future = async move {
        execute(&shared.removals, &user, &command).await.unwrap_or_else(|refusal| {
            shared.denials.record_request(&shared.io, &client, command.spec(), &refusal);
            refusal.into()
        })
    };
    Work::Exclusive { future: Box::pin(future) }
}

async fn execute(
    service: &RemovalService,
    user: &User,
    command: &Command,
) -> Result<Reply, Refusal> {
    match command {
        Command::EErase(command) => {
            let erased = Box::pin(erase::run(service, user, command)).await?;
            Ok(Reply::Value(Value::collect(|sink| erased.write_to(sink))))
        }
        Command::EErasure(EErasure::Help) => Ok(Reply::Help("EERASURE")),
        Command::EErasure(EErasure::Find { tag, cursor }) => {
            let page = Box::pin(tag_search::run(service, tag, *cursor)).await?;
            Ok(Reply::Value(Value::collect(|sink| page.write_to(sink))))
        }
        Command::EErasure(EErasure::List(cursor)) => {
            let page = Box::pin(history::run(service, *cursor)).await?;
            Ok(Reply::Value(Value::collect(|sink| page.write_to(sink))))
        }
        Command::ETrim(command) => {
            Ok(Reply::Position(Some(Box::pin(trim::run(service, user, command)).await?)))
        }
        Command::ERetain(command) => Box::pin(run_eretain(service, user, command)).await,
        _ => Err(errors::internal("this command removes no events")),
    }
}

async fn run_eretain(
    service: &RemovalService,
    user: &User,
    command: &ERetain,
) -> Result<Reply, Refusal> {
    match command {
        ERetain::Help => Ok(Reply::Help("ERETAIN")),
        ERetain::Set(rule) => rules::set(service, user, rule).await.map(|()| Reply::OK),
        ERetain::Delete(prefix) => rules::delete(service, user, prefix).await.map(|()| Reply::OK),
        ERetain::Undo(prefix) => rules::undo(service, user, prefix).await.map(|()| Reply::OK),
        ERetain::DryRun(rule) => {
            let estimate = retention::dry_run(service, rule).await?;
            Ok(Reply::Value(Value::collect(|sink| estimate.write_to(sink))))
        }
        ERetain::List => {
            let rules = rules::list(service, user).await?;
            Ok(Reply::Value(Value::collect(|sink| {
                sink.array(rules.len());
                rules.iter().for_each(|rule| rule.write_to(sink));
            })))
        }
    }
}
