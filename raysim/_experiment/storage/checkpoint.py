"""Writes, uploads, finds and reads checkpoints.

checkpoints/000050/manifest.json         round, totals, sizes and digests of the files, what the run began with
                   server.safetensors    the model and the rule's state
                   rows-0.safetensors    what clients keep from round to round, a file for each worker
                   rows.url              in place of these, only in a working folder: the URL that has them

A folder without a manifest is not a checkpoint: the manifest is written last and deleted first. On a disk the files are
written to a temporary folder, which is renamed once it is complete.
"""

from __future__ import annotations

import contextlib
import io
import itertools
import json
import os
import secrets
import shutil
import warnings
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Literal

import numpy as np
import torch
from safetensors import SafetensorError
from safetensors.torch import load_file as load_tensors, save_file as save_tensors

from raysim._clients.rows.client_state_store import ClientRowStore, Kept
from raysim._core.common import tensor_serialisation
from raysim._core.files.atomic_writes import apply_umask_to_weights
from raysim._core.files.check_folder_names import command
from raysim._core.files.fsspec_storage import StorageError, reason
from raysim._core.machine import mmap_tensor_pool
from raysim._core.plugin import ConfigError
from raysim._core.server_state import Server
from raysim._core.warning_categories import InfrastructureWarning
from raysim._experiment.migrations.checkpoint_manifests import migrate_manifest
from raysim._experiment.storage import client_state_files, file_io, folder_lock
from raysim._experiment.storage.client_checkpoints_at_url import RemoteRowFile
from raysim._experiment.storage.manifest import (
    METRICS,
    CheckpointError,
    Damaged,
    add_format_and_digest,
    checkpoint_files,
    file_digest,
    parse_checkpoint_manifest,
    parse_json,
    verify_file_digest,
)

ROWS_URL = "rows.url"

Keep = int | Literal["all"]
"""How many checkpoints remain, counted from the newest. Two by default, in case the newest one is damaged."""


@dataclass(frozen=True)
class Checkpoint:
    """A checkpoint on a disk.

    Args:
        folder: of its files.
        manifest: content of its manifest.json, migrated to today's format.
    """

    folder: Path
    manifest: dict[str, Any]

    def server(self, P: int | None = None) -> Server:
        """Return the server after that round.

        Args:
            P: number of parameters of the network; None if unknown.

        Raises:
            CheckpointError: the file cannot be read, or holds no model with P parameters.
        """
        try:
            tensors = load_tensors(self.folder / "server.safetensors")
            x_P = tensors.pop("x_P", torch.empty(0))
            state = tensor_serialisation.state_from_tensors(tensors)
        except (OSError, SafetensorError, ValueError, LookupError, TypeError) as error:
            raise CheckpointError(
                f"{self.folder} cannot be read ({error}). Delete it to resume from the one before."
            ) from None
        fits = x_P.dtype == torch.float32 and x_P.dim() == 1 and len(x_P) == (P or len(x_P)) > 0
        if not fits or not x_P.isfinite().all():
            raise CheckpointError(
                f"{self.folder} holds no model: x_P is {x_P.dtype} {list(x_P.shape)}, and should be finite numbers "
                f"[{P or 'parameters'}], float32. Delete it to resume from the one before."
            )
        return Server(x_P, self.manifest["round"], state)

    def rows(self) -> list[Path]:
        """Return the files with the clients' rows. Those that are still behind a URL are downloaded.

        Raises:
            CheckpointError: one of those cannot be read, or is damaged.
        """
        for file in self.remote_rows():
            if not (self.folder / file.name).exists():
                file.download(self.folder)
        return [self.folder / name for name in checkpoint_files(self.manifest)[1:]]

    def remote_rows(self) -> list[RemoteRowFile]:
        """Return the files with the clients' rows if this copy has left them behind their URL, else none."""
        url = file_io.text(self.folder, ROWS_URL)
        sizes, digests = (self.manifest.get(field, {}) for field in ("files", "digests"))
        names = checkpoint_files(self.manifest)[1:]
        return [RemoteRowFile(url, name, sizes.get(name), digests.get(name)) for name in names] if url else []


