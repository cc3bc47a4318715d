"""As `idunno status --check --wait`, but some problems may stay. Prints the keys of all open ones.

Arguments: the node's directory, the seconds to wait, and what may stay: problems' keys, `all`, or
`others` for those that do not name this node.
"""

import asyncio
import sys
import time

from idunno.base.errors import IdunnoError
from idunno.cli.common.running import connect
from idunno.coordinator.api import STATUS, Status


def obstacles(status, tolerated):
    found = status.unsettled
    if found is None:  # a node before 0.5.0
        found = [why for why in status.why.split("; ") if why and why != "there is only one voter"]
    for problem in status.attention:
        names = {"all", problem.key} | ({"others"} if problem.node != status.node else set())
        if problem.level == "now" and names.isdisjoint(tolerated):
            found.append(f"{problem.title}: {problem.why}")
    return found


async def wait(node, wait_s, *tolerated):
    deadline = time.monotonic() + float(wait_s)
    while True:
        try:
            async with await connect(node, 10) as cluster:
                # status() folds many problems of a kind into one, which would hide a new one.
                status = await cluster._call(STATUS, Status(every_problem=True))
            found = obstacles(status, tolerated)
        except IdunnoError as error:
            found = [str(error)]
        if not found:
            return [problem.key for problem in status.attention if problem.level == "now"]
        if time.monotonic() > deadline:
            sys.exit("\n".join(found))
        await asyncio.sleep(1)


sys.stdout.write("\n".join(asyncio.run(wait(*sys.argv[1:]))))
