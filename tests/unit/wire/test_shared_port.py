"""One port for the node's own connections, and for those of gateways."""

import asyncio
import os
from contextlib import closing, suppress

import pytest
from msgspec.structs import replace

from idunno.gateway.channels.dial import dial_gateway
from idunno.gateway.channels.inbound import InboundPeers
from idunno.gateway.channels.links import ProcessList
from idunno.gateway.channels.outbound import OutboundPeer
from idunno.wire.calls import Empty
from idunno.wire.listening.shared_port import GATEWAY_MARK
from idunno.wire.rpc import Limits, connect_tcp
from tests.unit.wire.support import LOOPS, WHO, cluster, serving_tls, until

pytestmark = [pytest.mark.real_time, pytest.mark.parametrize("loop", LOOPS)]


def ignore(_):
    return None


async def test_a_gateway_links_beside_a_client_and_needs_the_node_no_more(loop):
    home = cluster("home")
    with closing(InboundPeers(ignore, ignore)) as gateway, closing(OutboundPeer("n1", ignore)) as peer:
        async with serving_tls(home, hand_over=lambda connection: gateway.accept(connection.dup())) as (port, _, _):
            invitation = (await gateway.invite("n2", at_node_port=True)).at(f"127.0.0.1:{port}")
            await peer.connect(invitation)
            async with await connect_tcp("127.0.0.1", port, home.client_context(home.user), timeout_s=30) as caller:
                assert (await caller.call(WHO, Empty(), timeout_s=30)).text == "ann user"
            with pytest.raises(ConnectionError):
                await dial_gateway(replace(invitation, fingerprint=bytes(32)), asyncio.Protocol())
        gateway.announce(ProcessList([("m", 1, 1, 0)]))
        await until(lambda: ("m", 1) in peer.processes)


@pytest.mark.parametrize("sent", [b"", GATEWAY_MARK, b"\x16", b"GET / HTTP/1.1\r\n\r\n"])
async def test_a_connection_that_nobody_takes_is_closed(loop, sent):
    async with serving_tls(cluster("home"), limits=Limits(first_frame_s=0.05)) as (port, _, _):
        before = len(os.listdir("/proc/self/fd"))
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        with closing(writer), suppress(ConnectionResetError):
            writer.write(sent)
            await asyncio.wait_for(reader.read(), 30)
        await until(lambda: len(os.listdir("/proc/self/fd")) <= before)
