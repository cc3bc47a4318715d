# The measurements of a healthy node, and the faults among findings.
from idunno.features.doctor.core.findings import Facts

WELL = Facts(
    node="n1",
    software="1.0",
    machine_version=5,
    free_bytes=50 * 10**9,
    total_bytes=100 * 10**9,
    sync_ms=1.0,
    write_mb_per_s=300.0,
    files_max=65_536,
)


def faults(findings):
    assert all(bool(one.next) == (one.level != "ok") for one in findings)
    return [one for one in findings if one.level != "ok"]
