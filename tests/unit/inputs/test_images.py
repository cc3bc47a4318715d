# Pictures as phones, scanners and programs write them, and the rows that models get of them.
from __future__ import annotations

from contextlib import nullcontext, suppress
from typing import Any

import msgspec
import numpy as np
import pytest
from PIL import Image, ImageCms

from idunno.base.errors import InvalidArgument
from idunno.inputs.common.rows import Bad, Chunk, EncodedImage
from idunno.inputs.common.values import RowError
from idunno.inputs.images import decoding
from idunno.inputs.images.preprocessing import default_rule, preprocess, settle
from idunno.inputs.tensors.feeds import feeds
from idunno.models.signature import ImagePreprocessing, Signature, TensorSpec
from tests.support.samples.image_files import bmp_32, png_16, saved, tiff

pytestmark = pytest.mark.filterwarnings("ignore:::PIL")  # as in the child

RED, GREEN, BLUE, WHITE = (200, 0, 0), (0, 200, 0), (0, 0, 200), (255, 255, 255)
RAMP = np.array([[0, 0x1234, 0x8000, 0xFFFF]] * 2, np.uint16)
COLOURS = np.stack([RAMP, RAMP[:, ::-1], np.full_like(RAMP, 0x4000)], axis=2)


def port(*row: int | None, kind: str = "float32") -> TensorSpec:
    return TensorSpec("x", kind, (None, *row), 0)


def pixels(content: bytes) -> list[tuple[int, ...]]:
    """The first line of the picture, as a model of whole numbers gets it."""
    anything = port(None, None, 3, kind="uint8")
    rule = default_rule(anything)
    assert rule is not None
    return [tuple(pixel) for pixel in preprocess(content, anything, rule)[0].tolist()]


def corners() -> Image.Image:
    """Red and blue above green: each way to turn it looks different."""
    image = Image.new("RGB", (64, 32), RED)
    image.paste(BLUE, (32, 0, 64, 32))
    image.paste(GREEN, (0, 16, 64, 32))
    return image


@pytest.mark.parametrize("turned", range(1, 9))
@pytest.mark.parametrize(
    ("kind", "options"),
    [("JPEG", {"quality": 95}), ("PNG", {}), ("WEBP", {"lossless": True}), ("TIFF", {"compression": "tiff_lzw"})],
)
def test_an_image_stands_upright_however_the_camera_was_held(kind: str, options: dict[str, Any], turned: int) -> None:
    turn = {
        2: Image.Transpose.FLIP_LEFT_RIGHT,
        3: Image.Transpose.ROTATE_180,
        4: Image.Transpose.FLIP_TOP_BOTTOM,
        5: Image.Transpose.TRANSPOSE,
        6: Image.Transpose.ROTATE_90,
        7: Image.Transpose.TRANSVERSE,
        8: Image.Transpose.ROTATE_270,
    }.get(turned)
    exif = Image.Exif()
    exif[0x0112] = turned
    content = saved(corners() if turn is None else corners().transpose(turn), kind, exif=exif, **options)
    anything = port(None, None, 3, kind="uint8")
    made = preprocess(content, anything, ImagePreprocessing())
    assert made.shape == (32, 64, 3)
    assert np.abs(made[[4, 4, 28], [4, 60, 32]].astype(int) - [RED, BLUE, GREEN]).max() < 12


def test_broken_exif_does_not_hide_an_image() -> None:
    assert pixels(saved(Image.new("RGB", (2, 1), RED), "PNG", exif=b"Exif\0\0II*\0\xff\xff\xff\xff"))[0] == RED


GREYS = [(0,) * 3, (0x12,) * 3, (0x80,) * 3, (0xFF,) * 3]


@pytest.mark.parametrize(
    ("content", "expected"),
    [
        pytest.param(png_16(RAMP[:, :, None]), GREYS, id="grey PNG"),
        pytest.param(png_16(RAMP[:, :, None], (0x1234,)), [GREYS[0], WHITE, *GREYS[2:]], id="grey PNG, one clear"),
        pytest.param(tiff(RAMP, 1), GREYS, id="grey TIFF"),
        pytest.param(tiff(RAMP, 0), [WHITE, (237,) * 3, (127,) * 3, (0,) * 3], id="white is zero"),
        pytest.param(png_16(COLOURS), [(0, 255, 64), (18, 128, 64), (128, 18, 64), (255, 0, 64)], id="PNG"),
        pytest.param(png_16(COLOURS, (0x1234, 0x8000, 0x4000)), [(0, 255, 64), WHITE], id="PNG, one clear"),
        pytest.param(tiff(COLOURS, 2), [(0, 255, 64), (18, 128, 64), (128, 18, 64), (255, 0, 64)], id="TIFF"),
    ],
)
def test_of_16_bits_the_high_byte_counts(content: bytes, expected: list[tuple[int, ...]]) -> None:
    assert pixels(content)[: len(expected)] == expected


