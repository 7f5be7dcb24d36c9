"""Bucket management beside a node that is too slow for the client's quick survey."""

import threading

from conftest import NODE_SETTINGS

import quorate
from quorate.testing import LocalCluster


def test_a_change_of_options_waits_for_a_slow_node_and_its_repeat_does_not() -> None:
    with LocalCluster(3, settings=NODE_SETTINGS) as cluster, quorate.connect(cluster.endpoints, timeout=600) as db:
        # Connects to every node: one that does not complete a handshake counts as down, not as slow.
        for key in range(50):
            db.put(str(key), "value", level="all")
        db.ensure_bucket("other", feed="1d")
        resumed = threading.Event()

        def resume() -> None:
            resumed.set()
            cluster.resume(2)

        cluster.pause(2)
        timer = threading.Timer(5, resume)
        timer.start()
        db.ensure_bucket("menu", feed="1d")
        has_waited = resumed.is_set()
        timer.join()
        assert has_waited

        cluster.pause(2)
        repeat = threading.Thread(target=db.ensure_bucket, args=["menu"], kwargs={"feed": "1d"})
        repeat.start()
        repeat.join(120)
        is_waiting = repeat.is_alive()
        cluster.resume(2)
        repeat.join()
        assert not is_waiting
