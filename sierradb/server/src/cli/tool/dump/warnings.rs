//! The warnings of `dump`: about filters that are probably mistakes, and about trimmed events that it cannot show.

use crate::cli::tool::DumpFilter;

/// Returns a warning for each filter value that contains `*`, because filters have no wildcards.
pub(super) fn about_patterns(filter: &DumpFilter) -> Vec<String> {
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

/// Returns the warning for a dump that skipped trimmed events.
pub(super) fn about_trimmed(filter: &DumpFilter) -> String {
    let has_whole_streams = filter.name.is_empty()
        && filter.tag.is_empty()
        && filter.since.is_none()
        && filter.until.is_none();
    let mut text = "warning: the database has trimmed events, which a dump cannot show.".to_owned();
    if has_whole_streams && !filter.skip_damaged {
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
