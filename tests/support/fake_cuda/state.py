"""The rehearsed GPU: its memory, and what has been asked of it."""

from collections import Counter
from dataclasses import dataclass, field

CONTEXT = 500 << 20
"""Bytes that the driver takes for a process."""


@dataclass
class Counts:
    """What a program asks of a GPU. At a wait the host stops until all that was launched is done."""

    launched: Counter = field(default_factory=Counter)
    waited: Counter = field(default_factory=Counter)
    moved: Counter = field(default_factory=Counter)  # bytes that each operation has read and written
    convolutions: Counter = field(default_factory=Counter)  # by all that decides how cuDNN computes one
    sent: int = 0  # copies from the host
    failures: int = 0  # allocations that found no room

    @property
    def launches(self):
        return self.launched.total()

    @property
    def bytes_outside_convolutions(self):
        return sum(size for name, size in self.moved.items() if "convolution" not in name)

    @property
    def waits(self):
        return self.waited.total()


@dataclass
class State:
    """Sizes are in bytes."""

    count: int = 0
    name: str = "Rehearsal GPU"
    capability: tuple = (8, 0)  # TF32 and bfloat16 came with 8.0
    computes: bool = True  # False makes large results zeros, to count a large network quickly
    memory: int = 24 << 30
    others: int = 0  # taken by other programs
    fraction: float = 1.0  # torch's limit for this process
    live: int = 0
    peak: int = 0
    reserved: int = 0  # live, or freed and kept in torch's cache
    most_numbers: int = 2**31 - 1  # in a tensor of a kernel with 32-bit indices
    resets: int = 0
    counts: Counts = field(default_factory=Counts)

    @property
    def free(self):
        """Bytes for further tensors: torch empties its cache before it gives up."""
        return self.memory - CONTEXT - self.others - self.live

    @property
    def unreserved(self):
        """Bytes that the driver reports as free."""
        return max(0, self.memory - CONTEXT - self.others - self.reserved)

    def has_room(self, size):
        return size <= min(self.free, self.fraction * self.memory - self.live)

    def take(self, size):
        self.live += size
        self.peak = max(self.peak, self.live)
        self.reserved = max(self.reserved, self.live)

    def give_back(self, size, resets):
        if resets == self.resets:
            self.live -= size

    def forget_tensors(self):
        """Count the device as empty. Tensors that exist stay usable, and free nothing when they go."""
        self.resets += 1
        self.live = self.peak = self.reserved = 0

    def count_again(self):
        """Start new counts, and return them."""
        self.counts = Counts()
        return self.counts


GPU = State()
