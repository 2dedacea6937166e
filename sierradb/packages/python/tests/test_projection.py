"""A projection reports the events that it lacks, and those that the database has lost."""

from support import Paid, StoreTestCase, warnings_of

from sierradb import DatabaseChanged, connect
from sierradb.testing import Server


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

    def test_a_position_that_the_database_lacks_means_that_it_has_changed(self) -> None:
        self.store.append("a", Paid(1))
        lost = self.enterContext(Server(key_rule="single"))
        with connect(lost.address, events=[Paid]) as other:
            position = other.append("a", [Paid(1)] * 2).position
        mark = f"{self.store.database_id}:{position}"
        for prefix in ("a", "nothing"):
            view = self.store.projection(prefix=prefix, position=lambda: mark)
            self.assertRaises(DatabaseChanged, view.wait, "latest")
        self.assertRaises(DatabaseChanged, list, self.store.read_all(after=position))

    def test_a_filter_that_excludes_the_notices_that_it_names_warns(self) -> None:
        warnings, prefix = warnings_of(self), ["a", "sierradb.erased."]
        self.store.projection(prefix=prefix, type=[Paid, "sierradb.erased"], position=str)
        self.assertEqual(warnings, [])
        for match in ({"type": Paid}, {"tags": "a"}):
            self.connect().projection(prefix=prefix, position=str, **match)
            self.assert_one(warnings, "exclude erasure notices")
