# Decodes an image file to upright 8-bit pixels.
#
# Rule 1: an image is decoded as viewers show it: rotated by its EXIF orientation, on white where it
#         is transparent, the first frame of an animation, the first page of a TIFF. A model
#         whose library drops transparency, and clips 16-bit grey, gets that (`like_pillow`).
# Rule 2: every file may be hostile. Its size is checked before anything is decoded.
# Rule 3: what 8 bits cannot represent (floating-point or 32-bit values) is refused, not guessed.
from __future__ import annotations

import io
import struct
import threading
from collections.abc import Callable
from typing import Final, TypeAlias

import numpy as np
from PIL import Image, JpegImagePlugin, TiffImagePlugin, UnidentifiedImageError, features

from idunno.base.installing.python import extra_command
from idunno.inputs.common.values import RowError

PIXELS_MAX: Final = 64 * 1024 * 1024
"""The limit for a decoded image: 192 MB as RGB."""
JPEG_PIXELS_MAX: Final = 8 * PIXELS_MAX
"""The limit for a JPEG that can be decoded at a reduced size. Phone photos reach 200 million."""
FORMATS: Final = ("PNG", "JPEG", "WEBP", "GIF", "BMP", "TIFF")
"""The formats that are tried. Pillow knows forty more, and each is one more decoder to attack."""
OVERSAMPLING: Final = 3
"""A reduced JPEG keeps at least this multiple of the needed edge, so no difference is visible."""
STRIP_PIXELS: Final = 4 * 1024 * 1024
"""Pixels that are converted at once where a conversion needs several copies."""

Resize: TypeAlias = Callable[[int, int], tuple[int, int]]
"""The (width, height) that an image of (width, height) gets."""
_Draft: TypeAlias = tuple[tuple[int, int], tuple[float, float, float, float]]
"""The size that a reduced JPEG must get, and the box that the original fills in it."""

_PILLOW_LIMIT_LOCK: Final = threading.Lock()
_ORIENTATION: Final = 0x0112  # EXIF's tags
_SUBFILE: Final = 0x00FE
_PHOTOMETRIC: Final = 0x0106
_BITS: Final = 0x0102
_PLANES: Final = 0x011C
_TRANSPOSES: Final = {
    2: Image.Transpose.FLIP_LEFT_RIGHT,
    3: Image.Transpose.ROTATE_180,
    4: Image.Transpose.FLIP_TOP_BOTTOM,
    5: Image.Transpose.TRANSPOSE,
    6: Image.Transpose.ROTATE_270,
    7: Image.Transpose.TRANSVERSE,
    8: Image.Transpose.ROTATE_90,
}
"""EXIF's orientations, and what turns each of them upright."""
_SIDEWAYS: Final = tuple(_TRANSPOSES[n] for n in (5, 6, 7, 8))
_DECODE_ERRORS: Final = (
    OSError,
    ValueError,
    SyntaxError,
    EOFError,
    IndexError,
    KeyError,
    TypeError,
    OverflowError,
    RuntimeError,
    struct.error,
)
"""What Pillow's decoders raise for files that are truncated or forged."""
_NON_IMAGES: Final = (
    (b"%PDF", "is a PDF: save its pages as PNG"),
    (b"8BPS", "is a Photoshop document: save it as PNG"),
    (b"gimp xcf", "is a GIMP document: export it as PNG"),
    (b"\0\0\0\x0cjP  ", "is JPEG 2000: convert it to JPEG"),
    (b"\0\0\1\0", "is an icon file: save it as PNG"),
    (b"II*\0", "is a kind of TIFF that cannot be read: save it as PNG, with 8 or 16 bits"),
    (b"II+\0", "is a kind of TIFF that cannot be read: save it as PNG, with 8 or 16 bits"),
    (b"MM\0*", "is a kind of TIFF that cannot be read: save it as PNG, with 8 or 16 bits"),
    (b"PK\3\4", "is an archive or a document, not an image"),
    (b"<svg", "is SVG, a drawing without pixels: save it as PNG"),
    (b"<?xml", "is XML, perhaps SVG, a drawing without pixels: save it as PNG"),
)
"""The magic bytes of files that users mistake for images, and a workaround for each."""


