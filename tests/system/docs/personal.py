"""docs/personal.md: the baselines are measured by the clients' models, and the submodel is narrow."""


def check(page, folder):
    for name, prefix in {"FedAvg": "server", "fine-tuned": "tuned", "alone": "own", "FedRep": "own"}.items():
        last = page["methods"][name].run(None).metrics.iloc[-1]
        assert last["client_accuracy_mean"] == last[f"{prefix}_accuracy_mean"]
    assert len(next(page["small"].parameters())) == 8
