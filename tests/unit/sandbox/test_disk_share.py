"""What a process may write when the disk is short."""

from idunno.sandbox.host.limits import DISK_QUOTA_MIN, DISK_RESERVE, DiskShare

MB = 10**6


def test_only_growth_since_the_disk_became_short_counts():
    share = DiskShare()
    assert share.allowed_bytes(110 * MB, DISK_RESERVE + 500 * MB) >= 610 * MB
    for free in (DISK_RESERVE - 1, 900 * MB, 0):
        assert share.allowed_bytes(110 * MB, free) == 110 * MB + DISK_QUOTA_MIN


def test_small_steps_add_up():
    share = DiskShare()
    assert {share.allowed_bytes(size * MB, (900 - size) * MB) for size in range(50)} == {DISK_QUOTA_MIN}


def test_a_file_may_be_emptied_and_written_again():
    share, free_without = DiskShare(), DISK_RESERVE + 10 * MB
    for size in (110 * MB, 0, 60 * MB, 110 * MB):
        assert share.allowed_bytes(size, free_without - size) == 110 * MB + DISK_QUOTA_MIN


def test_each_shortage_has_its_own_margin():
    share = DiskShare()
    share.allowed_bytes(MB, 0)
    share.allowed_bytes(MB, 2 * DISK_RESERVE)
    assert share.allowed_bytes(500 * MB, 0) == 500 * MB + DISK_QUOTA_MIN
