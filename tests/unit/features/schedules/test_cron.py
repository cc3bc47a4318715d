"""When cron lines are due."""

from __future__ import annotations

import zoneinfo
from datetime import UTC, datetime

import pytest

from idunno.base.errors import InvalidArgument
from idunno.features.schedules.core.cron import next_due_ms, step_note


@pytest.mark.parametrize(
    ("cron", "zone", "times"),  # in UTC; the first is the start
    [
        ("@daily", "UTC", "01-01T00:00 01-02T00:00 01-03T00:00"),
        ("@midnight", "UTC", "01-01T00:00 01-02T00:00 01-03T00:00"),
        ("0 0 * * sat-sun,TUE", "UTC", "01-01T00:00 01-02T00:00 01-03T00:00 01-05T00:00 01-09T00:00"),
        ("0 0 * * SUN-SUN", "UTC", "01-01T00:00 01-03T00:00 01-10T00:00"),
        pytest.param("*/90 * * * *", "UTC", "01-01T00:00 01-01T01:00 01-01T02:00", id="long step"),
        ("0 2 * * MON", "Asia/Kolkata", "01-01T00:00 01-03T20:30 01-10T20:30"),
        pytest.param("30 2 * * *", "Europe/Berlin", "03-27T01:30 03-28T01:00 03-29T00:30", id="skipped"),
        pytest.param("0,30 2,3 * * *", "Europe/Berlin", "03-28T00:00 03-28T01:00 03-28T01:30", id="several skipped"),
        pytest.param("@daily", "America/Santiago", "09-04T04:00 09-05T04:00 09-06T03:00", id="midnight skipped"),
        pytest.param("30 2 * * *", "Europe/Berlin", "10-30T00:30 10-31T00:30 11-01T01:30", id="repeated"),
        pytest.param("30 2 * * *", "Europe/Berlin", "10-31T01:10 11-01T01:30", id="from the second pass"),
        pytest.param("@hourly", "Europe/Berlin", "10-30T23:00 10-31T00:00 10-31T01:00 10-31T02:00", id="rhythm"),
    ],
)
def test_due_times_follow_the_zone_and_its_daylight_saving(cron, zone, times):
    moments = [int(datetime.fromisoformat(f"2027-{time}Z").timestamp()) * 1000 for time in times.split()]
    assert [next_due_ms(cron, zone, after_ms) for after_ms in moments[:-1]] == moments[1:]


def test_zones_are_known_without_a_database_on_the_machine():
    zoneinfo.reset_tzpath([])
    try:
        assert datetime.fromtimestamp(next_due_ms("@daily", "Africa/Nairobi", 0) / 1000, UTC).hour == 21
    finally:
        zoneinfo.reset_tzpath()


@pytest.mark.parametrize(
    "cron", ["", "* * * * * *", "60 * * * *", "0 0 30 2 *", "0 0 */20 * 1#2", "@reboot", "0 2 * *\n*"]
)
def test_bad_cron_lines_are_refused(cron):
    with pytest.raises(InvalidArgument, match="cron line"):
        next_due_ms(cron, "UTC", 0)


@pytest.mark.parametrize("zone", ["", "Berlin", "Europe", "Europe/", "localtime", "../UTC", "+02:00"])
def test_bad_zones_are_refused(zone):
    with pytest.raises(InvalidArgument, match="Europe/Berlin"):
        next_due_ms("@daily", zone, 0)


def test_only_a_step_beyond_its_field_gets_a_note():
    assert all(map(step_note, ["*/90 * * * *", "0 */36 * * *", "0 0 1-31/45 * *"]))
    assert not any(map(step_note, ["*/60 * * * *", "0 */24 * * *", "@daily"]))
