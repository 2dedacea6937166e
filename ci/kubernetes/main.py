"""Installs the chart into a real API server, and takes real servers through a scenario.

`cargo ci kubernetes` installs the programs that this needs, and starts it.
"""

import argparse
import os
import shutil
import sys
import tempfile
import traceback
from pathlib import Path

from commands import Failure, run
from control_plane import ControlPlane
from kubelet import Kubelet
from network import Network
from scenario import STEPS, Scenario

# Runs a program in new namespaces. When it or its parent ends, the kernel removes every process,
# mount and network device in them.
ISOLATION = (
    *("setpriv", "--pdeathsig=KILL"),
    *("unshare", "--kill-child", "--pid", "--net", "--mount", "--mount-proc"),
)
IS_ISOLATED = "SIERRADB_TEST_ISOLATED"
# Where the run's folder is mounted, because the pods' user may be unable to enter the checkout.
ROOT = Path("/run/test")
PROGRAMS = (
    *("helm", "kubectl", "etcd", "kube-apiserver", "kube-controller-manager", "minio"),
    *("ip", "mount", "nsenter", "prlimit", "setpriv", "unshare", "openssl", "curl"),
)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", type=Path, required=True, help="the server to test")
    parser.add_argument("--out", type=Path, required=True, help="where to keep the logs")
    parser.add_argument("--only", action="append", choices=STEPS, help="a step to run")
    arguments = parser.parse_args()
    if os.geteuid() != 0:
        sys.exit("FAILED: the test creates network namespaces; run it as root")
    if missing := [it for it in PROGRAMS if not shutil.which(it)]:
        sys.exit(f"FAILED: programs are missing; install {', '.join(missing)}")
    if os.getpid() != 1 or IS_ISOLATED not in os.environ:
        environment = {"PATH": os.environ["PATH"], "HOME": str(ROOT), IS_ISOLATED: "1"}
        os.execvpe("setpriv", [*ISOLATION, sys.executable, "-B", *sys.argv], environment)

    arguments.out.mkdir(parents=True, exist_ok=True)
    out = Path(tempfile.mkdtemp(prefix="run-", dir=arguments.out.resolve()))
    print(f"the logs are in {out / 'logs'}", flush=True)
    steps = [it for it in STEPS if it in (arguments.only or STEPS)]
    try:
        print(f"PASSED: {play(arguments.binary, out, steps)}", flush=True)
    except Exception as error:
        if not isinstance(error, Failure):
            traceback.print_exc()
        print(f"FAILED: {error}", flush=True)
        os._exit(1)  # the threads must not start further processes
    for name in ("bin", "volumes", "s3"):
        shutil.rmtree(out / name, ignore_errors=True)  # the servers are still writing there
    os._exit(0)


def play(binary: Path, out: Path, steps: list[str]) -> str:
    """Returns a summary if every step has passed."""
    os.umask(0o022)
    out.chmod(0o755)
    for name in ("bin", "logs"):
        (out / name).mkdir()
    shutil.copyfile(binary, out / "bin" / "sierradb")
    (out / "bin" / "sierradb").chmod(0o755)
    run("mount", "--types", "tmpfs", "run", "/run")
    ROOT.mkdir()
    run("mount", "--bind", out, ROOT)
    # In memory, the writes of etcd do not delay those of the servers.
    control = Path("/run/control")
    control.mkdir()
    network = Network(control)
    api = ControlPlane(control, ROOT / "logs")
    kubelet = Kubelet(api, network, ROOT)
    scenario = Scenario(api, kubelet, ROOT)
    scenario.run("install", Scenario.install)
    for name in steps:
        scenario.run(name, STEPS[name])
    return (
        f"{', '.join(['install', *steps])}; {len(kubelet.history)} pods, "
        f"{scenario.writer.count} acknowledged events, none lost"
    )


if __name__ == "__main__":
    main()
