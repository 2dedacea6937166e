"""Runs the test cases that the eventsourcing library ships for persistence modules.

Their modules are imported instead of their classes, so that unittest does not collect the
abstract base classes.
"""

import os
from typing import ClassVar
from unittest import mock
from uuid import uuid4

from eventsourcing.dcb import tests as dcb
from eventsourcing.tests import application, persistence
from eventsourcing.utils import Environment, get_topic
from server import ServerTestCase

from eventsourcing_sierradb import (
    SierraDBAggregateRecorder,
    SierraDBApplicationRecorder,
    SierraDBDCBRecorder,
    SierraDBFactory,
    SierraDBProcessRecorder,
    SierraDBTrackingRecorder,
)


class AggregateRecorder(ServerTestCase, persistence.AggregateRecorderTestCase):
    def create_recorder(self) -> SierraDBAggregateRecorder:
        return SierraDBAggregateRecorder(self.client, "Test")


class AggregateRecorderWithTextIdsFromVersionZero(AggregateRecorder):
    INITIAL_VERSION = 0

    def new_originator_id(self) -> str:
        return f"bøok-{uuid4()}"


class AggregateRecorderOnStrictServer(AggregateRecorder):
    settings: ClassVar = {
        "SIERRA_PARTITION__KEY_RULE": "braces",
        "SIERRA_APPEND__STRICT_VERSIONING": "true",
        "SIERRA_APPEND__REQUIRE_EVENT_ID": "true",
    }


class ApplicationRecorder(ServerTestCase, persistence.ApplicationRecorderTestCase):
    def create_recorder(self) -> SierraDBApplicationRecorder:
        return SierraDBApplicationRecorder(self.client, "Test")

    def test_insert_subscribe(self) -> None:
        self.optional_test_insert_subscribe()


class NonInterleavingIds(ServerTestCase, persistence.NonInterleavingNotificationIDsBaseCase):
    def create_recorder(self) -> SierraDBApplicationRecorder:
        return SierraDBApplicationRecorder(self.client, "Test")


class TrackingRecorder(ServerTestCase, persistence.TrackingRecorderTestCase):
    def create_recorder(self) -> SierraDBTrackingRecorder:
        return SierraDBTrackingRecorder(self.client, "Test")


class ProcessRecorder(ServerTestCase, persistence.ProcessRecorderTestCase):
    def create_recorder(self) -> SierraDBProcessRecorder:
        return SierraDBProcessRecorder(self.client, "Test")


class DCBRecorder(ServerTestCase, dcb.DCBRecorderTestCase):
    def test_append_read(self) -> None:
        self._test_append_read(SierraDBDCBRecorder(self.client, "Test"))

    def test_append_subscribe(self) -> None:
        self._test_append_subscribe(SierraDBDCBRecorder(self.client, "Test"))


class ExampleApplication(ServerTestCase, application.ExampleApplicationTestCase):
    expected_factory_topic = get_topic(SierraDBFactory)

    def setUp(self) -> None:
        super().setUp()
        self.enterContext(mock.patch.dict(os.environ, self.variables))


class CustomTrackingRecorder(SierraDBTrackingRecorder):
    pass


class Factory(ServerTestCase, persistence.InfrastructureFactoryTestCase):
    def setUp(self) -> None:
        super().setUp()
        self.env = Environment("Test", self.variables)
        persistence.InfrastructureFactoryTestCase.setUp(self)

    def expected_factory_class(self) -> type:
        return SierraDBFactory

    def expected_aggregate_recorder_class(self) -> type:
        return SierraDBAggregateRecorder

    def expected_application_recorder_class(self) -> type:
        return SierraDBApplicationRecorder

    def expected_tracking_recorder_class(self) -> type:
        return SierraDBTrackingRecorder

    def tracking_recorder_subclass(self) -> type:
        return CustomTrackingRecorder

    def expected_process_recorder_class(self) -> type:
        return SierraDBProcessRecorder
