"""Simulated time: computing and transfer times of clients, their availability, and the end of each round.

devices.py                Devices: the user's settings for speeds, links and availability
base_classes.py           base classes of the plug-ins in raysim/devices
device_checks.py          checks that the devices suit the rule, local training and clients
client_times.py           the durations of each client's tasks and messages
server_link.py            delays at the server's link; fair_bandwidth_sharing.py shares a link among messages
ring_collective_times.py  all-reduce and all-gather on a ring
steps_by_client_speed.py  numbers of local steps by speed
round_clock.py            the clock of a round of a synchronous rule
group_server_clocks.py    the times at the servers of groups, in exchanges on two levels
in_flight_clients.py      the queue of working clients of an asynchronous rule; async_task_sampling.py draws their
                          random numbers

``_coordinator/rounds/steps_and_deadlines.py`` decides which clients are late, by the waiting rules in
``devices/waiting.py``.
"""
