"""ImageFolder: pixels, labels and clients from folders, and errors that name the file."""

import numpy as np
import pytest
from PIL import Image

from raysim._core import streams
from raysim._core.interfaces import DataError
from raysim._core.plugin import ConfigError
from raysim.data import ImageFolder


def save(file, *, mode="RGB", size=(5, 6), **options):
    """Save an image of noise that depends on the last parts of its path; return its pixels."""
    file.parent.mkdir(parents=True, exist_ok=True)
    shape = (size[1], size[0], *((3,) if mode == "RGB" else ()))
    noise = streams.integers(streams.key("/".join(file.parts[-3:])), 256, *shape).numpy().astype(np.uint8)
    Image.fromarray(noise).save(file, **options)
    return noise


@pytest.fixture
def pets(tmp_path):
    """train and test with two cats and two dogs each."""
    for part in ("train", "test"):
        for name in ("cat/2.png", "cat/10.PNG", "dog/1.png", "dog/x.png"):
            save(tmp_path / part / name)
    return tmp_path


def test_layout_by_class(pets):
    (pets / "train/cat/notes.txt").write_text("no image")
    data = ImageFolder(pets, normalize=False).load()
    assert data.x_train.shape == (4, 3, 6, 5)
    assert data.y_train.tolist() == [0, 0, 1, 1]
    assert data.groups is None
    expected = [save(pets / "train" / name) for name in ("cat/10.PNG", "cat/2.png", "dog/1.png", "dog/x.png")]
    np.testing.assert_allclose(data.x_train, np.moveaxis(expected, 3, 1) / 255, atol=1e-7)
    assert data.notes["labels"] == ["cat", "dog"]
    assert data.notes["skipped_files"] == 1
    scaled = ImageFolder(pets).load()
    mean, std = (np.reshape(scaled.notes["bytes"][key], (3, 1, 1)) for key in ("mean", "std"))
    np.testing.assert_allclose(scaled.x_test * std + mean, data.x_test, atol=1e-6)


@pytest.mark.parametrize(
    ("layout", "path"), [("client/class", "{0}/{1}/a.png"), ("class/client", "{1}/{0}/a.png")]
)
def test_layouts_by_client(layout, path, tmp_path):
    for owner, label in (("ann", "cat"), ("bob", "cat"), ("ann", "dog")):
        for part in ("train", "test"):
            save(tmp_path / part / path.format(owner, label), mode="L")
    data = ImageFolder(tmp_path, layout).load()
    assert data.x_train.shape == (3, 1, 6, 5)
    assert sorted(zip(data.groups, data.y_train, strict=True)) == [(0, 0), (0, 1), (1, 0)]
    assert data.notes["clients"] == ["ann", "bob"]


def test_without_a_test_folder_a_share_is_held_out(tmp_path):
    for owner in ("ann", "bob"):
        for i in range(10):
            save(tmp_path / owner / "cat" / f"{i}.png")
    load = lambda: ImageFolder(tmp_path, "client/class", train=".", test=0.2, normalize=False).load()
    data, again = load(), load()
    assert np.bincount(data.groups).tolist() == [8, 8]
    assert len(data.x_test) == 4
    np.testing.assert_array_equal(data.x_test, again.x_test)
    everything = {x.tobytes() for x in (*data.x_train, *data.x_test)}
    assert len(everything) == 20
    with pytest.raises(DataError, match=r"/train; .* ann, bob"):
        ImageFolder(tmp_path, "client/class").load()


def test_images_that_differ_in_size_or_channels(pets):
    odd = pets / "test/dog/odd.png"
    save(odd, size=(8, 6))
    with pytest.raises(DataError, match=r"odd\.png has 6x8 .*10\.PNG has 6x5.*size: \[6, 5\]"):
        ImageFolder(pets).load()
    assert ImageFolder(pets, size=(4, 3)).load().x_test.shape == (5, 3, 4, 3)
    save(odd, mode="L")
    with pytest.raises(DataError, match=r"odd\.png .*10\.PNG .*channels: 3"):
        ImageFolder(pets).load()
    assert ImageFolder(pets, channels=1).load().x_test.shape == (5, 1, 6, 5)


def test_photographs_are_rotated_as_exif_says(tmp_path):
    turned = Image.Exif()
    turned[0x0112] = 6  # the camera was held upright
    for part in ("train", "test"):
        noise = save(tmp_path / part / "cat/1.png", exif=turned)
    data = ImageFolder(tmp_path, normalize=False).load()
    np.testing.assert_allclose(data.x_test[0], np.rot90(noise, -1).transpose(2, 0, 1) / 255, atol=1e-7)


def test_errors_name_the_file(pets):
    def refused(message, **fields):
        with pytest.raises(DataError, match=message):
            ImageFolder(pets, **fields).load()

    damaged = pets / "train/dog/1.png"
    whole = damaged.read_bytes()
    damaged.write_bytes(whole[: len(whole) // 2])
    refused("train/dog/1.png")
    damaged.write_text("text")
    refused("train/dog/1.png")
    Image.fromarray(np.full((6, 5), 0.5, np.float32)).save(damaged, "TIFF")
    refused("^[^ ]*train/dog/1.png holds .*mode F")
    damaged.write_bytes(whole)
    refused("train/cat/10.PNG .*client/class", layout="client/class")
    save(pets / "test/cow/1.png")
    refused(r"cow .*test/cow/1.png .*classes: 3")
    assert ImageFolder(pets, classes=3).load().outputs == 3
    (pets / "train/bird").mkdir()
    refused("train/bird")


def test_training_images_cannot_be_test_images():
    with pytest.raises(ConfigError, match="'photos'"):
        ImageFolder("there", train="photos", test="photos")


def test_folders_with_accents_in_two_forms_are_the_same_client(tmp_path):
    """As after copying some of them from macOS."""
    for name in ("Köln", "Ko\u0308ln", "Bonn"):
        for label in ("cat", "dog"):
            (tmp_path / name / label).mkdir(parents=True)
            for i in range(3):
                Image.new("RGB", (4, 4), (i, 9, 9)).save(tmp_path / name / label / f"{i}.png")
    data = ImageFolder(tmp_path, layout="client/class", train=".", test=0.3).load()
    assert (data.owners, len(np.unique(data.groups)), data.outputs) == (["Bonn", "Köln"], 2, 2)


def test_what_systems_leave_in_folders_is_skipped(pets):
    clean = ImageFolder(pets).load()
    for name in ("__MACOSX/cat/._2.png", "cat/._2.png", "cat/@eaDir/2.png", ".ipynb_checkpoints/2.png"):
        save(pets / "train" / name)
    np.testing.assert_array_equal(ImageFolder(pets).load().x_train, clean.x_train)


def test_images_in_a_format_that_is_skipped_are_named(pets):
    (pets / "train/cat/IMG_1.HEIC").write_bytes(b"from a telephone")
    with pytest.warns(UserWarning, match="IMG_1.HEIC is skipped"):
        ImageFolder(pets).load()
