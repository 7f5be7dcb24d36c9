"""Suspends greenlets until their calls end, in a process that gevent has patched. Called by the native module."""

from __future__ import annotations

import sys
from importlib import import_module
from typing import Any

from quorate._native import Inbox

__all__ = ["current"]

_HUB_ATTRIBUTE = "_quorate_dispatcher"
_READABLE = 1


def current() -> Dispatcher | None:
    """Returns the dispatcher of this thread's hub, or `None` if the caller should block its thread."""
    if not sys.modules["gevent.monkey"].is_module_patched("socket"):
        return None
    gevent = sys.modules["gevent"]
    hub = gevent.get_hub()
    if gevent.getcurrent() is hub:
        # A callback of the event loop has no greenlet to suspend.
        return None
    dispatcher: Dispatcher | None = getattr(hub, _HUB_ATTRIBUTE, None)
    if dispatcher is None or dispatcher.inbox.is_inherited():
        dispatcher = Dispatcher(hub)
        setattr(hub, _HUB_ATTRIBUTE, dispatcher)
    return dispatcher


class Dispatcher:
    """Passes the answers in one hub's inbox to the greenlets that wait for them."""

    def __init__(self, hub: Any) -> None:
        self.inbox = Inbox()
        self._result_class = import_module("gevent.event").AsyncResult
        self._watcher = hub.loop.io(self.inbox.fileno(), _READABLE)
        self._waiting: dict[int, Any] = {}

    def wait(self, token: int) -> object:
        """Runs other greenlets until the call with this token has ended."""
        # The watcher is active only while somebody waits, or `gevent.wait()` would never return.
        if not self._waiting:
            self._watcher.start(self._deliver)
        result = self._waiting[token] = self._result_class()
        try:
            return result.get()
        finally:
            del self._waiting[token]
            if not self._waiting:
                self._watcher.stop()

    def _deliver(self) -> None:
        if self.inbox.is_inherited():
            # The descriptor is shared with the parent process, which must get the signal.
            self._watcher.stop()
            return
        for token, reply in self.inbox.drain():
            if token in self._waiting:
                self._waiting[token].set(reply)