def see_through() -> Image.Image:
    """Clear, solid and half clear red."""
    image = Image.new("RGBA", (3, 1))
    image.putdata([(200, 0, 0, 0), (200, 0, 0, 255), (200, 0, 0, 128)])
    return image


@pytest.mark.parametrize(
    "content",
    [
        pytest.param(saved(see_through(), "PNG"), id="matplotlib, GIMP"),
        pytest.param(saved(see_through().quantize(), "PNG"), id="palette"),
        pytest.param(saved(see_through(), "WEBP", lossless=True), id="WebP"),
        pytest.param(saved(see_through(), "TIFF"), id="TIFF"),
        pytest.param(bmp_32(np.array([[[200, 0, 0, 0], [200, 0, 0, 255], [200, 0, 0, 128]]])), id="BMP"),
    ],
)
def test_what_is_transparent_lies_on_white(content: bytes) -> None:
    assert pixels(content) == [WHITE, RED, (227, 127, 127)]


def test_a_scanners_tiff_may_have_a_plane_for_each_channel() -> None:
    assert pixels(tiff((COLOURS >> 8).astype(np.uint8), 2, planar=True))[:2] == [(0, 255, 64), (18, 128, 64)]


def test_transparency_of_every_other_kind_lies_on_white_too() -> None:
    assert pixels(saved(see_through().convert("LA"), "PNG"))[:2] == [WHITE, (60,) * 3]
    assert pixels(saved(see_through(), "GIF"))[:2] == [WHITE, RED]
    assert pixels(saved(Image.new("L", (1, 1), 7), "PNG", transparency=7)) == [WHITE]
    assert pixels(saved(Image.new("1", (1, 1), 0), "PNG", transparency=0)) == [WHITE]
    assert pixels(saved(Image.new("RGB", (1, 1), RED), "PNG", transparency=RED)) == [WHITE]


def test_a_screenshot_with_an_unused_fourth_byte_is_not_all_white() -> None:
    assert pixels(bmp_32(np.array([[[200, 0, 0, 0], [0, 0, 200, 0]]]))) == [RED, BLUE]


def test_the_colours_of_printers_and_photoshop_are_seen_as_rgb() -> None:
    colour = Image.new("RGB", (2, 1), (200, 100, 50))
    profiles = ImageCms.createProfile("sRGB"), ImageCms.createProfile("LAB")
    lab = ImageCms.applyTransform(colour, ImageCms.buildTransform(*profiles, "RGB", "LAB"))
    for made in (
        saved(colour.convert("CMYK"), "JPEG", quality=100),
        saved(colour.convert("CMYK"), "TIFF"),
        saved(colour.convert("YCbCr"), "TIFF"),
        saved(lab, "TIFF"),
        saved(colour.quantize(), "GIF"),
    ):
        assert np.abs(np.subtract(pixels(made)[0], (200, 100, 50))).max() <= 4


@pytest.mark.parametrize("kind", ["GIF", "PNG", "WEBP", "TIFF", "MPO"])
def test_of_several_images_the_first_counts(kind: str) -> None:
    frames = [Image.new("RGB", (8, 8), colour) for colour in (RED, BLUE)]
    options = {"lossless": True} if kind == "WEBP" else {}
    content = saved(frames[0], kind, save_all=True, append_images=frames[1:], **options)
    assert np.abs(np.subtract(pixels(content)[0], RED)).max() <= 4


