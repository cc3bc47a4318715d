"""Client methods for notifications."""

from idunno.client.connection.base import Base
from idunno.features.notify import api
from idunno.features.notify.api import NotificationTarget
from idunno.wire.calls import Empty


class Notifications(Base):
    async def add_notification(self, url: str, *, heartbeat: bool = False) -> str:
        """Report problems to a webhook or an Apprise URL. Returns the target's name. For admins.

        A `heartbeat` URL gets a GET every minute instead. Raises InvalidArgument, Exhausted.

        >>> await cluster.add_notification("https://chat.example.com/hooks/TOKEN")
        """
        return (await self._call(api.ADD, api.NewTarget(url, heartbeat))).name

    async def notifications(self) -> list[NotificationTarget]:
        """List the targets, with their last delivery and error. For admins.

        >>> [target.name for target in await cluster.notifications()]
        """
        return (await self._call(api.LIST, Empty())).targets

    async def remove_notification(self, name: str) -> None:
        """Remove a target. For admins. Raises NotFound.

        >>> await cluster.remove_notification("example.com-3fa2c1d0")
        """
        await self._call(api.REMOVE, api.TargetName(name))

    async def test_notifications(self) -> list[NotificationTarget]:
        """Send a test message to every target, from the connected node. For admins.

        >>> [target.error for target in await cluster.test_notifications()]
        """
        return (await self._call(api.TEST, Empty())).targets
