"""Benchmarks of dataset jobs. Each checks its output, and leaves only its inputs in FOLDER.

    python -m bench jobs datasets --data FOLDER COMMAND [OPTIONS]

They run in network namespaces without a route out, and so need root. `prepare` comes first.
The peers and SeaweedFS come from the environments that `.ci/run` makes. Daft needs one of its own,
with `daft xgboost-cpu onnxruntime pillow`. The phases of a run are sampled, to 1 % or 50 ms.
"""

from __future__ import annotations

import argparse
import inspect
import logging
import sys
import tempfile
from pathlib import Path

from bench.jobs.datasets import contests, delta_lake, fairness, inputs, network, packed, scaling, small_files, workloads


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--data", type=Path, required=True, metavar="FOLDER")
    commands = parser.add_subparsers(required=True)
    for function in (
        *(inputs.prepare, scaling.scale, scaling.cold, contests.tables, contests.images, packed.packed),
        *(workloads.large, workloads.changed, fairness.fair, delta_lake.delta, delta_lake.appended),
        small_files.small,
    ):
        text = function.__doc__
        command = commands.add_parser(function.__name__, help=text.splitlines()[0], description=text)
        command.set_defaults(function=function)
        for name, parameter in inspect.signature(function).parameters.items():
            flag, default = f"--{name.replace('_', '-')}", parameter.default
            if isinstance(default, tuple):
                command.add_argument(flag, nargs="+", choices=default, default=default)
            elif default is not parameter.empty:
                command.add_argument(flag, type=type(default), default=default, help="default: %(default)r")
    options = vars(parser.parse_args())
    function, data = options.pop("function"), options.pop("data").resolve()
    data.mkdir(parents=True, exist_ok=True)
    logging.getLogger("idunno").setLevel(logging.ERROR)
    sys.stdout.reconfigure(line_buffering=True)
    if function is inputs.prepare:
        function(data)
        return
    network.isolate()
    with tempfile.TemporaryDirectory(prefix="lake-", dir=data) as lake:  # beside the inputs, for hard links
        function(data, Path(lake), **options)


if __name__ == "__main__":
    main()
