"""Turns a step into the job that a worker runs, and checks the replies. Nothing here runs anything."""

import json
import random
import re
from itertools import batched
from typing import Any

from .cases import LIBRARIES, Case, Step
from .operations import OPERATIONS, REDIS_READS

type Job = dict[str, Any]

# Without WAIT in front, WAITAOF can stall for a second.
AWAIT_REPLICA = [["WAIT", "1", "0"], ["WAITAOF", "1", "1", "0"]]


class CaseError(Exception):
    """A case has failed or given a wrong result. The others can still run."""


def is_supported(case: Case, interface: str) -> bool:
    operation, is_serial = OPERATIONS[case.timed.operation], case.timed.in_flight == 1
    available = dict.fromkeys(LIBRARIES, operation.has_methods) | {
        "http": is_serial and bool(operation.http),
        "command": is_serial and bool(operation.command),
        "proxy": operation.is_proxied,
    }
    return interface in case.interfaces and available[interface]


class Calls:
    """The calls of a step in one turn, in the form that each kind of worker takes."""

    def __init__(self, step: Step, bucket: str, turn: str, token: str) -> None:
        self.step, self.operation = step, OPERATIONS[step.operation]
        prefix, value = step.prefix.replace("$turn", turn), value_of(step)
        self.keys = [f"{prefix}{at % (step.keys or step.calls):012}" for at in range(step.calls)]
        self.items = [f"{prefix}{at:012}" for at in range(step.items)]
        self.fields = {
            "bucket": bucket,
            "name": step.name.replace("$turn", turn),
            "prefix": prefix,
            "value": value,
            "changed": f"{value}-changed",
            "token": token,
        }

    def methods(self) -> Job:
        options = {name: getattr(self.step, name) for name in ("operation", "handle", "number", "in_flight")}
        return self.fields | options | {"keys": self.keys, "items": self.items}

    def pipelines(self, has_replicas: bool) -> list[list[list[str]]]:
        """Calls that are in flight together make one pipeline, which is the fastest way to use a Redis client."""
        batches = map("\n".join, batched(self._texts(self.operation.redis), self.step.in_flight, strict=False))
        trips = [[line.split() for line in trip.splitlines()] for batch in batches for trip in batch.split(";")]
        return [trip + AWAIT_REPLICA if has_replicas and trip[0][0] not in REDIS_READS else trip for trip in trips]

    def requests(self, timeout: str) -> Job:
        requests = []
        for request in ";".join(self._texts(self.operation.http)).split(";"):
            head, _, body = request.partition("|")
            method, path, *headers = head.split()
            path = path if path.startswith("/") else f"/v1/buckets/{self.fields['bucket']}/{path}"
            path += f"{'&' if '?' in path else '?'}timeout={timeout}"
            requests.append([method, path, dict(header.split("=") for header in headers), body])
        return {"requests": requests}

    def commands(self, program: str, options: list[str]) -> Job:
        commands, stdin = [], self._texts(self.operation.stdin)[0]
        for line in ";".join(self._texts(self.operation.command)).split(";"):
            own, separator, nested = line.partition(" -- ")
            bucket = ["--bucket", self.fields["bucket"]] if line.startswith("kv ") else []
            connection = [] if line.startswith("backup verify") else options
            commands.append([[program, *own.split(), *bucket, *connection, *(separator + nested).split()], stdin])
        return {"commands": commands}

    def check(self, replies: list[str]) -> None:
        if self.step.expect:
            pattern, count = self.step.expect
            text = "\n".join(reply.replace("\n", " ") for reply in replies)
            found, expected = len(re.findall(self._fill(pattern), text)), count * self.step.calls
            if found != expected:
                raise CaseError(f"{self.step.operation}: {found} matches of {pattern}, not {expected}: {text[:300]}")

    def _texts(self, template: str) -> list[str]:
        """One for each call."""
        text = self._fill(template).replace("$number", str(self.step.number)).replace("$items", json.dumps(self.items))
        text = re.sub(r"<([^>]*)>", lambda part: "".join(part[1].replace("$item", item) for item in self.items), text)
        return [text.replace("$key", key) for key in self.keys]

    def _fill(self, template: str) -> str:
        return re.sub(rf"\$({'|'.join(self.fields)})", lambda field: self.fields[field[1]], template)


def value_of(step: Step) -> str:
    """Random hexadecimal digits, which compress to half at best, or an order. Neither has spaces."""
    if step.lines:
        lines = [{"sku": f"sku-{at}", "count": at, "price": 420} for at in range(step.lines)]
        return json.dumps({"lines": lines}, separators=(",", ":"))
    return "v" + random.Random(1).randbytes(step.value_bytes).hex()[: step.value_bytes - 1]
