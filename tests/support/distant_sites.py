"""Distant sites on one machine: network namespaces with a delay between them, each of which can be cut off.

Each site has a TUN device, and a relay process forwards packets between the devices after the delay, so the kernel
needs no netem. The namespaces have no names and no route to the host's network, and disappear with their processes.
Needs Linux, root and iproute2.
"""

from __future__ import annotations

import fcntl
import os
import select
import struct
import subprocess
import sys
import time
from collections import deque
from collections.abc import Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Self
from unittest import SkipTest

from cluster import Cluster, Node

# Host H of site S is 10.88.S.H.
NETWORK = "10.88"
# Where S of the destination is in an IPv4 header.
SITE_OFFSET = 18
# Large packets keep the relay's CPU use low, and a long queue keeps a busy machine from dropping them.
MTU = 16_000
QUEUE_PACKETS = 10_000

DEVICE = "wan"
TUNSETIFF = 0x4004_54CA
IFF_TUN_NO_PI = 0x1001
OWN_NAMESPACE = "/proc/thread-self/ns/net"


class Unavailable(SkipTest):
    """This machine can't create the sites. pytest reports the test as skipped, with the reason."""


class Sites:
    """Sites that are `round_trip_ms` apart, inside a `with` block. Traffic within a site is not delayed."""

    def __init__(self, names: Sequence[str], round_trip_ms: float) -> None:
        self.names = list(names)
        self.round_trip_ms = round_trip_ms
        self._namespaces: dict[str, int] = {}
        # Packets pass only between sites on the same side.
        self._sides = dict.fromkeys(names, 0)

    def __enter__(self) -> Self:
        with ExitStack() as stack:
            try:
                devices = [self._create(name, stack) for name in self.names]
            except OSError as error:
                raise Unavailable(f"needs root, network namespaces, /dev/net/tun and iproute2: {error}") from error
            # A process, because a thread would wait for the caller's GIL.
            command = [sys.executable, __file__, str(self.round_trip_ms / 2000), *map(str, devices)]
            self._relay = stack.enter_context(
                subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, pass_fds=devices, bufsize=0)
            )
            self._apply_sides()
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self._stack.close()

    def host(self, site: str, number: int = 1) -> str:
        """One of a site's IP addresses, from 1 to 254."""
        return f"{NETWORK}.{self.names.index(site)}.{number}"

    @contextmanager
    def inside(self, site: str) -> Iterator[None]:
        """Moves this thread to a site. Sockets, threads and processes that it creates meanwhile stay there."""
        with _restoring_namespace():
            os.setns(self._namespaces[site], os.CLONE_NEWNET)
            yield

    def cut(self, *sites: str) -> None:
        """Silently drops all further packets between these sites and the others."""
        self._sides |= dict.fromkeys(sites, max(self._sides.values()) + 1)
        self._apply_sides()

    def heal(self) -> None:
        """Reconnects all sites."""
        self._sides = dict.fromkeys(self.names, 0)
        self._apply_sides()

    def _add_namespace(self, site: str, stack: ExitStack) -> None:
        with _restoring_namespace():
            os.unshare(os.CLONE_NEWNET)
            self._namespaces[site] = os.open(OWN_NAMESPACE, os.O_RDONLY)
            stack.callback(os.close, self._namespaces[site])

    def _create(self, site: str, stack: ExitStack) -> int:
        """Creates a site's namespace, and returns its TUN device."""
        self._add_namespace(site, stack)
        with self.inside(site):
            device = os.open("/dev/net/tun", os.O_RDWR)
            stack.callback(os.close, device)
            fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", DEVICE.encode(), IFF_TUN_NO_PI))
        self._configure(site)
        return device

    def _configure(self, site: str) -> None:
        self._ip(
            site,
            "link set lo up",
            f"link set {DEVICE} mtu {MTU} txqueuelen {QUEUE_PACKETS} up",
            f"address add {self.host(site)}/16 dev {DEVICE}",
            f"route add local {self.host(site, 0)}/24 dev lo",
        )

    def _ip(self, site: str, *commands: str) -> None:
        with self.inside(site):
            subprocess.run(["ip", "-batch", "-"], input="\n".join(commands), text=True, check=True)

    def _apply_sides(self) -> None:
        assert self._relay.stdin and self._relay.stdout
        self._relay.stdin.write(" ".join(map(str, self._sides.values())).encode() + b"\n")
        assert self._relay.stdout.read(1), "the relay has exited"


