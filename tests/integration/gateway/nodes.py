"""Plays the nodes of two gateways, which relay their batches."""

import asyncio

from msgspec.structs import replace

from idunno.gateway.control.messages import Predict, Predicted, encode, from_gateway
from idunno.ipc.outbox import Outbox


class Nodes:
    def __init__(self, stack, here, there):
        self.to_node, self.faults = [], []
        for one, other in {here: there, there: here}.items():
            asyncio.get_running_loop().add_reader(one.node.fileno(), self._relay, one, Outbox(other.node.try_send))
            stack.callback(asyncio.get_running_loop().remove_reader, one.node.fileno())

    def _relay(self, source, outbox):
        packet = source.node.receive()
        match message := from_gateway(packet.head):
            case Predict() if self.faults:
                source.tell(replace(self.faults.pop(), id=message.id))
            case Predict():
                outbox.put(packet.head, [bytes(packet.data)])
            case Predicted():
                outbox.put(encode(replace(message, worker="n2")), [bytes(packet.data)])
            case _:
                self.to_node.append(message)
