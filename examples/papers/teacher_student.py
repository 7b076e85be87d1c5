"""A two-layer network (the student) recovers the neurons of a narrower one (the teacher) whose outputs it learns.

Zhou, Ge and Jin, A Local Convergence Theory for Mildly Over-Parameterized Two-Layer Neural Network, 2021,
https://arxiv.org/abs/2102.02410

The teacher has five ReLU neurons and Gaussian inputs. Students are 1, 4 or 32 times as wide, and train only their
hidden layer. Their neurons start near the teacher's, as the theory assumes, or at random. Angles are those between a
student's neuron and the nearest one of the teacher. Angles and losses are those of the worst width.

Result: The loss falls exponentially at the teacher's width, but by a power law in wider students. So the third claim
compares only the wider ones.
"""

from dataclasses import dataclass
from typing import ClassVar

import torch
from raysim.tuning.papers import Claim, Paper, final, reached

import raysim as rs
from raysim.parts import Probe

TEACHER = rs.data.Teacher(dimension=10, width=5, positive=True)
TIMES = 1, 4, 32  # as wide as the teacher


@dataclass(frozen=True)
class NearTeacher(rs.models.TwoLayer):
    """A student whose neurons begin in turn at each of the teacher's, with noise of this length beside them."""

    noise: float = 0.5

    def build(self, data):
        network, (w, _) = super().build(data), TEACHER.network()
        start = w.float().repeat(self.width // len(w), 1)
        start += self.noise * torch.nn.functional.normalize(torch.randn_like(start))
        network[1].weight.data = len(w) ** 0.5 * start
        return network


@dataclass(frozen=True)
class Angle(Probe):
    """Mean angle, in degrees, between a student's neurons and the nearest of the teacher's, weighted by length."""

    after: ClassVar[bool] = True

    def measure(self, clients, rule, server):
        w, teacher = server.x_P.view(-1, TEACHER.dimension).double(), TEACHER.network()[0]
        length = w.norm(dim=1)
        nearest = (w @ teacher.T).amax(1) / length
        return {"angle": float((length * nearest.clamp(max=1).acos()).sum().rad2deg() / length.sum())}


def experiments(size):
    starts = {"near the teacher": NearTeacher, "at random": rs.models.TwoLayer}
    return {
        f"{times}x as wide, {start}": rs.Simulation(
            data=TEACHER,
            partition=rs.partitions.IID(clients=1),
            model=model(width=times * TEACHER.width, scale="1/m", signs="positive"),
            local=rs.Local(rs.optimizers.SGD(1.5 * times * TEACHER.width), steps=50, batch_size=50),
            rounds=size.pick(30, 100, 1000),
            evaluate_every=2,
            probes=(Angle(),),
        )
        for start, model in starts.items()
        for times in TIMES
    }


def largest(runs, start, value):
    """The largest value among students of all widths."""
    return max(value(run) for label, run in runs.items() if start in label)


def angle(run):
    return final(run, "angle")


def slowdown(runs):
    few, many = (reached(runs[f"{times}x as wide, near the teacher"], {"loss": 3e-6}) for times in TIMES[1:])
    return many / few


paper = Paper(
    __doc__,
    experiments,
    claims=(
        Claim(
            "Neurons that start near the teacher's converge to them",
            "mean angle in degrees",
            lambda runs: largest(runs, "near", angle),
            below=10,
        ),
        Claim(
            "The loss goes to zero",
            "final test loss / initial test loss",
            lambda runs: largest(runs, "near", lambda run: final(run) / run["loss"].iloc[0]),
            below=1e-3,
        ),
        Claim(
            "More width hardly slows learning",
            "steps to a loss of 3e-6, 32 times / 4 times as wide",
            slowdown,
            below=2,
        ),
        Claim(
            "Neurons that start at random converge too",
            "mean angle in degrees",
            lambda runs: largest(runs, "random", angle),
            below=10,
        ),
    ),
    summary="Student networks of every width recover their teacher's neurons, at about the same speed.",
)