# ---- writing ---------------------------------------------------------------------------------------------------------


def save(
    root: Path,
    server: Server,
    save_rows: Callable[[Path], int],
    facts: dict[str, Any],
    place: Path | str | None = None,
    require_owner: Callable[[], None] = lambda: None,
    keep: Keep = 2,
    uploaded: Sequence[RemoteRowFile] = (),
    earlier: Checkpoint | None = None,
) -> Checkpoint:
    """Write a checkpoint under ``root/checkpoints`` and delete the oldest.

    Args:
        root: the run's folder.
        server: model and rule state.
        save_rows: writes the clients' rows into a folder and returns the number of files.
        facts: further content of the manifest.
        place: the run's folder as the user named it, if ``root`` is a working folder.
        require_owner: called before the checkpoint gets its name; raises if another process owns the folder.
        keep: number of checkpoints that remain.
        uploaded: the clients' rows, if their workers have written them behind a URL; ``save_rows`` is then not called.
        earlier: the checkpoint before this one, if it is known.

    Raises:
        CheckpointError: the disk refused. Earlier checkpoints are intact.
    """
    final = root / checkpoint_folder_name(server.round)
    partial = file_io.temporary_name(final)
    try:
        final.parent.mkdir(exist_ok=True)  # without parents: the run's folder may have been renamed
        manifest = _write_checkpoint_files(partial, server, save_rows, facts, uploaded)
        require_owner()
        _commit_checkpoint_folder(partial, final)
        file_io.fsync_path(final.parent)
    except (OSError, SafetensorError) as error:
        with contextlib.suppress(OSError):
            require_owner()  # a new owner deletes what is half written
        raise CheckpointError(
            f"The checkpoint of round {server.round} could not be written to {final}: {error}. "
            f"{describe_last_checkpoint(root)} "
            f"{_write_error_advice(error, server)}, then: {command('resume', place or root)}"
        ) from None
    finally:
        shutil.rmtree(partial, ignore_errors=True)
    _delete_old_checkpoints(file_io.LocalFolder(root), manifest, keep, earlier)
    return Checkpoint(final, manifest)


def checkpoint_folder_name(round: int) -> str:
    """Return where a run's folder has the checkpoint of a round."""
    return f"checkpoints/{round:06d}"


def _write_checkpoint_files(
    folder: Path,
    server: Server,
    save_rows: Callable[[Path], int],
    facts: dict[str, Any],
    uploaded: Sequence[RemoteRowFile],
) -> dict[str, Any]:
    """Write a checkpoint into a new folder, flushed to the disk, and return its manifest."""
    folder.mkdir()
    tensors = {"x_P": server.x_P, **tensor_serialisation.state_to_tensors(server.state)}
    save_tensors(
        {n: mmap_tensor_pool.copy(t.detach()) for n, t in tensors.items()}, folder / "server.safetensors"
    )
    apply_umask_to_weights(folder)
    facts = {"round": server.round, "row_files": len(uploaded) or save_rows(folder), **facts}
    written = sorted(folder.iterdir())
    facts["files"] = {file.name: file.stat().st_size for file in written}
    facts["files"] |= {file.name: file.size for file in uploaded}
    facts["digests"] = {file.name: file_digest(file) for file in written}
    facts["digests"] |= {file.name: file.digest for file in uploaded}
    if uploaded:
        (folder / ROWS_URL).write_text(uploaded[0].url, "utf-8")
    manifest = add_format_and_digest(facts)
    (folder / "manifest.json").write_text(json.dumps(manifest, indent=1))
    for path in [*folder.iterdir(), folder]:
        file_io.fsync_path(path)
    return manifest


