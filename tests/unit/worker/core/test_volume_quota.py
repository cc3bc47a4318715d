from idunno.sandbox.host.limits import DISK_QUOTA_MIN
from idunno.worker.core.volume_quota import STRIKES_MAX, VolumeQuota

MB, LIMIT, SHORT = 10**6, 10**10, 500 * 10**6


def test_an_app_above_the_limit_starts_again_and_may_delete_files():
    quota = VolumeQuota("m")
    assert not quota.on_measured(100, 100)
    assert "idunno config m --volume-size" in quota.on_measured(500, 100)
    assert not quota.obstacle(100)
    quota.on_start(is_other_version=False)
    assert not any(quota.on_measured(size, 100) for size in (500, 510, 50))
    assert quota.on_measured(101, 100)


def test_an_app_that_keeps_growing_waits_for_a_higher_limit():
    quota = VolumeQuota("m")
    for size in range(100, 100 + 50 * STRIKES_MAX, 50):
        quota.on_start(is_other_version=False)
        assert not quota.on_measured(size, 100)
        assert quota.on_measured(size + 50, 100)
    assert quota.obstacle(100)
    assert not quota.obstacle(1000)


def test_a_nearly_full_disk_ends_only_an_app_that_fills_it():
    quota = VolumeQuota("m")
    quota.on_measured(1, LIMIT)
    assert not any(quota.on_measured(size, LIMIT, SHORT) for size in (10**9, 0, 10**9))
    assert "nearly full" in quota.on_measured(10**9 + DISK_QUOTA_MIN + 1, LIMIT, SHORT)
    quota.excuse_growth()
    assert not quota.on_measured(10**9 + DISK_QUOTA_MIN + 1, LIMIT, SHORT)


def test_a_shipped_file_that_becomes_a_kept_one_is_no_growth():
    quota = VolumeQuota("m")
    assert not quota.on_measured(MB, LIMIT, SHORT, other_bytes=50 * MB)
    assert not quota.on_measured(51 * MB, LIMIT, SHORT, other_bytes=0)
    assert quota.on_measured(71 * MB, LIMIT, SHORT, other_bytes=0)


def test_a_volume_that_cannot_be_measured_is_judged_by_its_disk():
    quota = VolumeQuota("m")
    quota.on_measured(MB, LIMIT, SHORT)
    assert not quota.on_measured(None, LIMIT, SHORT - MB)
    assert quota.on_measured(None, LIMIT, SHORT - 20 * MB)
