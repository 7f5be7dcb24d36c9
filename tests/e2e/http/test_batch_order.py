"""The lines of a batch that have the same key take effect in their order."""

import json
import random

from calls import ask
from cluster import Cluster


def test_a_batch_with_repeated_keys_matches_a_sequential_model():
    draw, model, lines, expected = random.Random(1), {}, [], []
    for number in range(600):
        operation = draw.choice(["put", "put", "get", "get", "delete"])
        key = draw.choice(["a", "b", "c", f"once-{number}"])
        lines.append({"op": operation, "key": key} | ({"value": str(number)} if operation == "put" else {}))
        expected.append(model.get(key, []) if operation == "get" else [])
        if operation != "get":
            model[key] = [str(number)] if operation == "put" else []
    with Cluster(nodes=3) as cluster:
        body = "\n".join(map(json.dumps, lines)).encode()
        response = ask(cluster.nodes[0], "POST", "/v1/batch?level=quorum&timeout=60s", body)
    results = [json.loads(line) for line in response.body.splitlines()]
    assert [result for result in results if "error" in result] == []
    found = [result["siblings"] if result.get("found") else [] for result in results]
    assert [[sibling["value"] for sibling in siblings] for siblings in found] == expected
