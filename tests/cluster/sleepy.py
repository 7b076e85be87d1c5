"""Rules whose rounds take their time by sleeping, so that two cores can stand for four machines."""

import os
import time

import raysim as rs


class Sleeps:
    def round(self, clients, server):
        begin = time.time()
        time.sleep(float(os.environ["RAYSIM_TEST_SLEEP"]))
        after = super().round(clients, server)
        with open(os.environ["RAYSIM_TEST_MARK"], "a") as file:
            file.write(f"{begin} {time.time()} {os.getpid()}\n")
        return after


class Averaging(Sleeps, rs.rules.Averaging):
    pass


class FedProx(Sleeps, rs.rules.FedProx):
    pass


class Scaffold(Sleeps, rs.rules.Scaffold):
    pass
