"""Whether disks have room for an image of 30 GB."""

import pytest
from msgspec.structs import replace

from idunno.scheduler.api.containers import ImageSizes
from idunno.scheduler.core.placement.image_room import DiskRoom, why_no_room

GB = 10**9
IMAGE = ImageSizes({"layer": 30 * GB}, sent_bytes=30 * GB)


def disk(free_gb, **fields):
    return replace(DiskRoom(free_gb * GB, 500 * GB, floor_bytes=25 * GB, load_bytes=91 * GB), **fields)


def fits(*disks, image=IMAGE, workers=None):
    named = {f"n{number}": one for number, one in enumerate(disks, 1)}
    return not why_no_room(image, named, workers or named, copies=3)


@pytest.mark.parametrize(("nodes", "needed_gb"), [(1, 121), (3, 121), (4, 91)])
def test_a_worker_needs_room_for_the_load_and_for_a_copy_that_it_must_store(nodes, needed_gb):
    assert [fits(*[disk(free)] * nodes) for free in (needed_gb - 1, needed_gb)] == [False, True]


def test_one_worker_with_room_or_without_an_answer_is_enough():
    assert fits(disk(60), disk(200))
    assert fits(disk(60), None)
    assert not fits(disk(60), disk(200), None, workers=["n1"])


def test_space_that_is_freed_before_the_load_counts():
    assert fits(disk(100, removable_bytes=21 * GB))
    exported = replace(IMAGE, export_bytes=30 * GB, export_disk_bytes=500 * GB)
    assert [fits(disk(100, total_bytes=total * GB), image=exported) for total in (500, 400)] == [True, False]


def test_the_file_store_keeps_its_reserve():
    assert [fits(disk(200, floor_bytes=floor * GB)) for floor in (170, 171)] == [True, False]
