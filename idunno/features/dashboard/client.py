# Links to the dashboard.
from __future__ import annotations

from idunno.client.connection.base import Base
from idunno.features.dashboard.api import LINK, SIGN_OUT, DashboardLink
from idunno.wire.calls import Empty


class Dashboard(Base):
    async def dashboard_link(self) -> DashboardLink:
        """Make a link to the dashboard that signs a browser in as you. It holds for an hour.

        Raises NotFound if the node that answers has no address for HTTP.

        >>> (await cluster.dashboard_link()).url
        """
        return await self._ask(LINK, Empty())

    async def end_sign_ins(self) -> None:
        """End all links to the dashboard, and sign everybody out of it. For admins.

        >>> await cluster.end_sign_ins()
        """
        await self._ask(SIGN_OUT, Empty())
