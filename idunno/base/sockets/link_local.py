"""The addresses at which clouds hand out a machine's credentials. No model may reach them."""

from __future__ import annotations

from ipaddress import IPv4Address, ip_address, ip_network
from typing import Final

CLOSED: Final = (
    ip_network("169.254.0.0/16"),
    ip_network("fe80::/10"),
    # These metadata services lie outside the link-local ranges.
    ip_network("fd00:ec2::/32"),  # AWS
    ip_network("fd20:ce::254"),  # Google
    ip_network("168.63.129.16"),  # Azure
    ip_network("100.100.100.200"),  # Alibaba
    ip_network("192.0.0.192"),  # Oracle
    ip_network("fd00:c1::a9fe:a9fe"),  # Oracle
    ip_network("fd00:a9fe:a9fe::1"),  # Akamai
    ip_network("fd00:42::42"),  # Scaleway
)
_WITH_IPV4: Final = (ip_network("::ffff:0:0/96"), ip_network("::/96"), ip_network("64:ff9b::/96"))
"""Mapped, compatible and NAT64 addresses. Their last four bytes are what is dialled."""
_NAMES: Final = (
    *("metadata.google.internal", "metadata.goog", "metadata.tencentyun.com"),
    *("instance-data", "instance-data.ec2.internal"),
)
NO_LOOK_UPS: Final = {
    "AWS_EC2_METADATA_DISABLED": "true",
    "NO_GCE_CHECK": "true",
    "METADATA_SERVER_DETECTION": "none",  # Google's libraries for Node.js
    "ALIBABA_CLOUD_ECS_METADATA_DISABLED": "true",
}
"""The variables with which the clouds' libraries do not try these addresses."""


def is_closed(host: str | bytes) -> bool:
    """`host`: an address, as text or packed. A well-known name counts too, but only advice may rely
    on that: any other name can lead there as well."""
    try:
        address = ip_address(host)
    except ValueError:
        return isinstance(host, str) and host.lower().removesuffix(".") in _NAMES
    if any(address in network for network in _WITH_IPV4):
        address = IPv4Address(address.packed[-4:])
    return any(address in network for network in CLOSED)
