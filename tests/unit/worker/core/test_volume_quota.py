from idunno.worker.core.volume_quota import DISK_MARGIN_BYTES, STRIKES_MAX, VolumeQuota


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
    quota.on_measured(1, 10**10)
    quota.is_disk_low = True
    assert not quota.on_measured(10**9, 10**10)
    assert "nearly full" in quota.on_measured(10**9 + DISK_MARGIN_BYTES + 1, 10**10)
