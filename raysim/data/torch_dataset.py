"""Map-style data sets of PyTorch: one in all, or one for each client."""

from __future__ import annotations

import dataclasses
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Annotated, Any

import numpy as np

from raysim._core import streams
from raysim._core.interfaces import Data, DataError, Dataset
from raysim._core.plugin import ConfigError, Count, Opaque, shown
from raysim.data.common.convert_to_numpy import to_owner_ids
from raysim.data.common.copied_examples import find_originals_on_demand
from raysim.data.common.examples_to_dataset import (
    JoinedRows,
    RawExamples,
    make_dataset,
    redraw_with_copies_together,
    split_train_test,
)
from raysim.data.common.public_encoding import is_run_private
from raysim.data.pytorch import lazy_rows
from raysim.data.pytorch.client_datasets import (
    ClientSets,
    as_map_style_dataset,
    call_seeded,
    is_dataset_factory,
    needs_argument,
)
from raysim.data.pytorch.items_to_arrays import ItemReader
from raysim.data.pytorch.original_items import OwnItems, OwnTests


@dataclass(frozen=True)
class TorchDataset(Data):
    """Your ``torch.utils.data.Dataset`` objects: one in all, one for each client, or a function that makes a client's.

    Anything with ``__getitem__`` and ``__len__`` serves, such as a list or a data set of Hugging Face. A ``DataLoader``
    stands for its examples. Items are pairs (x, y) or dictionaries. x is a tensor, an array, a Pillow image or a
    number; or a mapping of several inputs by name. They are treated as by ``Arrays``.

    Data sets that you give are read once, into memory. Those of a function of the client are read when the client
    trains or is measured. Only the test set and a few hundred items are read at the start; they determine the classes
    and the mean and standard deviation of bytes. If they hold copies, all items are read to keep those on one side.
    The function finds the global random generators seeded. ``Evaluation.validation``, ``Evaluation.unseen`` and rules
    that use all clients read the items of all. With such a function, the column ``label_skew`` is missing.

    In the items that ``Local.train`` gets, bytes and Pillow images become standardised floats and words as labels
    become numbers; ``augment`` and attacks on data apply. Batches have ``Local.batch_size`` and your loader's
    ``drop_last``. If some of a client's examples are held out, ``loader.dataset`` is a ``Subset`` with your data set's
    attributes; those with an entry for each example, such as ``targets``, have only this client's. With your own
    training function and network, custom samplers, a ``collate_fn`` and items of any shape are treated as by
    ``Loaders``, and no test set is split off. With random transforms, models are evaluated on one fixed draw.

    Random transforms need ``Local.train``, which gets the items themselves. Otherwise they are refused, as one draw
    would be used throughout. For random augmentation of every batch set ``Dataset.augment`` to a function (x [clients,
    batch, ...], key [clients]) -> x such as ``raysim.data.augment.crop_and_flip``::

        def data():
            return dataclasses.replace(TorchDataset(train, test).load(), augment=crop_and_flip)

    Args:
        train: the training set; or a list of them, one for each client, or a mapping from clients' names to them; or a
            function without arguments that returns one of these; or a function from a client's id to its training set.
        test: the test set, in any of these forms; or the share of every client's training examples to hold out. With a
            function of the client, only as many clients contribute as give 10,000 examples.
        clients: for one training set, the client of each example, [n], integers or words; None for no natural clients.
            For a function of the client, the number of clients, whose ids count from 0, or a list of their ids.
        classes: number of classes, if the examples that are read at the start may lack some.
        normalize: standardise bytes.
        x: key of the input, if items are dictionaries; several are passed to the network by name. None for all others
            that hold numbers.
        y: key of the target; None for "label", "labels", "target", "targets" or "y".
        sizes: length of each client's training set, or one for all, if ``train`` is a function of the client. None
            calls it once for each client at the start, to ask for ``len``.

    Paper: Paszke et al., PyTorch: An Imperative Style, High-Performance Deep Learning Library, 2019,
    https://arxiv.org/abs/1912.01703
    """

    train: Annotated[Any, Opaque]
    test: Annotated[Any, Opaque] = 0.2
    clients: Annotated[Any, Opaque] = None
    classes: Count | None = None
    normalize: bool = True
    x: str | tuple[str, ...] | None = None
    y: str | None = None
    sizes: Count | tuple[Count, ...] | None = None

    def __hash__(self) -> int:
        return hash(type(self))  # lists and mappings of data sets have no hash

    def check(self) -> None:
        """Require map-style data sets, and clients that fit them."""
        if isinstance(self.x, tuple) and not (self.x and all(key.isidentifier() for key in self.x)):
            raise ConfigError(
                f"TorchDataset.x must name arguments of the network's forward, got {list(self.x)}. Write a single "
                "input without a list."
            )
        if not is_dataset_factory(self.test) and not (isinstance(self.test, float) and 0 < self.test < 1):
            if isinstance(self.test, (int, float, type(None))):
                raise ConfigError(
                    f"TorchDataset.test must be a Dataset, or a share between 0 and 1, got {self.test}."
                )
            ClientSets.datasets_and_names("test", self.test)
        if self._is_lazy:
            number = len(self._client_ids())
            if isinstance(self.sizes, tuple) and len(self.sizes) != number:
                raise ConfigError(f"TorchDataset.sizes has {len(self.sizes)} numbers for {number} clients.")
        elif self.sizes is not None or (is_dataset_factory(self.test) and needs_argument(self.test)):
            what = "sizes" if self.sizes is not None else "test as a function of the client"
            raise ConfigError(f"TorchDataset.{what} needs a function of the client as TorchDataset.train.")
        elif not is_dataset_factory(self.train):
            self._check_clients(*ClientSets.datasets_and_names("train", self.train))

    def load(self) -> Dataset:
        """Read every item once; or, of a function of the client, the test set and a few others."""
        return self._load(ItemReader(self._training_sets(), self.x, self.y), None)

    def _load(self, reader: ItemReader, original_n: np.ndarray | None) -> Dataset:
        """Make the data set. ``original_n`` is the result of ``find_originals`` for a function of the client."""
        sets, names = reader.sets, reader.sets.names
        client_n = sets.owners() if self.clients is None or names is not None else np.asarray(self.clients)
        if isinstance(self.test, float):
            tester, (trains_n, tests_n) = reader, self._split_train_test(sets, client_n, original_n)
        else:
            tester, trains_n = (
                ItemReader(self._test_sets(), reader.keys.x, reader.keys.y),
                np.arange(len(client_n)),
            )
            tests_n = np.arange(tester.sets.start_N[-1])
        owner_n, client_n = client_n, client_n[trains_n]
        read_n = trains_n[lazy_rows.sample_example_positions(client_n)] if self._is_lazy else trains_n
        (x, y, inputs), (x_test, y_test, others) = reader.read(read_n), tester.read(tests_n)
        if others != inputs:
            raise DataError(f"TorchDataset: train has the inputs {inputs}, but test has {others}.")
        own = client_n if names is None and self.clients is not None else None
        train = RawExamples(x, y, lambda i: sets.place(read_n[i]), own)
        test = RawExamples(x_test, y_test, lambda i, at_n=tests_n: tester.sets.place(at_n[i]))
        if isinstance(self.test, float) and not self._is_lazy:
            item_n = np.concatenate([trains_n, tests_n])
            train, test, order_n = redraw_with_copies_together(train, test, self.test, owner_n[item_n])
            trains_n, tests_n = np.split(item_n[order_n], [len(train.x)])
            client_n = owner_n[trains_n]
        elif isinstance(self.test, float) and original_n is None:
            sample = JoinedRows(x, x_test), np.concatenate([y, y_test])
            original_n = find_originals_on_demand(reader.read, len(owner_n), sample, is_run_private())
            if original_n is not None:
                return self._load(reader, original_n)
        classes = self.classes or (lazy_rows.count_classes(train, test) if self._is_lazy else None)
        made = make_dataset(
            "TorchDataset",
            train,
            test,
            classes=classes,
            normalize=self.normalize,
            inputs=inputs,
            is_drawn=isinstance(self.test, float),
        )
        if self._is_lazy:
            made = lazy_rows.with_lazy_training_rows(made, reader, trains_n)
        if names is not None:
            owners = () if isinstance(names, range) else [str(name) for name in names]
            made = dataclasses.replace(made, groups=client_n, owners=owners, sorts_owners=False)
        columns = {} if reader.keys.y is None else {reader.keys.y: "y_train"}
        items = OwnItems.of(made, trains_n, reader, tester)
        tests = OwnTests.of(made, dataclasses.replace(items, reader=tester, at_n=tests_n))
        return dataclasses.replace(made, items=items, test_items=tests, columns=columns)

    @property
    def _is_lazy(self) -> bool:
        counted = isinstance(self.clients, (int, np.integer))
        return is_dataset_factory(self.train) and (counted or needs_argument(self.train))

    def _client_ids(self) -> Sequence[Any]:
        """Return the arguments of a function of the client."""
        ids = self.clients.tolist() if hasattr(self.clients, "tolist") else self.clients
        ids = range(ids) if type(ids) is int else ids
        if isinstance(ids, range) and ids and ids == range(len(ids)):
            return ids
        if not isinstance(ids, (tuple, list, range)) or not ids or len(set(map(str, ids))) < len(ids):
            raise ConfigError(
                "TorchDataset.train is a function of the client, so TorchDataset.clients must be the number of "
                f"clients, or a list of their different ids, got {shown(self.clients)}."
            )
        return list(ids)

    def _check_clients(self, sets: Sequence[Any], names: Sequence[Any] | None) -> None:
        if self.clients is not None and names is not None:
            raise ConfigError(
                "TorchDataset.train has a data set for each client, so leave TorchDataset.clients out."
            )
        if self.clients is not None:
            to_owner_ids(
                self.clients, len(as_map_style_dataset("TorchDataset.train", sets[0])), "TorchDataset.clients"
            )

    def _training_sets(self) -> ClientSets:
        if self._is_lazy:
            ids = self._client_ids()
            sizes = None if self.sizes is None else np.broadcast_to(self.sizes, len(ids)).astype(np.int64)
            return ClientSets("train", self.train, ids, sizes)
        sets, names = ClientSets.datasets_and_names(
            "train", call_seeded(self.train) if is_dataset_factory(self.train) else self.train
        )
        self._check_clients(sets, names)
        return ClientSets("train", sets, names)

    def _test_sets(self) -> ClientSets:
        if not is_dataset_factory(self.test):
            return ClientSets("test", *ClientSets.datasets_and_names("test", self.test))
        if not needs_argument(self.test):
            return ClientSets("test", *ClientSets.datasets_and_names("test", call_seeded(self.test, key=1)))
        ids, sets, size = self._client_ids(), {}, 0
        for client in lazy_rows.shuffle_clients_for_test(len(ids)).tolist():
            data = call_seeded(self.test, ids[client], key=int(streams.key("test", client)))
            if len(data := as_map_style_dataset(f"TorchDataset.test({ids[client]!r})", data)):
                sets[client], size = data, size + len(data)
            if size >= lazy_rows.TESTS:
                break
        if not sets:
            raise DataError("TorchDataset.test has no items for any client.")
        return ClientSets("test", [sets[c] for c in sorted(sets)], [ids[c] for c in sorted(sets)])

    def _split_train_test(
        self, sets: ClientSets, client_n: np.ndarray, original_n: np.ndarray | None
    ) -> tuple[np.ndarray, np.ndarray]:
        """Return the positions to train on and to test on."""
        if not self._is_lazy:
            return split_train_test(client_n, len(client_n), self.test)
        tested_n = lazy_rows.draw_test_clients(sets.sizes_N, self.test)[client_n]
        if original_n is None:
            some_n = np.flatnonzero(tested_n)
            tests_n = some_n[split_train_test(client_n[some_n], len(some_n), self.test)[1]]
        else:  # copies follow their original, whichever client has them
            tests_n = split_train_test(client_n, len(client_n), self.test, original_n=original_n)[1]
            tests_n = tests_n[tested_n[original_n[tests_n]]]
        return np.delete(np.arange(len(client_n)), tests_n), tests_n