def _commit_checkpoint_folder(partial: Path, final: Path) -> None:
    """Give a checkpoint its name. If a user's files are in that folder, move its files there, the manifest last."""
    folder_lock.remove_checkpoint(file_io.LocalFolder(final.parent), final.name)
    if not final.is_dir():
        os.replace(partial, final)
        return
    for file in sorted(partial.iterdir(), key=lambda file: file.name == "manifest.json"):
        os.replace(file, final / file.name)
    file_io.fsync_path(final)


def _write_error_advice(error: Exception, server: Server) -> str:
    if not any(words in str(error).lower() for words in ("no space", "quota")):
        return "Make sure that the folder can be written"
    megabytes = (
        1
        + sum(
            t.numel() * 4 for t in [server.x_P, *tensor_serialisation.state_to_tensors(server.state).values()]
        )
        // 1_000_000
    )
    return f"Free some space (this one needs about {megabytes} MB and the clients' rows)"


def invalidate_remote_checkpoint(target: file_io.FolderUploader, round: int) -> None:
    """Make sure that the URL has no complete checkpoint of a round, before its files are written."""
    target.require_owner(0.0)
    if "manifest.json" in target.storage.names(checkpoint_folder_name(round)):
        target.storage.remove(f"{checkpoint_folder_name(round)}/manifest.json")


def _local_checkpoint_files(manifest: dict[str, Any], has_remote_rows: bool) -> list[str]:
    files = checkpoint_files(manifest)
    return files[:1] if has_remote_rows else files


def upload(last: Checkpoint, target: file_io.FolderUploader, earlier: Checkpoint | None, keep: Keep) -> None:
    """Upload the metrics so far and a checkpoint, and delete the oldest checkpoints behind the URL.

    Args:
        last: the checkpoint, in the working folder.
        target: the working folder and its destination.
        earlier: the checkpoint that was uploaded before.
        keep: number of checkpoints that remain.

    Raises:
        CheckpointError: the storage refused. The message says what is intact, and where.
        Superseded: another process owns the folder.
    """
    remote, round, name = target.storage, last.manifest["round"], f"checkpoints/{last.folder.name}"
    try:
        invalidate_remote_checkpoint(target, round)
        target.send(METRICS)
        for file in [*_local_checkpoint_files(last.manifest, bool(last.remote_rows())), "manifest.json"]:
            target.require_owner(file_io.OWNER_TTL)
            remote.put(last.folder / file, f"{name}/{file}")
    except StorageError as error:
        target.pending.add(name)
        with contextlib.suppress(StorageError):
            target.require_owner(0.0)  # a new owner deletes what is half written
        stored = f"has that of round {earlier.manifest['round']}" if earlier else "has none"
        raise CheckpointError(
            f"The checkpoint of round {round} could not be written to {remote.url}/{name}: {error}. It is intact in "
            f"{target.path} on {os.uname().nodename}; {remote.url} {stored}. When the storage works again, continue "
            f"from there: {command('resume', remote.url)}; or on that machine alone: {command('resume', target.path)}"
        ) from None
    try:
        _delete_old_checkpoints(remote, last.manifest, keep, earlier)
    except StorageError as error:
        warnings.warn(
            f"Old checkpoints at {remote.url} cannot be deleted: {error}.",
            InfrastructureWarning,
            stacklevel=2,
        )


