"""Propose an experiment for a folder of images: which folders are training and test set, classes and clients."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from pathlib import Path

from raysim._core.interfaces import DataError
from raysim._core.plugin import ConfigError
from raysim._tools.new_experiment import name_heuristics
from raysim._tools.new_experiment.commented_yaml import (
    ExperimentDraft,
    ExplainedField,
    Request,
    abbreviate_names,
    fedavg_training,
    random_partition_fields,
)
from raysim.data.pixels.image_files import GREY

SIDE = 64
"""Pixels to which large images are reduced."""
_SMALLEST = 4  # pixels that the network needs


def images(folder: Path, files: Sequence[Path], request: Request) -> ExperimentDraft:
    """Propose an experiment for images.

    Args:
        folder: contains them.
        files: all images in it.
        request: what the user asked for.

    Raises:
        DataError: the folders do not name classes.
        ConfigError: the request names no folder.
    """
    folder = _skip_wrapper_folders(folder, files)
    train, test, left_out = _find_train_test_folders(folder, files)
    training, tested = _files_below(train, files), _files_below(test, files) if test else []
    places = {file.relative_to(train).parts[:-1] for file in training}
    layout, why = _guess_folder_layout(train, places, request)
    at = layout.split("/").index("class")
    classes = sorted({place[at] for place in places})
    if len(classes) < 2:
        raise DataError(
            f"{train} has the single class {classes[0]}, so there is nothing to learn. Add another."
        )
    if layout == "class" or request.number:
        clients = request.number or max(2, min(10, len(training) // 2))
        partition, who = random_partition_fields(clients, classes=True)
    else:
        owners = sorted({place[1 - at] for place in places})
        partition, clients = [ExplainedField("name", "ByGroup", "one client per folder")], len(owners)
        who = f"{clients:,}, one for each folder ({abbreviate_names(owners)})"
    inside = lambda place: place.relative_to(folder).as_posix()
    data = [
        ExplainedField("name", "ImageFolder"),
        ExplainedField("folder", request.path_text(folder)),
        *([ExplainedField("layout", layout)] if layout != "class" else []),
        ExplainedField("train", inside(train)),
        ExplainedField("test", inside(test))
        if test
        else ExplainedField("test", 0.2, "share of the images for the test"),
        *_image_format_fields([*training, *tested]),
    ]
    about = (
        f"the {len(tested):,} images in {inside(test)}" if test else "a fifth of the images, drawn at random"
    )
    chosen = [
        ("target", why),
        ("task", f"classification, {len(classes):,} classes ({abbreviate_names(classes)})"),
        ("clients", who),
        ("test", about),
        *(("left out", text) for text in left_out),
    ]
    summary = f"Classifies images into {len(classes)} classes."
    return ExperimentDraft(
        data, partition, [ExplainedField("name", "CNN")], fedavg_training(0.1, clients), summary, chosen
    )


def _files_below(folder: Path, files: Sequence[Path]) -> list[Path]:
    start = folder.parts
    return [file for file in files if file.parts[: len(start)] == start]


def _subfolders_with_images(folder: Path, files: Sequence[Path]) -> list[Path]:
    """Return the folders in a folder that have images below them."""
    depth = len(folder.parts)
    inner = {file.parts[depth] for file in _files_below(folder, files) if len(file.parts) > depth + 1}
    return [folder / name for name in sorted(inner)]


def _skip_wrapper_folders(folder: Path, files: Sequence[Path]) -> Path:
    """Descend through folders that only hold one other, as unpacking an archive leaves them."""
    while len(inner := _subfolders_with_images(folder, files)) == 1 and _subfolders_with_images(
        inner[0], files
    ):
        folder = inner[0]
    return folder


def _find_train_test_folders(folder: Path, files: Sequence[Path]) -> tuple[Path, Path | None, list[str]]:
    """Return the folders of training and test images, and which others are left out and why."""
    inner = _subfolders_with_images(folder, files)
    trains = [
        place
        for place in inner
        if name_heuristics.dataset_split_of_name(place.name) == "train"
        and _subfolders_with_images(place, files)
    ]
    if len(trains) != 1:  # a folder "train" without folders in it is a class, beside "bus" and "car"
        return folder, None, []
    train, test = _skip_wrapper_folders(trains[0], files), None
    places = lambda top: {file.relative_to(top).parts[:-1] for file in _files_below(top, files)}
    known, left_out = places(train), []
    others = [place for place in inner if place != trains[0]]
    for other in sorted(
        others, key=lambda place: name_heuristics.dataset_split_of_name(place.name) != "test"
    ):
        top = _skip_wrapper_folders(other, files)
        if name_heuristics.dataset_split_of_name(other.name) is None:
            cause = "named neither for training nor for the test"
        elif not _has_matching_class_folders(places(top), known):
            cause = f"its images are not in folders of the classes in {trains[0].name}"
        elif test:
            cause = "another folder has the test images"
        else:
            test = top
            continue
        left_out.append(f"{other.name}/: {cause}")
    return train, test, left_out


def _has_matching_class_folders(
    tested: Collection[tuple[str, ...]], known: Collection[tuple[str, ...]]
) -> bool:
    """Return whether test images lie as deep as training images, with known folders on some level."""
    depths = {len(place) for place in (*tested, *known)}
    return len(depths) == 1 and any(
        {place[i] for place in tested} <= {place[i] for place in known} for i in range(depths.pop())
    )


def _guess_folder_layout(
    train: Path, places: Collection[tuple[str, ...]], request: Request
) -> tuple[str, str]:
    """Return ``ImageFolder.layout`` for the folders that hold images, and what the target is and why."""
    depths = {len(place) for place in places}
    levels = [sorted({place[i] for place in places}) for i in range(min(depths))]
    needed = (
        f"{train} needs a folder for each class, such as cat/1.png, or each client and class: ann/cat/1.png."
    )
    if depths not in ({1}, {2}):
        odd = Path(*min(places, key=lambda place: (len(place) in (1, 2), len(place))))
        raise DataError(
            f"{needed} Its images lie {' or '.join(map(str, sorted(depths)))} folders deep, as those in "
            f"{train / odd}. Move them; labels in a table or in the names of files are not read."
        )
    for level in levels:
        parts = set(map(name_heuristics.dataset_split_of_name, level))
        if len(parts) > 1 and None not in parts:
            raise DataError(
                f"{needed} Its folders {abbreviate_names(level)} name parts of a data set. Put them first: "
                "train/cat/1.png."
            )
    for option, name in (("--target", request.target), ("--clients", request.owner)):
        if name is not None and not any(
            name in level for level in levels[option == "--clients" and len(levels) == 1 :]
        ):
            what = (
                "one of the classes"
                if option == "--target"
                else "a number, or a client that has class folders"
            )
            raise ConfigError(
                f"{option} {name} does not fit the folders in {train} ({abbreviate_names(levels[0])}). Give {what}."
            )
    if len(levels) == 1:
        return "class", "the folder of each image"
    outer, inner = levels
    if request.target is not None or request.owner is not None:
        first = request.target in outer if request.target is not None else request.owner not in outer
        why = "as asked"
    else:
        votes = _client_name_score(inner) - _client_name_score(outer)
        # Classes recur in the folders of clients, while a patient's folder is often in a single class.
        first = votes > 0 if votes else len(inner) == len(places) > len(outer)
        why = f"a guess; --target {(inner if first else outer)[0]} takes the others"
    return (
        ("class/client", f"the outer folders ({why})")
        if first
        else ("client/class", f"the inner folders ({why})")
    )


def _client_name_score(level: Sequence[str]) -> int:
    """Return 1 if folders are named like clients, -1 if like classes, and otherwise 0."""
    like = lambda known: all(name_heuristics.name_has_word(name, known) for name in level)
    return like(name_heuristics.OWNERS) - like(("class", "label"))


def _image_format_fields(files: Sequence[Path]) -> list[ExplainedField]:
    """Return the fields that bring all images to one size and kind. Only the files' headers are read."""
    from PIL import Image

    sizes, kinds = set[tuple[int, int]](), set[bool]()
    for file in files:
        try:
            with Image.open(file) as image:
                kinds.add(image.mode in GREY)
                sizes.add(image.size)
                # Pillow decodes a whole PNG file to look for EXIF data after its pixels.
                if "exif" in image.info and image.getexif().get(0x0112, 1) > 4:
                    sizes.add((image.height, image.width))
        except (OSError, SyntaxError, ValueError, Image.DecompressionBombError) as error:
            raise DataError(f"{file} cannot be read as an image: {error}. Replace or remove it.") from error
    largest, smallest = max(map(max, sizes)), min(map(min, sizes))
    side = max(_SMALLEST, min(SIDE, largest))
    resized = len(sizes) > 1 or largest > SIDE or smallest < _SMALLEST
    return [
        *([ExplainedField("size", [side, side], "all images are resized")] if resized else []),
        *([ExplainedField("channels", 3, "greyscale images are read as colour")] if len(kinds) > 1 else []),
    ]
