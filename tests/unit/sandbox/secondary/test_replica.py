"""What a replica logs while a secondary is filled."""

from idunno.formats.volume_copies import DELETED_FILE
from idunno.sandbox.kept.moving import opened_path
from idunno.sandbox.secondary.locations import Locations
from idunno.sandbox.secondary.replica import Replica
from tests.unit.sandbox.secondary.ends import KEY, Holder, Secondary, tcp_pair


def test_a_deletion_is_not_appended_to_a_list_that_the_new_secondary_lacks(tmp_path):
    ours, theirs = tcp_pair()
    with Holder() as holder, Secondary(tmp_path / "secondary", theirs), opened_path(tmp_path) as files:
        replica = Replica(holder.stream, Locations(files), None)
        replica.extend_list(DELETED_FILE, ["a"])
        holder.stream.open(ours, KEY)
        replica.begin_fill()
        replica.extend_list(DELETED_FILE, ["b"])
        holder.stream.end_fill()
        holder.run_until(lambda: holder.filled or holder.broken)
        assert not holder.broken