def _delete_old_checkpoints(
    root: file_io.Folder, newest: dict[str, Any], keep: Keep, before: Checkpoint | None
) -> None:
    """Delete the checkpoints that the one with this manifest makes needless, and incomplete ones before it.

    Timed checkpoints fall on rounds that depend on the machine. So they never displace those that the user asked for:
    the last two remain until another kind of checkpoint follows.
    """
    if keep == "all" and before and not before.manifest.get("timed"):
        return  # none is needless, and listing them takes longer with each one
    round = newest["round"]
    earlier = lambda: (name for name in _checkpoint_folder_names(root) if int(name) < round)
    needless = list(itertools.takewhile(lambda name: _is_timed_checkpoint(root, name), earlier()))
    if newest.get("timed"):
        needless = needless[1:]
    elif keep != "all":
        kept = set(itertools.islice(earlier(), len(needless), len(needless) + keep - 1))
        rounds = filter(_is_round_number, root.names("checkpoints"))
        needless = [name for name in rounds if int(name) < round and name not in kept]
    for name in needless:
        with _ignoring_disk_errors():
            folder_lock.remove_checkpoint(root, f"checkpoints/{name}")


def _is_timed_checkpoint(root: file_io.Folder, name: str) -> bool:
    with _ignoring_disk_errors(), contextlib.suppress(Damaged, ConfigError):
        return bool(parse_json(root.read(f"checkpoints/{name}/manifest.json") or b"").get("timed"))
    return False


def set_aside(folders: Iterable[Path], remote: file_io.Storage | None) -> None:
    """Rename unusable checkpoints, so that they no longer count.

    Args:
        folders: of the checkpoints on this machine.
        remote: the storage that they were downloaded from. It cannot rename, so they are copied and deleted.
    """
    for folder in folders:
        unused = f"{folder.name}.{secrets.token_hex(4)}.unused"
        if remote:
            with contextlib.suppress(StorageError):
                _move_remote_checkpoint(remote, folder, unused)
        with contextlib.suppress(OSError):
            os.replace(folder, folder.with_name(unused))


def _move_remote_checkpoint(remote: file_io.Storage, downloaded: Path, new_name: str) -> None:
    old = f"checkpoints/{downloaded.name}"
    names = [name for name, is_file in remote.entries(old).items() if is_file]
    for name in names:
        file = downloaded / name
        if file.exists() or remote.get(f"{old}/{name}", file):
            remote.put(file, f"checkpoints/{new_name}/{name}")
    for name in sorted(names, key=lambda name: name != "manifest.json"):
        remote.remove(f"{old}/{name}")
    remote.remove_empty(old)


# ---- finding ---------------------------------------------------------------------------------------------------------


def checkpoint_folders(
    root: file_io.Folder, downloads: Path, round: int | None = None, rows: bool = True
) -> Iterator[Path]:
    """Yield the folders of a run's checkpoints on this machine, the newest first.

    Args:
        root: the run's folder.
        downloads: receives checkpoints from behind a URL, each when it is asked for.
        round: of the only checkpoint to yield; None for all.
        rows: False to leave the clients' rows behind the URL until they are asked for.

    Raises:
        CheckpointError: the storage refuses.
    """
    names = (f"checkpoints/{name}" for name in _checkpoint_folder_names(root) if round in (None, int(name)))
    if isinstance(root, file_io.LocalFolder):
        yield from (root.path / name for name in names)
        return
    try:
        for name in names:
            yield _download_checkpoint(root, name, downloads / name, rows)
    except StorageError as error:
        raise CheckpointError(f"The run at {root.url} cannot be read: {error}.") from None


def _download_checkpoint(root: file_io.Storage, name: str, folder: Path, rows: bool) -> Path:
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    files = []
    with contextlib.suppress(Damaged, CheckpointError):  # reported when the checkpoint is read
        files = checkpoint_files(parse_checkpoint_manifest(root.read(f"{name}/manifest.json") or b""))
        if not rows and len(files) > 1:
            files = _local_checkpoint_files(
                _read_manifest_if_complete(root, folder.name), has_remote_rows=True
            )
            (folder / ROWS_URL).write_text(f"{root.url}/{name}", "utf-8")
    for file in [*files, "manifest.json"]:
        root.get(f"{name}/{file}", folder / file)
    return folder