@pytest.mark.parametrize(
    ("content", "error"),
    [
        (tiff(RAMP.astype("<f4"), 1), "holds floating-point values, .* save it with 8 or 16 bits"),
        (tiff(RAMP.astype("<i4"), 1), "holds signed or 32-bit values"),
        (tiff(RAMP.astype("<i2"), 1), "holds signed or 32-bit values"),
        (tiff(COLOURS.astype("<f4"), 2), "is a kind of TIFF that cannot be read: save it as PNG"),
        (tiff(COLOURS, 2, planar=True), "has 16 bits and a plane for each channel: save it as PNG"),
        (tiff(COLOURS, 2, t254=1), "begins with a preview, as cameras' raw images do: convert it to JPEG"),
        (b"%PDF-1.7", "is a PDF: save its pages as PNG"),
        (b"\0\0\0\x18ftypisom\0\0\0\0", "is a video, not an image"),
        (b"", r"is not a readable image \(PNG, "),
        (saved(corners(), "PNG")[:-40], "cannot be decoded"),
        (saved(corners(), "JPEG")[:-200], "cannot be decoded"),
        (b"GIF89a" + b"\xff" * 40, "is"),
    ],
)
def test_what_would_be_guessed_is_refused_with_the_cause(content: bytes, error: str) -> None:
    with pytest.raises(RowError, match=error):
        pixels(content)


