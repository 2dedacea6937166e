//! `EGROUP`: looks up the consumer group, checks that the user may read the streams that its filter selects, and builds
//! the replies.

use std::sync::Arc;

use sierradb_io::{Mono, mutant};
use sierradb_net::{Dialect, Encoder};
use sierradb_protocol::command::{AnyCommand, EGroup};
use sierradb_protocol::{Refusal, Sink};

use super::{Caller, Target, mistakes};
use crate::base::clients::Client;
use crate::base::errors;
use crate::base::limits::GROUP_CHANGE_ATTEMPTS;
use crate::read::meter::Meter;
use crate::read::page::encoded;
use crate::serve::handler::long::{LongRead, admit, measured};
use crate::serve::session::{Reply, Work};
use crate::serve::shared::Shared;
use crate::services::groups::{Definition, Route};
use crate::services::users::{User, rights};

pub(super) fn run(caller: &Caller<'_>, command: EGroup, target: &Target) -> Work {
    let Some(user) = caller.state.user.clone() else {
        return Work::Done(Refusal::NotLoggedIn.into());
    };
    let (shared, client) = (Arc::clone(caller.shared), Arc::clone(caller.client));
    let (dialect, received) = (caller.state.dialect, caller.now);
    let request = Request { shared, client, user, dialect, received, command };
    if matches!(target, Target::ReadAny) {
        let future = Box::pin(measured(caller.shared.output.clone(), request));
        return Work::Read { future, partition: None };
    }
    Work::Alone {
        future: Box::pin(async move { request.reply().await.unwrap_or_else(Reply::from) }),
    }
}

struct Request {
    shared: Arc<Shared>,
    client: Arc<Client>,
    user: Arc<User>,
    dialect: Dialect,
    received: Mono,
    command: EGroup,
}

impl LongRead for Request {
    async fn read(&self, meter: &mut Meter) -> Reply {
        let reply = self.reply().await;
        admit(meter, reply)
    }
}

impl Request {
    async fn reply(&self) -> Result<Reply, Refusal> {
        let (service, definitions) = (&*self.shared.groups, &self.shared.groups.definitions);
        match &self.command {
            EGroup::Help => Ok(Reply::Help("EGROUP")),
            EGroup::List => {
                Box::pin(definitions.refresh(service)).await?;
                let mut groups = definitions.all();
                groups.retain(|group| self.judge(group).is_ok());
                Ok(self.encoded(|sink| {
                    sink.array(groups.len());
                    groups.iter().for_each(|it| sink.bulk(it.create.group.as_str().as_bytes()));
                }))
            }
            EGroup::Create(create) => {
                Box::pin(service.create(create, |it| self.permit(it))).await?;
                mistakes::check_group(&create.group, &create.filter);
                Ok(Reply::OK)
            }
            EGroup::Delete(name) => {
                let existed = Box::pin(service.delete(name, |it| self.permit(it))).await?;
                Ok(self.encoded(|sink| sink.integer(existed.into())))
            }
            command => {
                let name = command.group().ok_or_else(unknown)?;
                let mut group = Box::pin(definitions.find(service, name)).await?;
                for _ in 0..GROUP_CHANGE_ATTEMPTS {
                    self.permit(&group)?;
                    match self.routed(Route { service, group: &group, dialect: self.dialect }).await
                    {
                        // `SEEK` may have replaced the group, and workers exit if they get `NOTFOUND`.
                        Err(Refusal::NoSuchGroup { .. }) => {}
                        reply => return reply,
                    }
                    group = Box::pin(definitions.successor(service, &group)).await?;
                }
                Err(Refusal::GroupsContended)
            }
        }
    }

    async fn routed(&self, route: Route<'_>) -> Result<Reply, Refusal> {
        match &self.command {
            EGroup::Read(read) => {
                Ok(match route.read(read, self.received, &self.client.closed).await? {
                    Some(batch) => Reply::Encoded(batch.into()),
                    None => self.encoded(|sink| sink.null()),
                })
            }
            EGroup::Ack { delivery, .. }
            | EGroup::Release { delivery, .. }
            | EGroup::Fail { delivery, .. }
            | EGroup::Park { delivery, .. } => {
                route.finish(delivery.partition, &self.command).await.map(|()| Reply::OK)
            }
            EGroup::Resume(_) => Box::pin(route.resume()).await.map(|()| Reply::OK),
            EGroup::Update(update) => {
                Box::pin(route.service.update(route.group, update)).await.map(|()| Reply::OK)
            }
            EGroup::Seek(seek) if seek.is_dry_run => {
                let preview = Box::pin(route.preview(seek)).await?;
                Ok(self.encoded(|sink| preview.write_to(sink)))
            }
            EGroup::Seek(seek) => {
                Box::pin(route.service.seek(route, seek)).await?;
                if let Some(filter) = &seek.filter {
                    mistakes::check_new_filter(&seek.group, &route.group.create.filter, filter);
                }
                Ok(Reply::OK)
            }
            EGroup::Retry { stream, .. } => {
                let partition = stream.as_ref().map(|it| it.partition);
                let count = Box::pin(route.count(partition, &self.command)).await?;
                Ok(self.encoded(|sink| sink.integer(count)))
            }
            EGroup::Skip { partition, .. } => {
                let count = Box::pin(route.count(Some(*partition), &self.command)).await?;
                Ok(self.encoded(|sink| sink.integer(count)))
            }
            EGroup::Wait { partition, sequence, timeout_ms, .. } => {
                let is_done = Box::pin(route.wait(*partition, *sequence, *timeout_ms)).await?;
                Ok(self.encoded(|sink| sink.integer(is_done.into())))
            }
            EGroup::Info(_) => {
                let info = Box::pin(route.info()).await?;
                Ok(self.encoded(|sink| info.write_to(sink)))
            }
            EGroup::Parked(_) => {
                let streams = Box::pin(route.parked()).await?;
                Ok(self.encoded(|sink| {
                    sink.array(streams.len());
                    streams.iter().for_each(|stream| stream.write_to(sink));
                }))
            }
            _ => Err(unknown()),
        }
    }

    fn judge(&self, group: &Definition) -> Result<(), Refusal> {
        if mutant!(self.shared.io, group_filter_unjudged) {
            return Ok(());
        }
        rights::judge_filter(&self.shared.io, &self.user, &group.create.filter)
    }

    /// Checks that the user may read the streams that the group's filter selects, and records a denial in `ACL LOG`.
    fn permit(&self, group: &Definition) -> Result<(), Refusal> {
        self.judge(group).inspect_err(|refusal| {
            let spec = AnyCommand::from(EGroup::Help).spec();
            self.shared.denials.request(&self.shared.io, &self.client, spec, refusal);
        })
    }

    fn encoded(&self, write: impl FnOnce(&mut Encoder<'_>)) -> Reply {
        Reply::Encoded(encoded(self.dialect, write))
    }
}

fn unknown() -> Refusal {
    errors::internal("this subcommand of EGROUP has no handler")
}
