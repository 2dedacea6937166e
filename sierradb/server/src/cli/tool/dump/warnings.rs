//! The warnings of `dump`: about filters that are probably mistakes, and about events that it cannot show.

use crate::cli::tool::DumpFilter;

pub(super) const NO_POSITION_WARNING: &str = "\
warning: this dump has no last position for --after. That needs permission for EALL, and a server of 0.7.0 or later.";

pub(super) const UNTIL_WARNING: &str = "\
warning: --until has left out events before the last position, because their timestamps are out of order. A dump that continues \
with --after does not have them either.";

pub(super) const HIDDEN_NOTICES_WARNING: &str = "\
warning: events of earlier dumps may have been erased since, and the filter leaves out the notices of erasures. To find such \
events in a copy, also import a dump with the same --after and only --prefix sierradb.erased.";

/// Returns a warning for each filter value that contains `*`, because filters have no wildcards.
pub(super) fn wildcard_warnings(filter: &DumpFilter) -> Vec<String> {
    let DumpFilter { stream, prefix, name, tag, .. } = filter;
    let flags = [("stream", stream.as_slice()), ("prefix", prefix), ("name", name), ("tag", tag)];
    let mut warnings = Vec::new();
    for (flag, values) in flags {
        for value in values {
            let Some((start, _)) = value.split_once('*') else { continue };
            let remedy = match flag {
                "stream" | "prefix" if start.is_empty() => "; leave it out for all streams".into(),
                "stream" | "prefix" => format!("; did you mean --prefix '{start}'?"),
                _ => String::new(),
            };
            warnings.push(format!(
                "warning: --{flag} '{value}' is literal text, so its * matches only an asterisk{remedy}"
            ));
        }
    }
    warnings
}

pub(super) fn trimmed_warning(filter: &DumpFilter) -> String {
    let has_whole_streams = filter.name.is_empty()
        && filter.tag.is_empty()
        && filter.since.is_none()
        && filter.until.is_none();
    let mut text = "warning: the database has trimmed events, which a dump cannot show.".to_owned();
    if filter.after.is_some() {
        text.push_str(
            " They follow the given position, so a copy that this dump continues lacks them.",
        );
    } else if has_whole_streams && !filter.skip_damaged {
        text.push_str(" Add --trimmed, so that an import keeps the versions of their streams.");
    }
    if !has_whole_streams || filter.stream.is_some() || !filter.prefix.is_empty() {
        let tag = filter.tag.first().map_or("<tag>", String::as_str);
        text.push_str(&format!(
            " Their content may still be on disk. For an erasure request, EERASURE FIND TAG {tag} lists them by tag, and EERASE \
             erases them by id or by stream."
        ));
    }
    text
}
