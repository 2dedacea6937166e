"""Invalid arguments, snapshots and certificates."""

import asyncio
import subprocess
import tempfile
from pathlib import Path
from unittest import TestCase
from unittest.mock import patch

from support import Paid, StoreTestCase, account, add

import sierradb
from sierradb import Codec, Denied, Filter, Invalid, Model, NewEvent, Transaction
from sierradb.testing import Server


class BadInputTest(StoreTestCase):
    def test_require_none_refuses_a_filter_that_matches_everything(self) -> None:
        def decide(tx: Transaction) -> None:
            for filters in ([], [Filter()], [Filter(tags="a"), Filter()]):
                self.assertRaisesRegex(Invalid, "needs a filter", tx.require_none, *filters)

        self.store.transact(decide)

    def test_a_snapshot_with_an_impossible_version_is_ignored(self) -> None:
        self.store.append("a", Paid(1))
        event = next(self.store.read("a"))
        for version in (2**63 - 1, 2**63, 2**64):
            content = ("PAYLOAD", 7, "METADATA", f"{version} {event.id} v1")
            self.store.call("EAPPEND", "snapshot-a", "Snapshot", *content)
            self.assertEqual(self.store.load(Model(int, add, snapshot="v1"), "a"), (1, 0))

    def test_the_error_for_a_dict_asks_for_a_dataclass(self) -> None:
        self.assertRaisesRegex(Invalid, "use a dataclass", self.store.append, "a", {"amount": 1})

    def test_the_error_for_other_group_settings_names_update(self) -> None:
        self.store.group("g", tries=3)
        self.assertRaisesRegex(Invalid, r"group\.update", self.store.group, "g", tries=4)

    def test_the_error_of_require_none_does_not_quote_the_tag(self) -> None:
        def decide(tx: Transaction) -> None:
            tx.require_none(tags="ada@example.org")
            tx.append("a", NewEvent(Paid(1), tags="ada@example.org"))

        users = self.store.tenant("users")
        users.transact(decide)
        self.assertRaisesRegex(sierradb.Conflict, "^[^@]*already exists$", users.transact, decide)

    def test_tags_must_be_strings(self) -> None:
        self.assertRaises(Invalid, self.store.append, "a", NewEvent(Paid(1), tags=b"ab"))

    def test_a_long_id_is_refused_before_the_decision(self) -> None:
        self.assertRaises(Invalid, self.store.transact, self.fail, id="é" * 128)

    def test_a_rejection_is_reported_despite_an_invalid_stream(self) -> None:
        def decide(tx: Transaction) -> None:
            tx.append("a" * 256, Paid(1))
            raise PermissionError

        self.assertRaises(PermissionError, self.store.transact, decide, id="request")

    def test_a_load_fails_if_the_codec_does_not_know_an_appended_event(self) -> None:
        def decide(tx: Transaction) -> None:
            tx.append("a", Paid(1))
            tx.load(account, "a")

        codec = Codec([Paid])
        with patch.object(codec, "decode", return_value=None):
            store = self.connect(codec=codec)
            self.assertRaisesRegex(Invalid, "unknown type", store.transact, decide)


class CertificateTest(TestCase):
    def test_a_missing_or_refused_client_certificate_is_denied(self) -> None:
        folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        for file, name in (("ca", "test"), ("unknown", "other"), ("replaced", "test")):
            command = (
                "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc "
                f"-subj /CN={name} -keyout {file} -out {file} "
                "-addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE"
            )
            subprocess.run(command.split(), cwd=folder, check=True, capture_output=True)
        ca = folder / "ca"
        settings = dict.fromkeys(("tls.certificate_file", "tls.key_file", "tls.client_ca_file"), ca)
        address = self.enterContext(Server(settings=settings)).address
        sierradb.connect(address, ca_file=ca, certificate_file=ca).close()
        for certificate in (None, folder / "unknown", folder / "replaced"):
            options = {"ca_file": ca, "certificate_file": certificate}
            self.assertRaises(Denied, sierradb.connect, address, **options)
            self.assertRaises(Denied, asyncio.run, sierradb.asyncio.connect(address, **options))