def iter_checkpoint_manifests(place: Path | str) -> Iterator[dict[str, Any]]:
    """Yield the manifests of a run's complete checkpoints, the newest first. No other file is read.

    Args:
        place: a run's folder, a path or a URL.
    """
    root = file_io.folder(place)
    for name in _checkpoint_folder_names(root):
        with contextlib.suppress(CheckpointError):
            yield _read_manifest_if_complete(root, name)


def last_round(place: Path | str) -> int | None:
    """Return the round of a run's newest complete checkpoint, or None."""
    return next((manifest["round"] for manifest in iter_checkpoint_manifests(place)), None)


def describe_last_checkpoint(root: Path) -> str:
    """Return a sentence that names the newest complete checkpoint, for the message of a failed write."""
    round = last_round(root)
    return "There is no checkpoint." if round is None else f"The checkpoint of round {round} is intact."


def resume_advice(place: Path | str | None) -> str:
    """Return a sentence on what a failed run has left, and how to continue."""
    if place is None:
        return "It had no folder, so the run is lost: start it again."
    try:
        round = last_round(place)
    except (OSError, ConfigError) as error:
        return f"{place} cannot be searched for checkpoints: {reason(error)}."
    has = "no checkpoint yet" if round is None else f"the checkpoint of round {round}"
    return f"{place} has {has}; continue from there: {command('resume', place)}"


def _checkpoint_folder_names(root: file_io.Folder) -> Iterator[str]:
    """Yield the names of the checkpoints' folders, the newest first."""
    entries = {}
    with _ignoring_disk_errors():
        entries = root.names("checkpoints")
    for name in sorted(filter(_is_round_number, entries), key=int, reverse=True):
        counts = True  # an unreadable folder is reported when the checkpoint is read
        with _ignoring_disk_errors():
            counts = "manifest.json" in root.names(f"checkpoints/{name}")
        if counts:
            yield name


def _is_round_number(name: str) -> bool:
    return name.isascii() and name.isdigit() and len(name) <= 30


@contextlib.contextmanager
def _ignoring_disk_errors() -> Iterator[None]:
    """Ignore an OSError unless it comes from storage behind a URL, where it says nothing about the file."""
    try:
        yield
    except StorageError:
        raise
    except OSError:
        pass


# ---- reading ---------------------------------------------------------------------------------------------------------


def read(folder: Path) -> Checkpoint:
    """Return a checkpoint whose files are complete and match their digests.

    Args:
        folder: of its files, under ``checkpoints``.

    Raises:
        CheckpointError: what is wrong with it, as the end of a sentence.
    """
    manifest = _read_manifest_if_complete(file_io.LocalFolder(folder.parent.parent), folder.name)
    found = Checkpoint(folder, manifest)
    remote = {file.name for file in found.remote_rows()}  # they are checked when they are downloaded
    for name, digest in manifest.get("digests", {}).items():
        if name in remote:
            continue
        try:
            verify_file_digest(folder / name, [digest])
        except Damaged:
            raise CheckpointError(f"{name} was changed after it was written") from None
        except OSError as error:
            raise CheckpointError(str(error)) from None
    return found


def latest_checkpoint(root: Path) -> Checkpoint | None:
    """Return the newest undamaged checkpoint in a folder on a disk, or None."""
    for name in _checkpoint_folder_names(file_io.LocalFolder(root)):
        with contextlib.suppress(CheckpointError):
            return read(root / "checkpoints" / name)
    return None


