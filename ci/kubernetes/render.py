"""Lints and renders the chart without a cluster. It needs `helm` on PATH."""

import json
import re
import subprocess
import tempfile
import textwrap
import tomllib
import unittest
from pathlib import Path

from commands import attempt, run
from control_plane import Object
from release import CHART

ALL_OPTIONS: Object = {
    "image": {"repository": "registry.example/sierradb", "tag": "1", "pullSecret": "login"},
    "replicas": 6,
    "founders": 5,
    "storage": {"size": "1Ti", "className": "fast"},
    "settings": {"log": "debug", "partition": {"key_rule": "braces"}},
    "existingSecret": "own",
    "zones": {"enabled": True},
    "tls": {"secret": "certificate"},
    "console": {"enabled": True, "url": "https://ops.example/sierradb/"},
    "prometheus": {"enabled": True, "labels": {"release": "monitoring"}},
    "backup": {"target": "s3://backups/second", "secret": "s3", "keep": "30d"},
    "restore": {"from": "s3://backups/first", "secret": "s3", "at": "2026-10-18T14:02:59Z"},
}

# Arguments of `--set`, each with the name that its error must have.
INVALID = {
    "replica=3": "replica",
    "replicas=three": "replicas",
    "replicas=2": "replicas",
    "founders=1": "founders",
    "founders=5": "replicas",
    "image.repository=": "image.repository",
    "storage.size=10GB": "storage.size",
    "resources.limits.memory=2GB": "resources.limits.memory",
    "zones.enabled=yes": "zones.enabled",
    "tls.secret=My Secret": "tls.secret",
    "console.enabled=true,console.url=http://ops.example/": "console.url",
    "console.url=https://ops.example/": "console.enabled",
    "backup.target=/backups,backup.secret=s3": "backup.target",
    "backup.target=s3://a/b": "backup.secret",
    "backup.keep=30 days": "backup.keep",
    "restore.from=s3://a/b": "restore.secret",
    "restore.at=2026-10-18": "restore.from",
    "restore.from=s3://a/,restore.secret=s,backup.target=s3://a,backup.secret=s": "backup.target",
    "settings.bucket.cuont=8": "settings.bucket.cuont",
    "settings.bucket.count=2000": "settings.bucket.count",
    "settings.scrub.bytes_per_second=0": "settings.scrub.bytes_per_second",
    "settings.cache.capacity_bytes=1Gi": "settings.cache.capacity_bytes",
    "settings.partition.key_rule=curly": "settings.partition.key_rule",
    "settings.log=": "settings.log",
    "settings.node.count=5": "settings.node.count",
    "settings.storage.allow_create=true": "settings.storage.allow_create",
    "settings.auth.password=secret": "settings.auth.password",
}


def template(*flags: str, release: str = "db") -> subprocess.CompletedProcess[str]:
    return attempt("helm", "template", release, CHART, *flags)


def render(values: Object, chart: Path = CHART) -> str:
    return run("helm", "template", "db", chart, "--values=-", stdin=json.dumps(values))


def kinds(text: str) -> list[str]:
    return sorted(re.findall(r"^kind: (\w+)$", text, re.MULTILINE))


class Chart(unittest.TestCase):
    def test_lint_passes(self) -> None:
        for values in ({}, ALL_OPTIONS):
            run("helm", "lint", "--strict", CHART, "--values=-", stdin=json.dumps(values))

    def test_options_add_their_objects(self) -> None:
        always = ["Job", "PodDisruptionBudget", "Service", "Service", "Service", "StatefulSet"]
        self.assertEqual(kinds(render({})), sorted([*always, "Secret"]))
        optional = ["Deployment", "Deployment", "PodMonitor", "PrometheusRule", "Service"]
        self.assertEqual(kinds(render(ALL_OPTIONS)), sorted(always + optional))

    def test_only_the_first_start_may_create_a_database(self) -> None:
        upgrade = template("--is-upgrade").stdout
        self.assertNotIn("Job", kinds(upgrade))
        self.assertRegex(upgrade, r'SIERRA_STORAGE__ALLOW_CREATE\s+value: "false"')

    def test_invalid_values_fail_with_their_name(self) -> None:
        for values, name in INVALID.items():
            with self.subTest(values):
                done = template(f"--set={values}")
                self.assertNotEqual(done.returncode, 0)
                # The schema's errors separate the parts of a name with slashes.
                self.assertRegex(
                    done.stderr.partition("Error:")[2].replace("/", "."), rf"\b{name}\b"
                )
        self.assertIn("the release name", template(release="1.db").stderr)

    def test_scaling_changes_nothing_but_the_number_of_pods(self) -> None:
        more = render(ALL_OPTIONS | {"replicas": 7})
        self.assertEqual(more.replace("  replicas: 7\n", "  replicas: 6\n"), render(ALL_OPTIONS))

    def test_settings_reach_the_server_unchanged(self) -> None:
        users = ['user a on >"$(HOME)\nx: {{ y }}', "user b off"]
        text = render({"settings": {"auth": {"users": users}, "trim": {"grace_ms": 86400000000}}})
        lines = json.dumps("\n".join(users).replace("$", "$$"))
        self.assertIn(f"value: {lines}\n", text)
        self.assertIn('value: "86400000000"\n', text)

    def test_package_has_the_alert_rules_and_the_version_of_the_server(self) -> None:
        workspace = tomllib.loads((CHART.parent.parent / "Cargo.toml").read_text())["workspace"]
        version = workspace["package"]["version"]
        with tempfile.TemporaryDirectory() as folder:
            run("helm", "package", CHART, "--destination", folder)
            values = {"prometheus": {"enabled": True}, "settings": {"log": "debug"}}
            text = render(values, Path(folder) / f"sierradb-{version}.tgz")
        rules = (CHART.parent / "package" / "alerts.yml").read_text().strip()
        self.assertIn(textwrap.indent(rules, "  ", lambda _: True), text)
        self.assertIn(f'image: "sierradb:{version}"', text)


if __name__ == "__main__":
    unittest.main()
