"""A ``LightningModule`` without a forward, under a ``Trainer`` with a validation loader."""

import lightning
import torch
from torch import nn
from torch.nn import functional as F
from torch.utils.data import (
    DataLoader,
)


class Net(lightning.LightningModule):
    def __init__(self, lr=1e-3):
        super().__init__()
        self.save_hyperparameters()
        self.encoder = nn.Sequential(nn.Linear(6, 3), nn.Tanh())
        self.decoder = nn.Linear(3, 6)

    def configure_optimizers(self):
        return torch.optim.Adam(self.parameters(), self.hparams.lr)

    def logged_loss(self, batch, stage):
        loss = F.mse_loss(self.decoder(self.encoder(batch["image"])), batch["image"])
        self.log(f"{stage}_loss", loss, batch_size=len(batch["image"]))
        return loss

    def training_step(self, batch, batch_idx):
        return self.logged_loss(batch, "train")

    def validation_step(self, batch, batch_idx):
        self.logged_loss(batch, "val")

    def test_step(self, batch, batch_idx):
        self.logged_loss(batch, "test")


def load_data(site, size):
    rng = torch.Generator().manual_seed(site)
    return DataLoader([{"image": image} for image in torch.rand(size, 6, generator=rng)], batch_size=4)


def new_trainer():
    return lightning.Trainer(
        max_epochs=1,
        accelerator="cpu",
        logger=False,
        enable_checkpointing=False,
        enable_progress_bar=False,
        enable_model_summary=False,
    )


def train(model, train_loader, val_loader):
    trainer = new_trainer()
    trainer.fit(model, train_loader, val_loader)
    return trainer.callback_metrics


def test(model, test_loader):
    return new_trainer().test(model, test_loader, verbose=False)
