from idunno.node.directory.config import NodeConfig
from idunno.node.directory.lost_address import lost_address, lost_address_in

ELSEWHERE = "203.0.113.7:7400"  # reserved for documentation; it is only bound, never called


def test_an_address_that_the_machine_lacks_is_named_with_the_file_to_change(tmp_path):
    assert lost_address(tmp_path, NodeConfig(name="a", listen="127.0.0.1:7400")) is None
    lost = lost_address(tmp_path, NodeConfig(name="a", listen=ELSEWHERE))
    assert "does not have 203.0.113.7" in lost.text
    assert str(tmp_path / "node.toml") in lost.next


def test_an_advertised_address_may_be_that_of_a_nat_while_others_reach_it(tmp_path):
    config = NodeConfig(name="a", listen="0.0.0.0:7400", advertise=ELSEWHERE)
    assert lost_address(tmp_path, config) is None
    assert "203.0.113.7" in lost_address(tmp_path, config, is_unreached=True).text


def test_damaged_settings_are_left_to_other_checks(tmp_path):
    (tmp_path / "node.toml").write_text("listen = ")
    assert lost_address_in(tmp_path, lambda _: False) is None