class BridgedSites(Sites):
    """Sites without a delay, and with one cut at a time. The kernel forwards their packets, which costs little CPU."""

    def __init__(self, names: Sequence[str]) -> None:
        super().__init__(names, round_trip_ms=0)

    def __enter__(self) -> Self:
        with ExitStack() as stack:
            try:
                for name in ("switch", *self.names):
                    self._add_namespace(name, stack)
                self._ip("switch", "link add side0 up type bridge", "link add side1 up type bridge")
            except OSError as error:
                raise Unavailable(f"needs root, network namespaces and iproute2: {error}") from error
            for name in self.names:
                peer = f"{DEVICE} netns /proc/{os.getpid()}/fd/{self._namespaces[name]}"
                self._ip("switch", f"link add name {name} mtu {MTU} up type veth peer name {peer}")
                self._configure(name)
            self._apply_sides()
            self._stack = stack.pop_all()
        return self

    def _apply_sides(self) -> None:
        self._ip("switch", *(f"link set dev {name} master side{side}" for name, side in self._sides.items()))


class SiteNode(Node):
    """A node at a site. Its addresses are reachable only inside `Sites.inside`."""

    def __init__(
        self, name: str, folder: Path, program: Path | None, sites: Sites, site: str, *, tls: bool = False
    ) -> None:
        super().__init__(name, folder, program, tls=tls, host=sites.host(site))
        self.site = site
        # With TLS too, because clients at other sites connect before there are users.
        self.settings["insecure"] = True
        self._sites = sites

    def network(self) -> AbstractContextManager[None]:
        return self._sites.inside(self.site)


class SiteCluster(Cluster):
    """One ring with `nodes[site]` nodes at each site, named eu1, eu2, us1 and so on. A node's zone is its site."""

    def __init__(
        self,
        sites: Sites,
        nodes: Mapping[str, int],
        settings: Mapping[str, object] | None = None,
        *,
        program: Path | None = None,
    ) -> None:
        super().__init__(0)
        self._placed = [
            SiteNode(f"{site}{number + 1}", self.folder, program, sites, site)
            for site, count in nodes.items()
            for number in range(count)
        ]
        members = [{"name": node.name, "address": node.address, "zone": node.site} for node in self._placed]
        for node in self._placed:
            node.settings |= {"cluster.members": members, **(settings or {})}
        self.nodes.extend(self._placed)

    def endpoints_at(self, site: str) -> str:
        """The addresses of a site's nodes, as `QUORATE_ENDPOINTS` takes them."""
        return ",".join(node.address for node in self._placed if node.site == site)


@contextmanager
def _restoring_namespace() -> Iterator[None]:
    with open(OWN_NAMESPACE, "rb") as original:
        # Fails now if there would be no way back.
        os.setns(original.fileno(), os.CLONE_NEWNET)
        try:
            yield
        finally:
            os.setns(original.fileno(), os.CLONE_NEWNET)


def _relay(delay_seconds: float, devices: Sequence[int]) -> None:
    """Forwards packets until standard input closes. Each line of input lists the side that each site is on."""
    in_flight: deque[tuple[float, int, bytes]] = deque()
    sides = [0] * len(devices)
    control = sys.stdin.fileno()
    while True:
        timeout = max(0.0, in_flight[0][0] - time.monotonic()) if in_flight else None
        for source in select.select([control, *devices], [], [], timeout)[0]:
            data = os.read(source, MTU)
            if source == control:
                if not data:
                    return
                sides = list(map(int, data.split()))
                print(flush=True)
            elif data[0] >> 4 == 4:
                site = data[SITE_OFFSET]
                if site < len(devices) and sides[site] == sides[devices.index(source)]:
                    in_flight.append((time.monotonic() + delay_seconds, devices[site], data))
        while in_flight and in_flight[0][0] <= time.monotonic():
            _, device, packet = in_flight.popleft()
            os.write(device, packet)


if __name__ == "__main__":
    with suppress(KeyboardInterrupt):
        _relay(float(sys.argv[1]), [int(device) for device in sys.argv[2:]])
