//! Checks the parts of a driver against each other in simulation.

impl super::Driver {
    /// Runs between two events.
    pub(super) fn recompute(&self) {
        assert_eq!(self.handle.status(), self.status, "recomputed published status");
        self.replica.recompute(self.status.applied, self.status.planning);
        self.replica.recompute_writes(self.submitted, self.stored);
        self.reads.recompute(&self.status);
        self.check.recompute(self.status.leadership.term);
        self.deferred.recompute();
    }
}