def decode(
    content: bytes,
    mode: str,
    resize: Resize | None = None,
    resample: int = 0,
    *,
    reduce: bool = False,
    like_pillow: bool = False,
) -> Image.Image:
    """The image in `mode`, which is L (grey) or RGB, resized with Pillow's filter `resample`.

    With `reduce`, or above PIXELS_MAX pixels, a JPEG is decoded at a reduced size if `resize` makes
    it much smaller anyway. Raises RowError.
    """
    try:
        opened = _open(content)
        draft = _reduce(opened, content, resize) if reduce or opened.width * opened.height > PIXELS_MAX else None
        opened.load()
        turn, image = _find_transpose(opened), _eight_bits(opened, mode, like_pillow=like_pillow)
        if reduce and draft is not None:  # the reduced size is rounded up, which must not move a crop or a letterbox
            size, box = draft
            image, resize = image.resize(size, resample, box), None
        image = image if turn is None else image.transpose(turn)
    except UnidentifiedImageError:
        raise RowError(_why_unreadable(content)) from None
    except Image.DecompressionBombError:
        raise RowError(f"has more than {PIXELS_MAX} pixels: make it smaller") from None
    except _DECODE_ERRORS as error:
        raise RowError(f"is an image that cannot be decoded: {error}") from None
    size = image.size if resize is None else resize(*image.size)
    if size[0] * size[1] > PIXELS_MAX:
        raise RowError(f"has {image.width} x {image.height} pixels and would become {size[0]} x {size[1]}: crop it")
    return image if image.size == size else image.resize(size, resample)


def _open(content: bytes) -> Image.Image:
    if content[4:8] == b"ftyp":  # the container of HEIC and AVIF, and of videos
        return _open_boxes(content)
    try:
        return Image.open(io.BytesIO(content), formats=FORMATS)
    except Image.DecompressionBombError:
        if content.startswith(b"\xff\xd8"):  # may be decoded at a reduced size
            return _open_large_jpeg(content)
        raise


def _open_large_jpeg(content: bytes) -> Image.Image:
    """Pillow has one limit for the whole process, which also protects other formats and the model's
    own code. So it is raised only while the header is read, and no further than needed."""
    with _PILLOW_LIMIT_LOCK:
        usual, Image.MAX_IMAGE_PIXELS = Image.MAX_IMAGE_PIXELS, JPEG_PIXELS_MAX // 2  # it refuses above twice this
        try:
            return JpegImagePlugin.JpegImageFile(io.BytesIO(content))
        finally:
            Image.MAX_IMAGE_PIXELS = usual


def _open_boxes(content: bytes) -> Image.Image:
    brands = content[8 : min(64, int.from_bytes(content[:4], "big"))]
    if b"avif" in brands or b"avis" in brands:
        if not features.check("avif"):
            raise RowError("is AVIF: convert it to JPEG, or install a newer Pillow on the workers")
        return Image.open(io.BytesIO(content), formats=("AVIF",))
    if not any(brand in brands for brand in (b"hei", b"hev", b"mif1", b"msf1")):
        raise RowError("is a video, not an image")
    try:
        import pillow_heif
    except ImportError:
        raise RowError(f"is HEIC: convert it to JPEG, or run `{extra_command('heic')}` on the workers") from None
    pillow_heif.register_heif_opener()
    return Image.open(io.BytesIO(content), formats=("HEIF",))


def _reduce(image: Image.Image, content: bytes, resize: Resize | None) -> _Draft | None:
    """Have a large JPEG decoded at a half, a quarter or an eighth of its size. Raises RowError if
    it would still be too large, or not look the same."""
    (width, height), draft = image.size, None
    if (
        isinstance(image, JpegImagePlugin.JpegImageFile)
        and resize is not None
        and width * height <= JPEG_PIXELS_MAX
        and _is_reducible(image, content)
    ):
        needed = resize(height, width)[::-1] if _find_transpose(image) in _SIDEWAYS else resize(width, height)
        draft = image.draft(None, (needed[0] * OVERSAMPLING, needed[1] * OVERSAMPLING))
    if image.width * image.height > PIXELS_MAX:
        raise RowError(f"has {width} x {height} pixels, more than {PIXELS_MAX}: make it smaller")
    return (needed, draft[1]) if draft and image.width < width else None


