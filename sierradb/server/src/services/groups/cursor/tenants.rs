//! The tracks of failing tenants.
//!
//! When an event of a tenant fails on the main track, the tenant gets a track of its own, which takes over the failures
//! and the wait. The main track then skips the tenant's events, so its neighbours go on. That track is stored among the
//! parked streams and is always being retried, so it ends once it has caught up with the main track.
//!
//! A parked stream follows the track that would otherwise deliver its events: that of its tenant, or the main one.

use std::ops::Bound;

use sierradb_protocol::tenant::tenant_of;

use super::{Cursor, ParkState, Position};
use crate::base::knobs::{LANE_PARKED_MAX, TENANT_PARKED_MAX};

/// The name of a tenant's track is the prefix of its streams and this character, which no stream id has.
const MARK: char = '\0';

/// Returns the prefix of a tenant's streams, if `track` is the name of its track.
pub(in crate::services::groups) fn tenant_prefix_of(track: &str) -> Option<&str> {
    track.strip_suffix(MARK)
}

fn prefix_of(stream: &str) -> Option<&str> {
    stream.get(..tenant_of(stream.as_bytes())?.len() + 2)
}

impl Cursor {
    /// Returns the track that has the events of `stream`, or `None` for the main track.
    pub(in crate::services::groups) fn track_of(&self, stream: &str) -> Option<&str> {
        let own = self.parks.get_key_value(stream).map(|(name, _)| name.as_str());
        own.or_else(|| self.parent_of(stream))
    }

    /// Returns the tenant's track that a parked stream follows, or `None` if `track` follows the main one.
    pub(super) fn parent_of(&self, track: &str) -> Option<&str> {
        let prefix = prefix_of(track).filter(|_| tenant_prefix_of(track).is_none())?;
        let mut later = self.parks.range::<str, _>((Bound::Excluded(prefix), Bound::Unbounded));
        later
            .next()
            .map(|(name, _)| name.as_str())
            .filter(|it| tenant_prefix_of(it) == Some(prefix))
    }

    /// Returns the sequence before which `track` can deliver events.
    pub(in crate::services::groups) fn end_of(&self, track: &str) -> u64 {
        let parent = self.parent_of(track).and_then(|it| self.parks.get(it));
        parent.map_or(self.position.next, |it| it.position.next)
    }

    pub(in crate::services::groups) fn parked_streams(
        &self,
    ) -> impl Iterator<Item = (&String, &ParkState)> {
        self.parks.iter().filter(|(name, _)| tenant_prefix_of(name).is_none())
    }

    pub(in crate::services::groups) fn tenant_tracks(
        &self,
    ) -> impl Iterator<Item = (&String, &ParkState)> {
        self.parks.iter().filter(|(name, _)| tenant_prefix_of(name).is_some())
    }

    /// Returns the positions of the main track and of the tenants' tracks.
    pub(in crate::services::groups) fn positions(&self) -> impl Iterator<Item = &Position> {
        [&self.position].into_iter().chain(self.tenant_tracks().map(|(_, it)| &it.position))
    }

    /// Gives the tenant of `stream`, if it has one, a track for the events that have failed on the main track. No other
    /// event of that track may precede `end`.
    pub(in crate::services::groups) fn isolate_tenant(&mut self, stream: &str, end: u64) -> bool {
        let Some(prefix) = prefix_of(stream) else { return false };
        let mut track = ParkState::new(self.position, 0, String::new());
        (track.backoff, track.is_retrying) = (std::mem::take(&mut self.backoff), true);
        self.position.advance(end);
        let name = format!("{prefix}{MARK}");
        self.changed.insert(name.clone());
        self.parks.insert(name, track);
        true
    }

    /// Whether `stream` can be parked. Streams outside tenants and each tenant have places that no others can take.
    pub(super) fn has_park_slot(&self, stream: &str) -> bool {
        let (prefix, shared) = (prefix_of(stream), LANE_PARKED_MAX.get());
        let own = || self.parked_streams().filter(|(it, _)| prefix_of(it) == prefix).count();
        self.parked_streams().count() < shared
            || own() < prefix.map_or(shared, |_| TENANT_PARKED_MAX.get())
    }
}
