"""Networks that are no functions of their weights and inputs."""

import torch
from torch import nn
from torch.nn import functional as F


class Net(nn.Module):
    """Two linear layers with any function between them."""

    def __init__(self, between=lambda self, h: h.tanh(), **layers):
        super().__init__()
        self.a, self.b, self.between = nn.Linear(6, 8), nn.Linear(8, 3), between
        for name, layer in layers.items():
            setattr(self, name, layer)

    def forward(self, x):
        return self.b(self.between(self, self.a(x)))


class Attention(nn.Module):
    """Six features as six tokens, and a layer of attention."""

    def __init__(self, layer, attend):
        super().__init__()
        self.embed, self.layer, self.out, self.attend = nn.Linear(1, 8), layer, nn.Linear(8, 3), attend

    def forward(self, x):
        return self.out(self.attend(self, self.embed(x.unsqueeze(-1))).mean(1))


def attention(p=0.5, weights=True):
    layer = nn.MultiheadAttention(8, 2, dropout=p, batch_first=True)
    return Attention(layer, lambda self, h: self.layer(h, h, h, need_weights=weights)[0])


def encoder(batch_first):
    layer = nn.TransformerEncoderLayer(8, 2, 16, batch_first=batch_first)
    turned = lambda self, h: self.layer(h.transpose(0, 1)).transpose(0, 1)
    return Attention(layer, (lambda self, h: self.layer(h)) if batch_first else turned)


def scaled_dot_product(self, h):
    return F.scaled_dot_product_attention(h, h, h, dropout_p=0.3 if self.training else 0.0)


def one_dropout_under_two_names():
    dropout = nn.Dropout(0.5)
    return nn.Sequential(nn.Linear(6, 8), dropout, nn.Linear(8, 8), dropout, nn.Linear(8, 3))


def frozen_statistics():
    norm = nn.BatchNorm1d(8)
    norm.running_mean.copy_(torch.linspace(-1, 1, 8))
    norm.running_var.copy_(torch.linspace(0.5, 2, 8))
    return nn.Sequential(nn.Linear(6, 8), norm.eval(), nn.GELU(), nn.Linear(8, 3))


RIGHT = {
    "functional dropout": lambda: Net(lambda self, h: F.dropout(h, 0.9, self.training)),
    "dropout in place": lambda: Net(lambda self, h: F.dropout(h, 0.5, self.training, inplace=True)),
    "channels dropped": lambda: Net(lambda self, h: self.d(h[:, :, None])[..., 0], d=nn.Dropout1d(0.5)),
    "channels of images and volumes dropped": lambda: Net(
        lambda self, h: self.e(self.d(h.view(-1, 4, 2, 1))[..., None]).flatten(1),
        d=nn.Dropout2d(0.3),
        e=nn.Dropout3d(0.3),
    ),
    "alpha dropout": lambda: Net(lambda self, h: self.d(h), d=nn.AlphaDropout(0.5)),
    "random slopes": lambda: Net(lambda self, h: self.d(h), d=nn.RReLU()),
    "layer dropped": lambda: Net(lambda self, h: h * h.new_empty((len(h), 1)).bernoulli_(0.7)),
    "noise": lambda: Net(lambda self, h: h + torch.randn_like(h) if self.training else h),
    "noise for all": lambda: Net(lambda self, h: h + torch.randn(8) if self.training else h),
    "one dropout used twice": lambda: Net(lambda self, h: self.d(self.d(h).relu()), d=nn.Dropout(0.5)),
    "one dropout under two names": one_dropout_under_two_names,
    "Gumbel softmax": lambda: Net(lambda self, h: F.gumbel_softmax(h) if self.training else h),
    "encoder, sequence first": lambda: encoder(batch_first=False),
    "encoder, batch first": lambda: encoder(batch_first=True),
    "recurrent dropout": lambda: Net(
        lambda self, h: self.r(h[:, :, None])[0].mean(-1), r=nn.GRU(1, 4, 2, dropout=0.3, batch_first=True)
    ),
    "attention": attention,
    "attention without weights": lambda: attention(weights=False),
    "scaled dot product": lambda: Attention(nn.Identity(), scaled_dot_product),
    "keeps its activations": lambda: Net(lambda self, h: setattr(self, "last", h) or h.tanh()),
    "keeps the size of its batch": lambda: Net(lambda self, h: setattr(self, "size", len(h)) or h.tanh()),
    "frozen statistics": frozen_statistics,
}
