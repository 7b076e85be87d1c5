"""docs/data.md: each kind of data trains, on small files."""

import numpy as np

import raysim as rs
from raysim._experiment import config
from tests.system.docs.samples import learns, with_fragments, write_femnist, write_photos


def prepare(folder):
    write_femnist(folder)
    write_photos(folder)
    (folder / "pets").symlink_to(folder / "photos")


def check(page, folder):
    stores = page["result"].clients.query("round == 20")
    assert sorted(stores["name"]) == ["east", "north", "south", "west"]
    assert stores["server_auroc"].mean() > 0.8
    assert page["outputs"] == 2
    learns(page["mine"].replaced(rounds=2, evaluation=rs.Evaluation()))
    learns(page["femnist"].replaced(rounds=2))

    check_partitions(page)

    learns(page["listed"])
    learns(page["many"])

    on_photos = page["sales"].replaced(
        data=page["photos"], evaluation=rs.Evaluation(), rounds=2, model=rs.models.Linear()
    )
    assert on_photos.load()[1].number == 2
    (augmented,) = with_fragments("data", on_photos, "augment")
    assert augmented.replaced({"data.layout": "client/class"}).run(None).status == "finished"

    own = rs.Simulation.from_yaml((folder / "own_data.yaml").read_text())
    assert config.own_parts(own)
    assert len(own.load()[0].x_train) == 500
    learns(own)


def check_partitions(page):
    sizes, labels = {}, {}
    for name in ("iid", "dirichlet", "shards", "mixed", "unequal"):
        dataset = page[name].data.load()
        clients = page[name].split(dataset)
        sizes[name] = np.array([len(client) for client in clients])
        labels[name] = np.array([np.bincount(dataset.y_train[client], minlength=10) for client in clients])
        learns(page[name].replaced(rounds=3))
    assert all(np.ptp(sizes[name]) <= 2 for name in ("iid", "shards", "mixed"))
    assert sizes["dirichlet"].max() > 2 * sizes["dirichlet"].min()
    assert round(sizes["unequal"].max() / sizes["unequal"].min()) == 10
    commonest = {name: (labels[name].max(1) / sizes[name]).mean() for name in sizes}
    assert max(commonest["iid"], commonest["unequal"]) < 0.2
    assert min(commonest["dirichlet"], commonest["shards"], commonest["mixed"]) > 0.4