def _read_manifest_if_complete(root: file_io.Folder, name: str) -> dict[str, Any]:
    """Return the manifest of a checkpoint; raise CheckpointError unless all its files exist in their full size."""
    try:
        text = root.read(f"checkpoints/{name}/manifest.json")
        if text is None:
            raise CheckpointError("manifest.json is missing")
        manifest, sizes = parse_checkpoint_manifest(text), root.names(f"checkpoints/{name}")
    except StorageError:
        raise
    except Damaged as error:
        raise CheckpointError(f"of manifest.json, {error}") from None
    except (OSError, ValueError) as error:
        raise CheckpointError(str(error)) from None
    if name != f"{manifest['round']:06d}":
        raise CheckpointError(f"its manifest is that of round {manifest['round']}")
    for file in _local_checkpoint_files(
        manifest, ROWS_URL in sizes and isinstance(root, file_io.LocalFolder)
    ):
        if file not in sizes:
            raise CheckpointError(f"{file} is missing")
        expected = manifest.get("files", {}).get(file, sizes[file])
        if sizes[file] != expected:
            raise CheckpointError(f"{file} has {sizes[file]} bytes, and had {expected}")
    return migrate_manifest(manifest)


# ---- clients' rows ---------------------------------------------------------------------------------------------------


def rows_packed(store: ClientRowStore) -> bytes:
    """Return all rows of a worker as the content of a file; b"" if it has none."""
    content = io.BytesIO()
    if len(store.ids_with_rows()):
        client_state_files.write_row_file(store, content)
    return content.getvalue()


def save_rows(store: ClientRowStore, file: Path) -> int:
    """Write all rows of a worker into a file, and return the number of files written: 0 if it has no rows."""
    if not len(store.ids_with_rows()):
        return 0
    with open(file, "wb") as content:
        client_state_files.write_row_file(store, content)
    return 1


def load_client_state_rows(
    store: ClientRowStore, files: Iterable[Path | bytes | memoryview], clients: int
) -> np.ndarray:
    """Replace a worker's rows by those of a checkpoint, and return the ids of their clients.

    Args:
        store: of the worker.
        files: of the checkpoint, or their contents.
        clients: number of clients in the run.

    Raises:
        CheckpointError: a file cannot be read, or does not hold rows of these clients.
    """
    store.clear()
    seen = np.empty(0, np.int64)
    for file in files:
        name = file if isinstance(file, Path) else "another node's checkpoint"
        try:
            tensors = client_state_files.read(file)
        except (OSError, ValueError) as error:
            raise CheckpointError(f"The clients' rows in {name} cannot be read: {error}.") from None
        ids = tensors.get("ids", np.empty(0))
        seen = np.concatenate([seen, ids.reshape(-1).astype(np.int64)])
        kept = _client_state_from_tensors(tensors, ids)
        paired = all(name.replace("holds.", "row.", 1) in tensors for name in tensors)
        if not (
            paired
            and _are_valid_unique_ids(ids, seen, clients)
            and all(_has_one_row_per_holder(*both, len(ids)) for both in kept.values())
        ):
            raise CheckpointError(
                f"{name} does not hold rows of these {clients} clients, each once. Delete that checkpoint to resume "
                "from the one before."
            )
        store.take(ids, kept)
    return seen


def _are_valid_unique_ids(ids: np.ndarray, seen: np.ndarray, clients: int) -> bool:
    """Return whether these are ids of clients, and none occurs twice in the checkpoint."""
    if ids.dtype != np.int64 or ids.ndim != 1 or len(np.unique(seen)) < len(seen):
        return False
    return not len(ids) or (ids.min() >= 0 and ids.max() < clients)


def _client_state_from_tensors(tensors: dict[str, np.ndarray], ids: np.ndarray) -> Kept:
    """Return the clients' kept rows from a file's tensors. Format 1 wrote no masks: all hold every row."""
    every, names = np.ones(ids.shape, np.uint8), [n for n in tensors if n.startswith("row.")]
    arrays = {n.removeprefix("row."): tensors[n] for n in names}
    return {n: (tensors.get(f"holds.{n}", every).astype(bool), rows) for n, rows in arrays.items()}


def _has_one_row_per_holder(held: np.ndarray, rows: np.ndarray, number: int) -> bool:
    """Return whether there is one row for each client that has one."""
    return held.shape == (number,) and rows.ndim == 2 and len(rows) == held.sum()
