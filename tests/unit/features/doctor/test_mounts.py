from idunno.features.doctor.core.containers import Trial, of_containers
from idunno.features.doctor.core.mounts import of_mounts


def test_a_node_that_cannot_mount_is_at_fault_only_if_it_holds_a_volume():
    findings = list(of_mounts("a sandbox", {"n1": "", "n2": "no device", "n3": "no device", "n4": ""}, ["n1", "n2"]))
    assert [(one.level, one.node, "no device" in one.text) for one in findings] == [
        ("warning", "n2", True),
        ("ok", "", False),
        ("ok", "", True),
    ]


def test_a_node_that_cannot_mount_still_runs_containers():
    trials = {"n1": Trial(why_no_mount="no device"), "n2": Trial(why_no_mount="")}
    assert [one.level for one in of_containers(trials, {"shop": ["n1"]})] == ["ok"]
