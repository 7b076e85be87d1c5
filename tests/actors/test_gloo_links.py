"""The ends of direct connections, on the loopback interface, with strangers and silent peers."""

import contextlib
import os
import socket
import struct
import threading
import time

import psutil
import pytest
import torch

from raysim._actors import gloo_links
from raysim._actors.gloo_links import LinkError, NodeLink, Unproven


@pytest.fixture
def ends():
    made = []

    def make(size, **more):
        made.extend(NodeLink(rank, size, "127.0.0.1", 600, **more) for rank in range(size))
        return made[-size:]

    yield make
    for link in made:
        link.abort()


def connect(links):
    entries, replies = {}, [({}, False)]
    while not all(is_done for _, is_done in replies):
        replies = [link.meet(entries) for link in links]
        entries = {key: value for known, _ in replies for key, value in known.items()}


def listening():
    return {each.laddr.port for each in psutil.Process().net_connections() if each.status == "LISTEN"}


def knock(stack, ports, message):
    callers = [stack.enter_context(socket.create_connection(("127.0.0.1", port), 5)) for port in ports]
    for caller in callers:
        caller.sendall(message)
    return callers


def two_that_listen(ends):
    before, links = listening(), ends(2)
    while len(listening() - before) < 2:
        time.sleep(0.01)
    return links, listening() - before


@pytest.mark.slow
def test_a_stranger_in_a_peer_s_place_is_found_out(ends, monkeypatch):
    """gloo knows a peer by a small number. Whoever sends it first is taken for that peer."""
    monkeypatch.setattr(gloo_links, "PATIENCE", 2.0)
    links, ports = two_that_listen(ends)
    with contextlib.ExitStack() as stack:
        strangers = [each for number in range(2) for each in knock(stack, ports, struct.pack("q", number))]
        time.sleep(0.2)
        with pytest.raises(Unproven):
            connect(links)
        with pytest.raises(LinkError):
            links[0].spread(torch.ones(100_000), [1]).result(30)
        heard = 0
        for stranger in strangers:
            stranger.settimeout(0.2)
            with contextlib.suppress(OSError):
                heard += len(stranger.recv(1 << 20))
    assert 0 < heard < 200  # gloo's offers to send and receive a proof


def test_a_stray_client_disturbs_nothing(ends):
    links, ports = two_that_listen(ends)
    with contextlib.ExitStack() as stack:
        knock(stack, ports, b"GET /health HTTP/1.1\r\n\r\n")
        connect(links)
        links[0].spread(torch.arange(9.0), [1])
        assert links[1].spread(torch.zeros(9), [1]).result(30).tolist() == list(range(9))


@pytest.mark.slow
def test_a_wait_lasts_until_a_node_is_known_to_be_lost(ends, monkeypatch):
    monkeypatch.setattr(gloo_links, "PATIENCE", 1.0)
    monkeypatch.setattr(gloo_links, "WATCH", 0.05)
    is_lost = threading.Event()
    links = ends(3, is_lost=is_lost.is_set)
    connect(links)
    waiting, queued = (links[1].spread(torch.zeros(9), [1, 2]) for _ in range(2))
    time.sleep(1.5)
    assert not waiting.done()
    is_lost.set()
    for transfer in (waiting, queued):
        with pytest.raises(LinkError, match="a node was lost"):
            transfer.result(10)


def one_connection(link):
    return socket.socket(fileno=os.dup(next(iter(link._sockets._ends))))


class Deadlocked:
    """gloo after a write has failed while its own thread wanted the same lock: no call returns."""

    def __init__(self, group):
        self.group, self.released = group, threading.Event()

    def recv(self, *_):
        self.released.wait()
        raise RuntimeError("released")

    send = recv


@pytest.mark.slow
@pytest.mark.parametrize("stuck", [0, 2], ids=["head", "node"])
def test_a_deadlock_of_gloo_after_a_break_fails_the_transfers_of_all_ends(ends, monkeypatch, stuck):
    monkeypatch.setattr(gloo_links, "WATCH", 0.05)
    links = ends(4)
    connect(links)
    gloo = links[stuck]._group = Deadlocked(links[stuck]._group)
    transfers = [link.spread(torch.ones(100_000), [1, 2, 3]) for link in links]
    queued = links[stuck].post({}, [1])
    with one_connection(links[stuck]) as connection:
        connection.shutdown(socket.SHUT_RDWR)
    assert all(isinstance(each.exception(20), LinkError) for each in [*transfers, queued])
    gloo.released.set()


@pytest.mark.slow
def test_a_break_in_the_middle_of_a_message_fails_its_transfer(ends, monkeypatch):
    monkeypatch.setattr(gloo_links, "WATCH", 0.05)
    monkeypatch.setattr(gloo_links, "count_slices_per_node", lambda *_: 1)
    head, node = links = ends(2)
    connect(links)
    sent, got = torch.ones(50_000_000), torch.zeros(50_000_000)
    with one_connection(node) as connection:
        coming = node.spread(got, [1])
        head.spread(sent, [1])
        while not got[0]:
            time.sleep(0.0001)
        connection.shutdown(socket.SHUT_RDWR)
    # On a busy machine the message may have arrived before the break.
    assert isinstance(coming.exception(20), LinkError) or got.equal(sent)


@pytest.mark.parametrize("lazy", ["0", "1"])
def test_an_abort_reaches_an_end_while_both_wait(ends, monkeypatch, lazy):
    monkeypatch.setenv("TORCH_GLOO_LAZY_INIT", lazy)
    head, node = links = ends(2)
    connect(links)
    waiting, _ = head.post({}, [1]), node.post({}, [0])
    time.sleep(0.2)
    node.abort()
    assert isinstance(waiting.exception(20), LinkError)


def test_an_abort_leaves_other_connections_open(ends):
    aborted, kept = ends(2), ends(2)
    connect(aborted)
    connect(kept)
    waiting = aborted[1].spread(torch.zeros(9), [1])
    aborted[0].abort()
    assert isinstance(waiting.exception(20), LinkError)
    kept[0].spread(torch.ones(9), [1])
    assert kept[1].spread(torch.zeros(9), [1]).result(20).equal(torch.ones(9))
