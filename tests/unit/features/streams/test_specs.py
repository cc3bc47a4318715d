from __future__ import annotations

import pytest

from idunno.base.errors import Conflict, Exhausted, InvalidArgument
from idunno.client.declarations import cluster_file
from idunno.features.streams.api import STREAMS_MAX
from idunno.features.streams.core.specs import check_beside, spec_of

BROKER = "redis://127.0.0.1"


def spec(name, source, target, **others):
    return spec_of(name, "model", f"{BROKER}/{source}", f"{BROKER}/{target}", **others)


@pytest.mark.parametrize(
    ("source", "target", "others", "message"),
    [
        ("a", "a", {}, "its own output"),
        ("b.dlq", "b", {}, "its own output"),
        ("a", "b", {"dead_letters": "redis://localhost:6379/0/b"}, "mix dead letters"),
        ("a", "b", {"dead_letters": "redis://:hunter2@localhost/c"}, "^dead letters: (?!.*hunter2)"),
        ("a", "b", {"group": "two words"}, "consumer group"),
        ("a", "b", {"start": "now"}, "earliest or latest"),
        ("a", "b", {"max_failures": -1}, "max_failures"),
    ],
)
def test_a_stream_that_cannot_work_is_refused(source, target, others, message):
    with pytest.raises(InvalidArgument, match=message):
        spec("s", source, target, **others)


def test_no_cycle_passes_through_targets_or_dead_letters():
    chain = [spec("one", "a", "b"), spec("two", "b", "c")]
    check_beside(spec("three", "c", "d"), chain)
    check_beside(spec("one", "c", "a"), chain)  # it replaces the link from a to b
    for source in ("c", "c.dlq"):
        with pytest.raises(Conflict, match="three > one > two > three"):
            check_beside(spec("three", source, "a"), chain)


def test_two_streams_read_one_source_only_in_different_groups():
    check_beside(spec("two", "a", "c"), [spec("one", "a", "b")])
    with pytest.raises(Conflict, match="group idunno-one"):
        check_beside(spec("two", "a", "c", group="idunno-one"), [spec("one", "a", "b")])


def test_at_the_limit_a_stream_can_still_be_updated():
    streams = [spec(f"s{number}", "a", "b") for number in range(STREAMS_MAX)]
    check_beside(spec("s0", "a", "c"), streams)
    with pytest.raises(Exhausted):
        check_beside(spec("more", "a", "b"), streams)


def test_a_cluster_file_has_only_what_differs_from_the_defaults():
    plain = spec("plain", "a", "b")
    full = spec("a.b", "a", "c", dead_letters=f"{BROKER}/bad", group="g", start="latest", max_failures=0)
    file = cluster_file.ClusterFile(streams={"plain": plain, "a.b": full})
    text = cluster_file.write(file)
    assert text.startswith(f'[streams.plain]\nmodel = "model"\nfrom = "{BROKER}/a"\nto = "{BROKER}/b"\n\n')
    assert cluster_file.read(text.encode()) == file
    with pytest.raises(InvalidArgument, match=r"streams\.plain: source: (?!.*hunter2)"):
        cluster_file.read(text.replace("//", "//:hunter2@").encode())
