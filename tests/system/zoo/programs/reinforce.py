"""An actor and a critic that learn to walk to the origin. There is no data set."""

import random

import numpy as np
import torch
from torch import nn


class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.actor = nn.Linear(1, 2)
        self.critic = nn.Linear(1, 1)
        self.saved = []

    def act(self, position):
        state = torch.tensor([position])
        policy = torch.distributions.Categorical(logits=self.actor(state))
        action = policy.sample()
        self.saved.append((policy.log_prob(action), self.critic(state)[0]))
        return action.item()


def episode(model):
    model.saved.clear()
    position = random.uniform(-1, 1)
    rewards = []
    for _ in range(4):
        position += 0.2 if model.act(position) else -0.2
        rewards.append(-abs(position))
    return rewards


def train(model, episodes=3):
    optimizer = torch.optim.Adam(model.parameters(), 0.01)
    for _ in range(episodes):
        rewards = episode(model)
        loss = 0.0
        for t, (log_prob, value) in enumerate(model.saved):
            advantage = sum(rewards[t:]) - value
            loss = loss + advantage**2 - log_prob * advantage.detach()
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
    return {"reward": sum(rewards)}


def test(model):
    return {"reward": np.mean([sum(episode(model)) for _ in range(3)])}
