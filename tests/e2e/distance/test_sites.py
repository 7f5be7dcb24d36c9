"""The simulated network that tests of distant sites rely on."""

import socket
import time

import pytest
from distant_sites import Sites


def test_packets_between_sites_are_delayed_and_lost_during_a_cut() -> None:
    with Sites(["eu", "us"], round_trip_ms=100) as sites:
        with sites.inside("us"):
            receiver = socket.socket(type=socket.SOCK_DGRAM)
        with receiver, sites.inside("eu"), socket.socket(type=socket.SOCK_DGRAM) as sender:
            receiver.bind((sites.host("us", 2), 0))
            receiver.settimeout(0.3)
            sites.cut("us")
            sender.sendto(b"lost", receiver.getsockname())
            with pytest.raises(TimeoutError):
                receiver.recv(100)
            receiver.settimeout(120)
            # Waits for a relay that has not run meanwhile.
            sites.cut("us")
            sites.heal()
            sent = time.monotonic()
            sender.sendto(b"delayed", receiver.getsockname())
            assert receiver.recv(100) == b"delayed"
            assert time.monotonic() - sent >= 0.05
