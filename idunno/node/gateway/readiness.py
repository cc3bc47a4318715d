# Whether a node that has caught up should get requests (docs/integrations/load-balancer.md).
#
# Rule 1: a node cannot tell whether it is cut off or the others are down. In the second case it is
#         the only one that can answer, so the loss of the quorum alone does not make it unready.
# Rule 2: the quorum is judged by the failure detector. An election would make it flap.
from __future__ import annotations

from collections.abc import Collection

from idunno.base.ids import NodeId
from idunno.coordinator.state_machine.machine import ClusterStateMachine
from idunno.gateway.control.messages import Readiness


def readiness_of(machine: ClusterStateMachine, reachable: Collection[NodeId], *, is_quarantined: bool) -> Readiness:
    """`reachable` includes this node."""
    if is_quarantined:  # it no longer hears of new versions, or of revoked keys
        return Readiness(problem="this node is in quarantine: use another one")
    voters = [record.node for record in machine.roster.nodes() if record.voter]
    if 2 * sum(node in reachable for node in voters) > len(voters):
        return Readiness()
    holders = {
        worker.node for model in machine.registry.models() for worker in model.workers if worker.state == "ready"
    }
    if holders and holders.isdisjoint(reachable):  # and without a quorum it is given none
        return Readiness(problem="this node is cut off from all models: use another one", has_quorum=False)
    return Readiness(has_quorum=False)
