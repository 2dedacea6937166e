//! Checks in simulation that the record has what is needed to recognise an older copy of a directory.

use super::{ClusterFile, Greeting, NodeId, PeerTrust};
use crate::base::limits::MAX_BOOT_IDS;

impl PeerTrust {
    /// Checks the record after `greeting` was accepted.
    pub(super) fn check_accepted_peer(&self, peer: NodeId, greeting: &Greeting) {
        let Greeting { incarnation, boot, lives, .. } = greeting;
        let known = self.record.members.get(&peer.0.to_string());
        let known = known.map(|it| (&it.incarnation, &it.boot, Some(&it.life)));
        assert_eq!(known, Some((incarnation, boot, lives.last())), "recorded startup of {peer:?}");
        let is_whole = lives.len() as u64 == (*boot).min(MAX_BOOT_IDS as u64);
        let is_random = lives.is_sorted_by(|a, b| a != b);
        assert!(is_whole && is_random, "startup history of {peer:?}: {lives:?} after {boot}");
        for node in self.peers() {
            let known = self.record.members.get(&node.0.to_string());
            assert!(known.is_some_and(|it| it.boot > 0), "trusted {node:?} unheard: {known:?}");
        }
    }

    /// Checks the record that adopts a new table.
    pub(super) fn check_adopted_table(&self, next: &ClusterFile) {
        let (own, new) = (self.table().version, next.table.as_ref().map(|it| it.version));
        assert!(new > Some(own), "adopted table {new:?} after {own}");
        for (name, is) in &next.members {
            let was = self.record.members.get(name).filter(|it| it.incarnation == is.incarnation);
            let expected = was.map_or((0, 0), |it| (it.boot, it.life));
            assert_eq!((is.boot, is.life), expected, "adopted startup of node {name}");
        }
        next.table.iter().for_each(super::NodeTable::check_placement);
    }
}