def test_heic_without_its_reader_is_an_error_of_its_row(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(__import__("sys").modules, "pillow_heif", None)
    with pytest.raises(RowError, match=r"idunno\[heic\]"):
        pixels(b"\0\0\0\x18ftypheic\0\0\0\0mif1heic")


def test_heic_is_an_image_where_its_reader_is() -> None:
    heif = pytest.importorskip("pillow_heif")
    heif.register_heif_opener()
    exif = Image.Exif()
    exif[0x0112] = 6
    held = corners().resize((256, 128)).transpose(Image.Transpose.ROTATE_90)
    made = preprocess(saved(held, "HEIF", exif=exif.tobytes()), port(None, None, 3, kind="uint8"), ImagePreprocessing())
    assert made.shape == (128, 256, 3)
    assert np.abs(made[[20, 20, 100], [20, 240, 128]].astype(int) - [RED, BLUE, GREEN]).max() < 12


def test_a_large_jpeg_is_decoded_at_a_reduced_size(monkeypatch: pytest.MonkeyPatch) -> None:
    photo = corners().resize((1024, 512))
    small, squares = port(3, 32, 32), ImagePreprocessing(scale=1 / 255)
    whole = preprocess(saved(photo, "JPEG"), small, squares)
    monkeypatch.setattr(decoding, "PIXELS_MAX", 100_000)
    monkeypatch.setattr(Image, "MAX_IMAGE_PIXELS", 100_000)  # Pillow refuses a photo of 200 million pixels by itself
    assert np.abs(preprocess(saved(photo, "JPEG"), small, squares) - whole).max() < 0.05
    for content in (saved(photo, "JPEG", progressive=True), saved(photo, "PNG")):
        with pytest.raises(RowError, match="more than 100000"):
            preprocess(content, small, squares)
    with pytest.raises(RowError, match="1024 x 512 pixels, more than 100000: make it smaller"):
        preprocess(saved(photo, "JPEG"), port(3, None, None), ImagePreprocessing())


@pytest.mark.parametrize("length", [None, 170], ids=["whole", "truncated header"])
def test_a_large_jpeg_leaves_the_limit_of_pillow_as_it_was(monkeypatch: pytest.MonkeyPatch, length: int | None) -> None:
    content = saved(corners().resize((1024, 512)), "JPEG")[:length]
    monkeypatch.setattr(Image, "MAX_IMAGE_PIXELS", 100_000)
    with pytest.raises(RowError, match="cannot be decoded") if length else nullcontext():
        assert decoding.decode(content, "RGB").size == (1024, 512)
    assert Image.MAX_IMAGE_PIXELS == 100_000


def change_by_reducing(content: bytes, **steps: Any) -> float:
    """The largest of any pixel."""
    rules = (ImagePreprocessing(**steps, reduce_jpeg=reduces) for reduces in (False, True))
    exact, reduced = (preprocess(content, port(None, None, None), rule) for rule in rules)
    assert exact.shape == reduced.shape
    return float(np.abs(exact - reduced).max())


def patches(width: int, height: int) -> Image.Image:
    """With gradients so steep that a shift by a tenth of a resized pixel shows."""
    return Image.fromarray(np.random.default_rng(0).integers(0, 256, (9, 11), np.uint8)).resize((width, height))


@pytest.mark.parametrize("turned", range(1, 9))
@pytest.mark.parametrize(
    "steps",
    [{"shortest_edge": 16}, {"shortest_edge": 16, "crop": (13, 13)}, {"letterbox": (30, 30)}, {"size": (9, 20)}],
)
@pytest.mark.sampled
def test_reduce_jpeg_leaves_everything_in_its_place(turned: int, steps: dict[str, Any]) -> None:
    exif = Image.Exif()
    exif[0x0112] = turned
    photo = patches(777, 385)  # an eighth is rounded up to other proportions
    assert 0 < change_by_reducing(saved(photo, "JPEG", exif=exif), **steps) <= 4


@pytest.mark.parametrize(("mode", "progressive"), [("RGB", False), ("RGB", True), ("CMYK", False)])
def test_reduce_jpeg_takes_other_kinds_of_jpeg(mode: str, progressive: bool) -> None:
    content = saved(patches(777, 385).convert(mode), "JPEG", progressive=progressive)
    assert 0 < change_by_reducing(content, size=(16, 16)) <= 4


def test_reduce_jpeg_changes_no_other_image() -> None:
    header = bytes.fromhex(f"ffd8 ffc3000b080100010001011100 ffc400140001{'00' * 16} ffda0008010100010000")
    lossless = header + bytes(256 * 256 // 8) + b"\xff\xd9"
    small = [saved(patches(*size), "JPEG") for size in ((300, 95), (1, 1))]
    for content in (lossless, saved(patches(300, 200), "PNG"), *small):
        assert change_by_reducing(content, size=(16, 16)) == 0


@pytest.mark.parametrize(
    ("row", "kind", "layout", "shape"),
    [
        ((1, 4, 6), "float32", "CHW", (1, 4, 6)),
        ((3, 4, 6), "float32", "CHW", (3, 4, 6)),
        ((4, 6, 1), "uint8", "HWC", (4, 6, 1)),
        ((4, 6, 3), "float16", "HWC", (4, 6, 3)),
        ((28, 28), "float64", "HW", (28, 28)),
        ((64,), "float32", "flat", (64,)),
        ((3, None, None), "float32", "CHW", (3, 32, 64)),
        ((None, None, None), "float32", "CHW", (3, 32, 64)),
        ((3, 48, None), "float32", "CHW", (3, 48, 96)),
    ],
)
def test_without_a_word_the_inputs_shape_decides(
    row: tuple[int | None, ...], kind: str, layout: str, shape: tuple[int, ...]
) -> None:
    wanted = port(*row, kind=kind)
    rule = default_rule(wanted)
    assert rule is not None
    assert rule.layout == layout
    made = preprocess(saved(Image.new("RGB", (64, 32), (51, 51, 51)), "PNG"), wanted, rule)
    assert (made.shape, made.dtype) == (shape, np.dtype(kind))
    assert np.allclose(made, 51 if kind == "uint8" else 0.2, atol=1e-3)


def test_one_row_may_be_the_whole_input() -> None:
    for shape in ((3, 8, 16), (1, 3, 8, 16)):
        wanted = TensorSpec("x", "float32", shape)
        assert preprocess(saved(corners(), "PNG"), wanted, ImagePreprocessing()).shape == shape


@pytest.mark.parametrize("row", [(4,), (100, 5), (10,), (2, 8, 8), (), (5, 1, 8, 8)])
def test_an_input_of_other_values_takes_no_images(row: tuple[int, ...]) -> None:
    assert default_rule(port(*row)) is None
    with pytest.raises(InvalidArgument, match="images do not fit the model's input x float32"):
        settle(ImagePreprocessing(), port(*row))


def test_text_truth_and_small_numbers_take_no_images() -> None:
    for kind in ("text", "bool", "int8"):
        assert default_rule(port(3, 8, 8, kind=kind)) is None


def test_each_step_of_a_rule_does_its_part() -> None:
    content = saved(corners(), "PNG")  # 64 x 32
    anything = port(3, None, None)
    assert preprocess(content, anything, ImagePreprocessing(shortest_edge=64)).shape == (3, 64, 128)
    assert preprocess(content, anything, ImagePreprocessing(shortest_edge=64, longest_edge=100)).shape == (3, 50, 100)
    assert preprocess(content, anything, ImagePreprocessing(longest_edge=32)).shape == (3, 16, 32)
    cut = preprocess(content, anything, ImagePreprocessing(crop=(2, 40)))
    assert cut[:, 0, [0, -1]].T.tolist() == [list(RED), list(BLUE)]
    assert (
        preprocess(content, anything, ImagePreprocessing(crop=(40, 40)))[:, 0].max() == 0
    )  # black above a smaller picture
    letter = preprocess(content, anything, ImagePreprocessing(letterbox=(64, 64)))
    assert letter[:, [0, 15, 16, 48], 0].T.tolist() == [[114] * 3, [114] * 3, list(RED), [114] * 3]
    uneven = preprocess(content, anything, ImagePreprocessing(letterbox=(65, 64)))
    assert uneven[1, [15, 16, 47, 48], 0].tolist() == [114, RED[1], GREEN[1], 114]  # the odd line lies below
    assert preprocess(content, anything, ImagePreprocessing(channels="BGR"))[:, 0, 0].tolist() == list(RED[::-1])
    shifted = ImagePreprocessing(scale=1 / 255, mean=(0.5, 0.25, 0), deviation=(0.5, 0.25, 1))
    assert np.allclose(preprocess(content, anything, shifted)[:, 0, 0], [200 / 255 * 2 - 1, -1, 0])
    signed = preprocess(content, port(3, None, None, kind="int8"), ImagePreprocessing(mean=(128,)))
    assert signed[:, 0, 0].tolist() == [72, -128, -128]


@pytest.mark.parametrize(
    ("rule", "wanted", "error"),
    [
        (ImagePreprocessing(crop=(224, 224)), port(3, 256, 256), "become 224 x 224 pixels .* the model's input is x"),
        (ImagePreprocessing(shortest_edge=256), port(3, 256, 256), "become any x any pixels"),
        (ImagePreprocessing(channels="RGB"), port(1, 28, 28), "have the channels RGB, the model's input is"),
        (ImagePreprocessing(mean=(0.1, 0.2)), port(3, 8, 8), "mean is .* per channel"),
        (ImagePreprocessing(deviation=(0.0,)), port(3, 8, 8), "no std of 0"),
        (ImagePreprocessing(scale=1 / 255), port(3, 8, 8, kind="uint8"), "scaled to what x uint8.* cannot hold"),
        (ImagePreprocessing(resample="cubic"), port(3, 8, 8), "resample is nearest, .* 'cubic'"),
        (ImagePreprocessing(shortest_edge=10**9), port(3, None, None), "1 to 16384 pixels long"),
        (ImagePreprocessing(layout="HWC"), port(3, 8, 8), "do not fit"),
        (ImagePreprocessing(size=(8, 8), shortest_edge=8), port(3, 8, 8), "resized in one way"),
    ],
)
def test_a_rule_that_cannot_fit_the_input_is_refused_at_once(
    rule: ImagePreprocessing, wanted: TensorSpec, error: str
) -> None:
    with pytest.raises(InvalidArgument, match=error):
        settle(rule, wanted)


def test_a_model_whose_configs_cannot_be_followed_says_why() -> None:
    wanted = msgspec.structs.replace(port(3, 8, 8), meaning="picture")
    refusal = "preprocessor_config.json asks for keep_aspect_ratio = True"
    signature = Signature("onnx", (wanted,), (), sources={"picture": refusal})
    _, bad = feeds(Chunk([0], [EncodedImage(b"")]), signature)
    assert bad == {0: Bad(f"is an image, and {refusal}")}


def test_an_image_that_becomes_huge_is_refused() -> None:
    with pytest.raises(RowError, match="1 x 9000 pixels and would become 16000 x 144000000"):
        preprocess(
            saved(Image.new("L", (1, 9000)), "PNG"), port(3, None, None), ImagePreprocessing(shortest_edge=16_000)
        )


def test_garbage_is_always_the_error_of_its_row() -> None:
    random = np.random.default_rng(18)
    made = [saved(corners(), kind) for kind in ("PNG", "JPEG", "GIF", "TIFF", "BMP", "WEBP")] + [tiff(COLOURS, 2)]
    for _ in range(300):
        content = bytearray(made[random.integers(len(made))])
        for at in random.integers(0, min(len(content), 400), 3):
            content[at] = random.integers(256)
        with suppress(RowError):
            assert pixels(bytes(content))
