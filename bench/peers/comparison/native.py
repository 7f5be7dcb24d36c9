"""Runs the stores' own benchmark tools. They report a median latency instead of a histogram."""

import csv
import json
import resource
import subprocess
from pathlib import Path

import environment
from cases import Row
from histogram import BUCKET_BITS
from servers import ServerError
from workers import Measured, Workload

TIMEOUT_S = 180.0


def quorate_bench(program: Path, endpoints: str, workload: Workload, row: Row, seconds: float) -> Measured:
    is_get = row.operation == "get"
    command = [str(program), "bench", "--endpoints", endpoints, "--no-preload", "--timeout", "10s", "--output", "json"]
    command += ["--keys", str(workload.keys), "--value-bytes", str(workload.value_bytes), "--bucket", "native"]
    command += ["--reads", "100" if is_get else "0", "--in-flight", str(row.in_flight)]
    printed, cpu_ns = timed([*command, "--seconds", f"{seconds}s", "--warm-up", "20ms"])
    result = json.loads(printed)["measured"]
    if not result["operations"]:
        return Measured(0, round(seconds * 1e9), cpu_ns, [])
    p50_us = result["reads" if is_get else "writes"]["p50_us"]
    return measured(result["operations"], result["operations_per_second"], p50_us, cpu_ns)


def quorate_load(program: Path, endpoints: str, workload: Workload) -> None:
    size = ["--keys", str(workload.keys), "--value-bytes", str(workload.value_bytes), "--bucket", "native"]
    times = ["--seconds", "100ms", "--warm-up", "20ms", "--timeout", "10s"]
    output([str(program), "bench", "--endpoints", endpoints, *size, *times])


def valkey_benchmark(endpoints: str, workload: Workload, row: Row, connections: int, requests: int) -> Measured:
    load = ["-t", "get" if row.operation == "get" else "set", "-n", str(requests)]
    shape = ["-c", str(connections), "-P", str(row.in_flight // connections)]
    printed, cpu_ns = timed([*valkey_command(endpoints, workload), *load, *shape])
    result = next(csv.DictReader(printed.splitlines()))
    return measured(requests, float(result["rps"]), 1000 * float(result["p50_latency_ms"]), cpu_ns)


def valkey_load(endpoints: str, workload: Workload) -> None:
    load = ["-t", "set", "--sequential", "-n", str(workload.keys), "-c", "1", "-P", "100"]
    output([*valkey_command(endpoints, workload), *load])


def valkey_command(endpoints: str, workload: Workload) -> list[str]:
    host, port = endpoints.split(",")[0].split(":")
    size = ["-r", str(workload.keys), "-d", str(workload.value_bytes)]
    return [str(environment.valkey("valkey-benchmark")), "-h", host, "-p", port, *size, "--csv"]


def measured(operations: int, per_second: float, p50_us: float, cpu_ns: int) -> Measured:
    p50_ns = round(p50_us * 1000)
    shift = max(0, p50_ns.bit_length() - BUCKET_BITS - 1)
    bucket = (shift << BUCKET_BITS) + (p50_ns >> shift)
    return Measured(operations, round(operations / per_second * 1e9), cpu_ns, [(bucket, operations)])


def timed(command: list[str]) -> tuple[str, int]:
    """Returns a command's output and its CPU time in nanoseconds."""
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    printed = output(command)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return printed, round((after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime) * 1e9)


def output(command: list[str]) -> str:
    try:
        return subprocess.run(command, capture_output=True, text=True, check=True, timeout=TIMEOUT_S).stdout
    except (subprocess.CalledProcessError, subprocess.TimeoutExpired) as error:
        raise ServerError(f"{error}\n{error.stderr!s}{error.stdout!s}") from None
