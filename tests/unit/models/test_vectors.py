import pytest

from idunno.client.serving.signatures import vectors_notice
from idunno.models.signature import Signature

OLD = ((0.6, 0.8), (1.0, 0.0))


def notice(old, new):
    old, new = (Signature("encoder", (), (), endpoints=("embeddings",), probes=one) for one in (old, new))
    return vectors_notice("m", 1, old, 2, new)


def test_equal_vectors_need_no_notice():
    assert notice(OLD, OLD) == ""
    assert vectors_notice("m", 1, Signature("onnx", (), ()), 2, Signature("onnx", (), ())) == ""


def test_slightly_different_vectors_get_no_warning():
    assert "0.995" in notice(OLD, ((0.6, 0.8), (0.995, 0.0999)))
    assert "warning" not in notice(OLD, ((0.6, 0.8), (0.995, 0.0999)))


@pytest.mark.parametrize(
    "new",
    [((0.6, 0.8), (0.0, 1.0)), ((0.6, 0.8, 0.0), (1.0, 0.0, 0.0)), ((6.0, 8.0), (10.0, 0.0)), ((0, 0), (0, 0)), ()],
)
def test_another_direction_size_or_length_is_a_warning(new):
    assert notice(OLD, new).startswith("warning")


def test_replacing_the_text_side_by_the_image_side_gets_a_warning():
    texts, images = (
        Signature("encoder", (), (), probes=((1.0,),)),
        Signature("onnx", (), (), task="image-feature-extraction"),
    )
    assert "`--task` is missing" in vectors_notice("m", 1, texts, 2, images)
