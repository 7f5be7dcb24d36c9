"""A change that takes access away succeeds only once every member enforces it."""

import json
from http import HTTPStatus

from calls import ask, bearer, wait_until
from cluster import Node
from region_clusters import Regions

EXIT_MAYBE_APPLIED = 7
UNCONFIRMED = "the change is stored, but n3 has not confirmed it"


def accepts(node: Node, token: str) -> bool:
    return ask(node, "GET", "/v1/users", headers=bearer(token)).status != HTTPStatus.UNAUTHORIZED


def test_a_revocation_names_the_members_that_have_not_confirmed_it() -> None:
    with Regions() as world:
        ring = world.start("eu", 3)
        first, second, absent = ring.nodes
        root = ring.credentials["token"] = ring.run("auth add root --operator").strip()
        wait_until(lambda: all(not accepts(node, "root.guess") for node in ring.nodes))
        tokens = {name: ring.run(f"auth add {name} --read a,b").strip() for name in ("ann", "bob", "eve", "joe")}
        wait_until(lambda: all(accepts(node, token) for node in ring.nodes for token in tokens.values()))
        ring.run("auth remove joe")
        assert not any(accepts(node, tokens["joe"]) for node in ring.nodes)

        with absent.frozen():
            response = ask(first, "DELETE", "/v1/users/eve", headers=bearer(root))
            absent.kill()
        problem = json.loads(response.body)
        assert (response.status, problem["maybe_applied"]) == (HTTPStatus.GATEWAY_TIMEOUT, True)
        assert UNCONFIRMED in problem["detail"]

        ann = json.loads(ring.run("auth grant ann --write a --output json"))["user"]["tokens"][0]["name"]
        ring.run("auth method ann any")
        for line in ("method ann token", "revoke ann --read b", f"remove-token ann {ann}", "remove bob"):
            assert UNCONFIRMED in ring.run(f"auth {line}", code=EXIT_MAYBE_APPLIED), line
        assert not any(accepts(node, token) for node in (first, second) for token in tokens.values())

        absent.start()
        absent.wait()
        wait_until(lambda: not any(accepts(absent, token) for token in tokens.values()))
