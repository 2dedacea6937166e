"""A projection reports the events that it lacks, and those that the database has lost."""

from support import Paid, StoreTestCase, warnings_of


class ProjectionTest(StoreTestCase):
    def test_trimmed_events_warn_once_for_each_projection_and_rebuild(self) -> None:
        warnings = warnings_of(self)
        self.store.append("a", [Paid(1)] * 2)
        self.store.call("ETRIM", "a", "BEFORE", 1)
        for marks in ([""], [""]):
            view = self.store.projection(position=lambda marks=marks: marks[-1])
            with view.start(lambda _events, _old, new, marks=marks: marks.append(new)):
                for is_rebuild in (False, True):
                    if is_rebuild:
                        marks.append("")
                    view.wait("latest")
                    view.wait(self.store.append("a", Paid(1)))
                    self.assert_one(warnings, "trimmed events.*other streams")
