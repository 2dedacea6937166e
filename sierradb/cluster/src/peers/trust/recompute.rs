//! Checks in simulation that the record has what is needed to recognise an older copy of a directory.

use super::{Greeting, NodeId, Record, Trust};
use crate::base::limits::REMEMBERED_LIVES;

impl Trust {
    /// Checks the record after `greeting` was accepted.
    pub(super) fn check_heard(&self, peer: NodeId, greeting: &Greeting) {
        let Greeting { incarnation, boot, lives, .. } = greeting;
        let known = self.record.members.get(&peer.0.to_string());
        let known = known.map(|it| (&it.incarnation, &it.boot, Some(&it.life)));
        assert_eq!(known, Some((incarnation, boot, lives.last())), "recorded startup of {peer:?}");
        let is_whole = lives.len() as u64 == (*boot).min(REMEMBERED_LIVES as u64);
        let is_random = lives.is_sorted_by(|a, b| a != b);
        assert!(is_whole && is_random, "startup history of {peer:?}: {lives:?} after {boot}");
        for node in self.peers() {
            let known = self.record.members.get(&node.0.to_string());
            assert!(known.is_some_and(|it| it.boot > 0), "trusted {node:?} unheard: {known:?}");
        }
    }

    /// Checks the record that adopts a new table.
    pub(super) fn check_adopted(&self, next: &Record) {
        let (own, new) = (self.table().version, next.table.as_ref().map(|it| it.version));
        assert!(new > Some(own), "adopted table {new:?} after {own}");
        for (name, is) in &next.members {
            let was = self.record.members.get(name).filter(|it| it.incarnation == is.incarnation);
            let expected = was.map_or((0, 0), |it| (it.boot, it.life));
            assert_eq!((is.boot, is.life), expected, "adopted startup of node {name}");
        }
        next.table.iter().for_each(super::Table::check_wish);
    }
}
