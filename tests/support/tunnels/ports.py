"""Where to call a model of a real cluster."""

from typing import NamedTuple

from tests.cluster.harness import until


class Ports(NamedTuple):
    holder: int
    other: int


def ports_of(cluster, model):
    """The HTTP ports of the node that runs the model, and of one that does not."""
    (holder,) = next(row["workers"] for row in cluster.json("models") if row["model"] == model)
    until(lambda: all(member["http"] for member in cluster.members()), "the gateways")
    ports = {member["name"]: int(member["http"].rpartition(":")[2]) for member in cluster.members()}
    return Ports(ports.pop(holder), ports.popitem()[1])
