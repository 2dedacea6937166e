//! CLIENT: inspects, configures and closes connections.

use bytes::Bytes;
use sierradb_protocol::command::{
    ClientCommand, ClientFilter, ClientKind, ClientList, LibraryAttribute, ReplyMode as Asked,
    SkipMe, Switch,
};
use sierradb_protocol::{Refusal, Value};

use crate::base::clients::ClientSelector;
use crate::serve::handler::Caller;
use crate::serve::session::Reply;
use crate::serve::session::state::{AppendOrder, ReplyMode};

pub(crate) fn run(caller: &mut Caller<'_>, command: ClientCommand) -> Reply {
    let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
    match command {
        ClientCommand::Id => Reply::integer(caller.client.id),
        ClientCommand::GetName => {
            let name = caller.client.with_attributes(|named| named.name.clone());
            if name.is_empty() { Reply::Value(Value::Null) } else { Reply::bulk(name) }
        }
        ClientCommand::SetName(name) => {
            caller.client.with_attributes(|named| named.name = text(&name));
            Reply::OK
        }
        ClientCommand::SetInfo { attribute, value } => {
            caller.client.with_attributes(|named| match attribute {
                LibraryAttribute::Name => named.lib_name = text(&value),
                LibraryAttribute::Version => named.lib_ver = text(&value),
            });
            Reply::OK
        }
        ClientCommand::Info => Reply::bulk(caller.client.info_line(caller.now)),
        ClientCommand::List(list) => self::list(caller, list),
        ClientCommand::KillAddress(address) => kill_address(caller, &text(&address)),
        ClientCommand::Kill(filter) => kill(caller, &filter),
        ClientCommand::NoEvict(_) | ClientCommand::NoTouch(_) => Reply::OK,
        ClientCommand::Ordered(switch) => set_ordered(caller, switch),
        ClientCommand::Reply(asked) => {
            caller.state.replies = match asked {
                Asked::On => ReplyMode::On,
                Asked::Off => ReplyMode::Off,
                Asked::Skip if caller.state.replies == ReplyMode::Off => ReplyMode::Off,
                Asked::Skip => ReplyMode::SkipNext,
            };
            Reply::OK
        }
        ClientCommand::Help => Reply::Help("CLIENT"),
    }
}

fn set_ordered(caller: &mut Caller<'_>, switch: Switch) -> Reply {
    caller.state.append_order = match switch {
        Switch::On if caller.shared.database.node().is_some() => {
            return Refusal::OrderedInCluster.into();
        }
        Switch::On => AppendOrder::On,
        Switch::Off => AppendOrder::Off,
    };
    Reply::OK
}

fn list(caller: &Caller<'_>, list: ClientList) -> Reply {
    let mut filter = ClientSelector {
        ids: Some(list.ids).filter(|ids| !ids.is_empty()),
        ..ClientSelector::default()
    };
    filter_by_kind(&mut filter, list.kind);
    let clients = caller.shared.clients.matching(&filter);
    let lines: String = clients.iter().map(|client| client.info_line(caller.now)).collect();
    Reply::bulk(lines)
}

fn filter_by_kind(filter: &mut ClientSelector, kind: Option<ClientKind>) {
    match kind {
        None => {}
        Some(ClientKind::Normal) => filter.is_pubsub = Some(false),
        Some(ClientKind::PubSub) => filter.is_pubsub = Some(true),
        Some(ClientKind::Master | ClientKind::Replica) => filter.matches_none = true,
    }
}

fn kill_address(caller: &mut Caller<'_>, address: &str) -> Reply {
    let filter = ClientSelector { addr: Some(address.to_owned()), ..ClientSelector::default() };
    match kill_matching(caller, &filter) {
        0 => Refusal::NoSuchClient.into(),
        _ => Reply::OK,
    }
}

fn kill(caller: &mut Caller<'_>, asked: &ClientFilter) -> Reply {
    let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
    let mut filter = ClientSelector {
        ids: asked.id.map(|id| vec![id]),
        addr: asked.address.as_ref().map(text),
        laddr: asked.local_address.as_ref().map(text),
        user: asked.user.as_ref().map(text),
        except: (asked.skip_me != Some(SkipMe::No)).then_some(caller.client.id),
        ..ClientSelector::default()
    };
    filter_by_kind(&mut filter, asked.kind);
    Reply::integer(kill_matching(caller, &filter))
}

/// Closes the matching connections and returns their number. The caller's own connection is closed after its reply.
fn kill_matching(caller: &mut Caller<'_>, filter: &ClientSelector) -> u64 {
    let clients = caller.shared.clients.matching(filter);
    for client in &clients {
        if client.id == caller.client.id {
            caller.must_close = true;
        } else {
            client.kill.cancel();
        }
    }
    u64::try_from(clients.len()).unwrap_or(u64::MAX)
}
