"""What a volume's secondary saves when machines fail, and what it costs.

    python -m bench apps secondaries PART... [--quick] [--losses 50] [--rounds 2] [--seed 1]
                                     [--nodes 4] [--apps NAME ...] [--upgrade-from CHECKOUT]

losses   Four nodes have eight Flask apps: SQLite in WAL and rollback mode, with and without fsync;
         uploads with an appended and a rewritten file; and PostgreSQL and Redis in containers. Half
         of those in the sandbox declare no path. In a burst of writes, a random holder or secondary
         is killed with all its processes, and its volumes are deleted. Half of the losses are
         silent: no connection is closed. The node returns once all apps have answered, and every
         acknowledged write and each store's integrity are checked. A loss hits several volumes, so
         both counts are printed. Their apps then start at once, on the same cores.
fencing  A holder is suspended or cut off, until its successor serves or for a random time. Clients
         read and write through it and the others. No number may be given twice or be stale, and no
         process may answer a request that was sent after its successor's first answer.
rates    Against the same app with `--no-secondary`, in alternating bursts at the holder. The app
         keeps its SQLite connections, and syncs each write. pgbench runs in the container, which
         has a network, so each fsync waits for the secondary. This needs wrk.
fill     The secondary of 2 GB, and of 100,000 files, is lost under load. The holder is lost after
         the fill, and the promoted files are compared.
delays   The longest wait for a write when the secondary is suspended, killed, silent or full.
rolling  All nodes restart one by one, while clients use the others. With --upgrade-from, they first
         are upgraded that way from the source in CHECKOUT, which runs in this environment.

Each node has a network namespace. It needs root, and what `scripts/test --containers` installs.
It exits with 1 at the first lost write or failed check. IDUNNO_TEST_KEEP=1 keeps the nodes' files.
The seed fixes the faults, but not their timing. --quick has 3 losses, one round, and small volumes.
"""

from __future__ import annotations

import argparse
import compileall
import os
import signal
import subprocess
import sys
from pathlib import Path

from bench.apps.containers import own_engine
from bench.apps.secondaries import fencing, fill, losses, rates, rolling
from bench.apps.secondaries.apps import KINDS
from bench.jobs.datasets.network import Host, add_bridge, isolate
from bench.support.online_load import ROOT
from tests.containers.engine import small_databases_image

PARTS = {
    "losses": losses.run,
    "fencing": fencing.run,
    "rates": rates.run,
    "fill": fill.run,
    "delays": fill.run_delays,
    "rolling": rolling.run,
}


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("parts", nargs="+", choices=PARTS)
    parser.add_argument("--quick", action="store_true")
    parser.add_argument("--losses", type=int, help="of nodes")
    parser.add_argument("--nodes", type=int, choices=range(3, 10), default=4, help="for `losses`")
    parser.add_argument("--rounds", type=int)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--apps", nargs="+", choices=KINDS, default=list(KINDS))
    parser.add_argument("--upgrade-from", type=lambda text: Path(text).resolve(), metavar="CHECKOUT")
    options = parser.parse_args()
    if options.upgrade_from and not (options.upgrade_from / "idunno").is_dir():
        parser.error(f"{options.upgrade_from} has no folder idunno/")
    options.losses = options.losses or (3 if options.quick else 50)
    options.rounds = options.rounds or (1 if options.quick else 2)
    return options


def enter_private_machine(nodes: int) -> list[Host]:
    """From here on, this program has a network and mounts of its own."""
    os.unshare(os.CLONE_NEWNS)
    subprocess.run(["mount", "--make-rslave", "/"], check=True)
    isolate()
    add_bridge()
    for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
        del os.environ[name]
    return [Host(number) for number in range(1, nodes + 1)]


def main() -> None:
    options = parse()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    for checkout in filter(None, (ROOT, options.upgrade_from)):
        compileall.compile_dir(checkout / "idunno", quiet=1)
    os.environ["PATH"] += f":{ROOT}/.venv-containers/bin"
    small_databases_image()  # its first build needs the package mirrors
    hosts = enter_private_machine(options.nodes)
    with own_engine():
        for part in options.parts:
            PARTS[part](hosts, options)


if __name__ == "__main__":
    main()
