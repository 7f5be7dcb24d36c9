"""What the backup tests share: the command, and data to back up."""

import json
import os
import re
import subprocess
import time
from urllib.request import ProxyHandler, build_opener

from cluster import WAIT_SECONDS, binary


class Command:
    """The `quorate` command for one cluster, or for none. It inherits no credentials, endpoints or proxies."""

    def __init__(self, cluster=None, **variables):
        self.variables = {"QUORATE_OUTPUT": "json", **variables}
        if cluster:
            self.variables["QUORATE_URL"] = f"quorate://{cluster.endpoints}?timeout=60s"

    def start(self, line, *arguments):
        command = [binary(), *line.split(), *map(os.fspath, arguments)]
        pipe = subprocess.PIPE
        return subprocess.Popen(command, env=self.variables, stdin=pipe, stdout=pipe, stderr=pipe, text=True)

    def run(self, line, *arguments, code=0, stdin=""):
        """Returns standard output, or standard error if a failure is expected."""
        print(time.strftime("%X"), line)
        with self.start(line, *arguments) as process:
            out, err = process.communicate(stdin)
        assert process.returncode == code, f"{line}: {err}{out}"
        return err if code else out

    def __call__(self, line, *arguments):
        return json.loads(self.run(line, *arguments))

    def dump(self, options=""):
        """The records, without regard to their order or that of siblings."""
        records = [json.loads(line) for line in self.run(f"kv dump {options}").splitlines()]
        return sorted(json.dumps(record | {"values": sorted(record.get("values", []))}) for record in records)

    def fill(self, keys, value_bytes=100):
        self.run("kv load - --level quorum", stdin=lines(keys, value_bytes))


def lines(keys, value_bytes=100):
    return "".join(f'{{"key":"{key}","value":"{str(key).ljust(value_bytes, "v")}"}}\n' for key in range(keys))


def metric(node, name):
    with build_opener(ProxyHandler({})).open(f"{node.url}/metrics") as response:
        found = re.search(rf"^{name}\S* (\S+)", response.read().decode(), re.MULTILINE)
    return found and float(found[1])


def wait_until(holds):
    deadline = time.monotonic() + WAIT_SECONDS
    while not holds():
        assert time.monotonic() < deadline
        time.sleep(0.005)
