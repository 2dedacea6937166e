//! The warnings of `dump`: about filters that are probably mistakes, and about what it cannot show.

use sierradb::internal::Feature;
use sierradb_net::{RespClient, RespError};
use sierradb_protocol::command::{Acl, EGroup, ERetain, ETenant};
use sierradb_protocol::{Command, ErrorCode, Refusal, Syntax, Tenant, quote_word};

use crate::base::messages::has_wildcard;
use crate::base::reply_fields::items;
use crate::cli::tool::DumpFilter;
use crate::cli::tool::server_info::ServerInfo;

pub(super) const NO_POSITION_WARNING: &str = "\
warning: this dump has no last position for --after. That needs permission for EALL.";

pub(super) const UNTIL_NOTE: &str = "\
note: this dump has no last position for --after, because --until has left out events before its last one. Their timestamps are \
out of order.";

pub(super) const HIDDEN_NOTICES_WARNING: &str = "\
warning: events of earlier dumps may have been erased since, and the filter leaves out the notices of erasures. To find such \
events in a copy, also import a dump with the same --after and only --name sierradb.erased";

/// Returns an explanation for each filter value that contains `*`, because filters have no wildcards.
pub(super) fn wildcards(filter: &DumpFilter) -> Vec<String> {
    let flags = [("prefix", &filter.prefix), ("name", &filter.name), ("tag", &filter.tag)];
    let values =
        flags.into_iter().flat_map(|(flag, values)| values.iter().map(move |it| (flag, it)));
    let mistakes = values.filter(|(flag, it)| has_wildcard(it.as_bytes(), *flag == "prefix"));
    mistakes.map(|(flag, it)| explain_wildcard(flag, it)).collect()
}

/// Explains a prefix that is a tenant's without its slash, because the dump would include other tenants.
pub(super) async fn missing_slash(
    peer: &mut RespClient,
    filter: &DumpFilter,
) -> Result<Option<String>, RespError> {
    for tenant in filter.prefix.iter().filter_map(|it| Tenant::new(it.strip_prefix('@')?).ok()) {
        if has_events(peer, &tenant).await? == Some(true) {
            return Ok(Some(format!(
                "--prefix @{tenant} also matches tenants with longer names; give --prefix @{tenant}/"
            )));
        }
    }
    Ok(None)
}

/// Explains an empty dump by a tenant that does not exist, because the real one may be erased next.
pub(super) async fn unknown_tenant(
    peer: &mut RespClient,
    filter: &DumpFilter,
) -> Result<Option<String>, RespError> {
    for tenant in filter.prefix.iter().filter_map(|it| Tenant::of(it.as_bytes())) {
        if has_events(peer, &tenant).await? == Some(false) {
            return Ok(Some(Refusal::NoSuchTenant { tenant }.to_string()));
        }
    }
    Ok(None)
}

/// Returns `None` if the user may not find out, or the server is too old.
async fn has_events(peer: &mut RespClient, tenant: &Tenant) -> Result<Option<bool>, RespError> {
    peer.queue(&ETenant::Info(tenant.clone()).into());
    match peer.next_reply().await {
        Ok(_) => Ok(Some(true)),
        Err(RespError::Refused { code, .. }) => Ok((code == ErrorCode::NotFound).then_some(false)),
        Err(error) => Err(error),
    }
}

pub(super) fn explain_wildcard(flag: &str, value: &str) -> String {
    let start = value.split('*').next().unwrap_or_default();
    let remedy = match flag {
        "stream" | "prefix" if start.is_empty() => "; leave it out for all streams".into(),
        "stream" | "prefix" => {
            format!("; did you mean --prefix {}?", quote_word(start, Syntax::Shell))
        }
        _ => String::new(),
    };
    format!(
        "--{flag} {} is literal text, in which * is no wildcard{remedy}",
        quote_word(value, Syntax::Shell)
    )
}

/// Returns a note if the database has more than events, as far as the user may find out.
pub(super) async fn left_out_note(
    peer: &mut RespClient,
    info: &ServerInfo,
) -> Result<Option<String>, RespError> {
    let has = |feature| info.has_feature(feature) == Some(true);
    // The number is the length of the list in a new database.
    let lists = [
        ("users", true, Command::Acl(Acl::Users), 1),
        ("consumer groups", has(Feature::Groups), EGroup::List.into(), 0),
        ("retention rules", has(Feature::Trim), Command::ERetain(ERetain::List), 0),
    ];
    let mut found = Vec::new();
    for (what, _, command, usual) in lists.into_iter().filter(|(_, may_exist, ..)| *may_exist) {
        peer.queue(&command);
        match peer.next_reply().await {
            Ok(list) => found.extend((items(&list).len() > usual).then_some(what)),
            Err(RespError::Refused { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    Ok((!found.is_empty()).then(|| {
        format!(
            "note: a dump has only events, and leaves out this database's {}. `sierradb backup` copies everything.",
            found.join(" and ")
        )
    }))
}

pub(super) fn trimmed_warning(filter: &DumpFilter) -> String {
    let mut text = "warning: the database has trimmed events, which a dump cannot show.".to_owned();
    if filter.after.is_some() {
        text.push_str(
            " They follow the given position, so a copy that this dump continues lacks them.",
        );
    } else if filter.has_whole_streams() && !filter.no_trims {
        text.push_str(" Add --trimmed, so that an import keeps the versions of their streams.");
    }
    let is_search = filter.stream.is_some() || filter.since.or(filter.until).is_some();
    if is_search || [&filter.prefix, &filter.name, &filter.tag].iter().any(|it| !it.is_empty()) {
        let tag = filter.tag.first().map_or("<tag>".to_owned(), |it| quote_word(it, Syntax::Redis));
        text.push_str(&format!(
            " Their content may still be on disk. For an erasure request, EERASURE FIND TAG {tag} lists them by tag, and EERASE \
             erases them by id or by stream."
        ));
    }
    text
}