def _is_reducible(image: JpegImagePlugin.JpegImageFile, content: bytes) -> bool:
    """Whether a JPEG can be decoded at a reduced size, which a lossless one cannot. Above
    PIXELS_MAX it must have one scan: in others (progressive ones, or with a scan for each colour)
    the decoder holds 6 bytes for each pixel, however small the result is."""
    assert image.fp is not None
    end = image.fp.tell()  # of the first scan's header, which begins with its number of colours
    has_one_scan = content[end - 4 - 2 * image.layers] == image.layers and not image.info.get("progressive")
    is_lossless = content[end - 3] != 0  # its predictor, in place of the first coefficient's number
    return not is_lossless and (has_one_scan or image.width * image.height <= PIXELS_MAX)


def _find_transpose(image: Image.Image) -> Image.Transpose | None:
    """The transposition that makes the image upright."""
    try:
        return _TRANSPOSES.get(image.getexif().get(_ORIENTATION, 1))
    except _DECODE_ERRORS:  # as in viewers, broken EXIF is ignored
        return None


def _eight_bits(image: Image.Image, mode: str, *, like_pillow: bool) -> Image.Image:
    if isinstance(image, TiffImagePlugin.TiffImageFile):
        _check_tiff(image.tag_v2)
    if image.mode == "F" or (image.mode == "I" and image.format != "PNG"):
        kind = "floating-point" if image.mode == "F" else "signed or 32-bit"
        raise RowError(f"holds {kind} values, whose black and white are unknown: save it with 8 or 16 bits")
    if like_pillow:
        image.info.pop("transparency", None)  # it would only cause a warning
        return image if image.mode == mode else image.convert(mode)
    if image.mode.startswith("I"):
        return _by_strips(image, _high_byte(image)).convert(mode)
    clear = image.info.get("transparency")
    if isinstance(clear, tuple) and max(clear) > 255:  # of a PNG with 16 bits, whose pixels have 8 by now
        image.info["transparency"] = tuple(value >> 8 for value in clear)
    if image.has_transparency_data:
        if image.format == "BMP" and image.getextrema()[-1] == (0, 0):
            return image.convert("RGB").convert(mode)  # screenshots: the fourth byte is unused
        return _by_strips(image, _on_white).convert(mode)
    if image.mode == "LAB":  # converts only to RGB
        image = image.convert("RGB")
    return image if image.mode == mode else image.convert(mode)  # convert would copy it even then


def _check_tiff(tags: TiffImagePlugin.ImageFileDirectory_v2) -> None:
    """Raises RowError for a kind of TIFF that Pillow reads as something else."""
    if tags.get(_SUBFILE, 0) & 1:
        raise RowError("begins with a preview, as cameras' raw images do: convert it to JPEG")
    if tags.get(_PLANES) == 2 and max(tags.get(_BITS, (8,))) > 8 and len(tags.get(_BITS, ())) > 1:
        raise RowError("has 16 bits and a plane for each channel: save it as PNG")


def _by_strips(image: Image.Image, convert: Callable[[Image.Image], Image.Image]) -> Image.Image:
    """`convert` in parts, so that its copies take little memory."""
    high = max(1, STRIP_PIXELS // image.width)
    made: Image.Image | None = None
    for top in range(0, image.height, high):
        part = convert(image.crop((0, top, image.width, min(top + high, image.height))))
        made = made or Image.new(part.mode, image.size)
        made.paste(part, (0, top))
    assert made is not None, "an image has at least one line"
    return made


def _high_byte(image: Image.Image) -> Callable[[Image.Image], Image.Image]:
    """For grey in 16 bits (a TIFF may use 12 of them)."""
    tags = image.tag_v2 if isinstance(image, TiffImagePlugin.TiffImageFile) else {}
    shift = 4 if tags.get(_BITS) == (12,) else 8
    white_is_zero = tags.get(_PHOTOMETRIC) == 0
    clear = image.info.get("transparency")

    def convert(part: Image.Image) -> Image.Image:
        values = np.asarray(part)
        grey = (values >> shift).astype(np.uint8)
        if white_is_zero:
            grey = 255 - grey
        if isinstance(clear, int):
            grey[values == clear] = 255
        return Image.fromarray(grey)

    return convert


def _on_white(part: Image.Image) -> Image.Image:
    if part.mode == "La":  # converts only to LA
        part = part.convert("LA")
    part = part.convert("RGBA")
    white = Image.new("RGB", part.size, "white")
    white.paste(part, (0, 0), part)
    return white


def _why_unreadable(content: bytes) -> str:
    begin = content[:16].lstrip()
    for magic, text in _NON_IMAGES:
        if begin.startswith(magic):
            return text
    return f"is not a readable image ({', '.join(FORMATS)}, HEIC)"
