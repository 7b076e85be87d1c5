"""Double DQN with a target network, and a replay memory and a step count that a client keeps."""

# ruff: noqa: NPY002 (people draw from the global generator)
import copy
import random
from collections import deque, namedtuple

import numpy as np
import torch
from torch import nn
from torch.nn import functional as F

Transition = namedtuple("Transition", "state action reward next_state done")


class Corridor:
    def reset(self):
        self.x = np.random.uniform(-0.5, 0.5)
        self.t = 0
        return np.array([self.x, 0], np.float32)

    def step(self, action):
        self.x += 0.3 * (2 * action - 1)
        self.t += 1
        return np.array([self.x, self.t / 6], np.float32), -abs(self.x), self.t == 6


def Net():
    return nn.Sequential(nn.Linear(2, 8), nn.ReLU(), nn.Linear(8, 2))


def optimize(policy_net, target_net, optimizer, memory):
    batch = Transition(
        *(torch.as_tensor(np.array(part)) for part in zip(*random.sample(memory, 4), strict=True))
    )
    with torch.no_grad():
        best = policy_net(batch.next_state).argmax(1, keepdim=True)
        target = batch.reward.float() + 0.9 * target_net(batch.next_state).gather(1, best)[:, 0] * ~batch.done
    loss = F.smooth_l1_loss(policy_net(batch.state).gather(1, batch.action[:, None])[:, 0], target)
    optimizer.zero_grad()
    loss.backward()
    optimizer.step()


def train(policy_net, client, num_episodes=2):
    memory = client.state.setdefault("memory", deque(maxlen=20))
    target_net = copy.deepcopy(policy_net).eval()
    optimizer = torch.optim.AdamW(policy_net.parameters(), 1e-2, amsgrad=True)
    env = Corridor()
    returns = []
    for _ in range(num_episodes):
        state, done, total = env.reset(), False, 0
        while not done:
            steps = client.state["steps"] = client.state.get("steps", 0) + 1
            if random.random() < 0.9**steps:
                action = random.randrange(2)
            else:
                action = policy_net(torch.from_numpy(state)).argmax().item()
            next_state, reward, done = env.step(action)
            memory.append(Transition(state, action, reward, next_state, done))
            state = next_state
            total += reward
            if len(memory) >= 4:
                optimize(policy_net, target_net, optimizer, memory)
            if steps % 5 == 0:
                target_net.load_state_dict(policy_net.state_dict())
        returns.append(total)
    return {"reward": np.mean(returns), "memory": len(memory)}


@torch.no_grad()
def test(policy_net):
    env = Corridor()
    returns = np.zeros(3)
    for episode in range(3):
        state, done = env.reset(), False
        while not done:
            state, reward, done = env.step(policy_net(torch.from_numpy(state)).argmax().item())
            returns[episode] += reward
    return {"reward": returns.mean(), "reward_std": returns.std()}
