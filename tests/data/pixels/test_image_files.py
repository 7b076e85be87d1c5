"""One picture, saved in every way that a file can hold it, is read as a viewer shows it."""

import numpy as np
import pytest
from PIL import Image

from raysim._core.interfaces import DataError
from raysim.data import ImageFolder

INK = np.zeros((16, 24), bool)
INK[:, :8] = INK[:8, :16] = True  # without symmetry, in whole blocks of a JPEG file
SHOWN = np.where(INK, 0, 255).astype(np.uint8)
ALPHA, BLACK, WHITE = 255 - SHOWN, np.zeros_like(SHOWN), np.full_like(SHOWN, 255)
RAMP = np.linspace(0, 255, INK.size).round().astype(np.uint8).reshape(INK.shape)


def layers(*bands):
    return Image.fromarray(np.dstack(bands))


def two_blacks():
    image = Image.frombytes("P", INK.shape[::-1], INK.astype(np.uint8).tobytes())
    image.putpalette([0] * 6)
    return image


def read(folder, name, image, options, channels=3):
    for part in ("train", "test"):
        (folder / part / "a").mkdir(parents=True)
        image.save(folder / part / "a" / name, **options)
    data = ImageFolder(folder, channels=channels, normalize=False).load()
    return np.rint(data.x_train[0] * 255), data.notes


ink, grey = layers(BLACK, BLACK, BLACK, ALPHA), Image.fromarray(SHOWN)
hidden = np.where(INK, 0, 7).astype(np.uint8)
TRANSPARENT = {
    "ink.png": (ink, {}, SHOWN),
    "ink.tiff": (ink, {}, SHOWN),
    "ink.webp": (ink, {"lossless": True}, SHOWN),
    "ink in grey.png": (layers(BLACK, ALPHA), {}, SHOWN),
    "soft ink.png": (layers(BLACK, RAMP), {}, 255 - RAMP),
    "faint ink.png": (layers(BLACK, ALPHA // 8), {}, 255 - ALPHA // 8),
    "white ink.png": (layers(WHITE, WHITE, WHITE, ALPHA), {}, ALPHA),
    "hidden colours.png": (layers(*[RAMP * ~INK] * 3, ALPHA), {}, SHOWN),
    "palette.png": (two_blacks(), {"transparency": 0}, SHOWN),
    "palette with alpha.png": (two_blacks(), {"transparency": bytes([0, 128])}, np.where(INK, 127, 255)),
    "palette.gif": (two_blacks(), {"transparency": 0, "optimize": False}, SHOWN),
    "a transparent grey.png": (Image.fromarray(hidden), {"transparency": 7}, SHOWN),
    "a transparent colour.png": (layers(BLACK, hidden, BLACK), {"transparency": (0, 7, 0)}, SHOWN),
    "a transparent grey of 16 bits.png": (
        Image.fromarray(hidden * np.uint16(99)),
        {"transparency": 693},
        SHOWN,
    ),
}
OPAQUE = {
    "alpha.png": (layers(RAMP, RAMP, RAMP, WHITE), {}, RAMP),
    "palette.png": (Image.fromarray(RAMP).convert("P"), {}, RAMP),
    **{f"1 bit.{kind}": (grey.convert("1"), {}, SHOWN) for kind in ("png", "tif", "bmp")},
    "fax.tif": (grey.convert("1"), {"compression": "group4"}, SHOWN),
    **{f"16 bits.{kind}": (Image.fromarray(RAMP * np.uint16(257)), {}, RAMP) for kind in ("png", "tif")},
    "16 bits.pgm": (Image.fromarray(RAMP * np.int32(257)), {}, RAMP),
    "big-endian.tif": (
        Image.frombytes("I;16B", grey.size, (RAMP.astype(int) * 256 + 128).astype(">u2").tobytes()),
        {},
        RAMP,
    ),
    **{f"print.{kind}": (layers(*[SHOWN] * 3).convert("CMYK"), {}, SHOWN) for kind in ("jpg", "tif")},
    **{f"CAPITALS.{kind}": (grey, {}, SHOWN) for kind in ("JPG", "Jpeg", "PNG", "TIF", "BMP")},
}


@pytest.mark.slow
@pytest.mark.parametrize("channels", [1, 3])
@pytest.mark.parametrize(
    ("kind", "name"), [*(("transparent", n) for n in TRANSPARENT), *(("opaque", n) for n in OPAQUE)]
)
def test_kinds_of_files(tmp_path, kind, name, channels):
    image, options, shown = (OPAQUE if kind == "opaque" else TRANSPARENT)[name]
    pixels, notes = read(tmp_path, name, image, options, channels)
    np.testing.assert_allclose(pixels, [shown] * channels, atol=2 if "jp" in name.lower() else 0)
    assert notes.get("transparent_images") == (None if kind == "opaque" else 2)


STORED = {
    1: SHOWN,
    2: SHOWN[:, ::-1],
    3: SHOWN[::-1, ::-1],
    4: SHOWN[::-1],
    5: SHOWN.T,
    6: np.rot90(SHOWN),
    7: SHOWN[::-1, ::-1].T,
    8: np.rot90(SHOWN, -1),
}


@pytest.mark.parametrize("kind", ["jpg", "png", "webp", "tif"])
@pytest.mark.parametrize("orientation", STORED)
def test_orientations(tmp_path, orientation, kind):
    exif = Image.Exif()
    exif[0x0112] = orientation
    image = Image.fromarray(np.ascontiguousarray(STORED[orientation]))
    pixels, _ = read(tmp_path, f"1.{kind}", image, {"exif": exif, "lossless": True}, 1)
    np.testing.assert_allclose(pixels[0], SHOWN, atol=2)


def test_scans_that_would_lose_their_shades_are_refused(tmp_path):
    with pytest.raises(DataError, match=r"scan\.png .* only 17 of 256"):
        read(tmp_path, "scan.png", Image.fromarray(RAMP * np.uint16(16)), {})
