"""docs/data.md: each kind of data trains, on small files."""

import pytest

import raysim as rs
from raysim import spec
from tests.docs.samples import learns, with_fragments, write_femnist, write_photos, write_sales

MARKS = [pytest.mark.filterwarnings("ignore:server_auroc")]  # where all customers did the same


def prepare(folder):
    write_sales(folder)
    write_femnist(folder)
    write_photos(folder)
    (folder / "pets").symlink_to(folder / "photos")


def check(page, folder):
    stores = page["result"].clients.query("round == 20")
    assert sorted(stores["name"]) == sorted(f"store {s}" for s in range(50))
    assert stores["server_auroc"].mean() > 0.8
    assert page["outputs"] == 2
    learns(page["mine"].replaced(rounds=2, evaluation=rs.Evaluation()))
    learns(page["femnist"].replaced(rounds=2))

    learns(page["listed"])
    learns(page["many"])

    on_photos = page["sales"].replaced(
        data=page["photos"], evaluation=rs.Evaluation(), rounds=2, model=rs.models.Linear()
    )
    assert on_photos.load()[1].number == 2
    (augmented,) = with_fragments("data", on_photos, "augment")
    assert augmented.replaced({"data.layout": "client/class"}).run(None).status == "finished"

    own = rs.Simulation.from_yaml((folder / "own_data.yaml").read_text())
    assert spec.own_parts(own)
    assert len(own.load()[0].x_train) == 500
    learns(own)
