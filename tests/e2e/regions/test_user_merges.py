"""Concurrent changes of users grant nothing that no region granted."""

import pytest
from region_clusters import Region, Regions, wait_for

import quorate


def concurrently(one: Region, first: str, other: Region, second: str) -> str:
    """Runs a command in each region while the other is down. Returns the output of the first."""
    other.kill()
    output = one.run(first)
    one.kill()
    other.revive()
    other.run(second)
    one.revive()
    return output.strip()


def refusal(region: Region, token: str | None) -> str:
    try:
        region.connect(token=token).put("key", "value")
    except quorate.UnauthenticatedError as error:
        return str(error)
    return ""


def test_operators_who_remove_each_other_leave_a_closed_cluster_that_can_be_recovered(world: Regions) -> None:
    regions = eu, us = world.linked(eu=1, us=1)
    ann = eu.credentials["token"] = eu.run("auth add ann --operator").strip()
    bob = us.credentials["token"] = eu.run("auth add bob --operator").strip()
    wait_for(lambda: "bob" in us.run("auth list", code=None))
    concurrently(eu, "auth remove bob", us, "auth remove ann")
    # Not with puts: a client whose token is revoked just after it has connected reports a connection error.
    wait_for(lambda: not any(each.run("auth list", code=None) for each in regions))
    wait_for(lambda: all("auth recover" in refusal(each, token) for each in regions for token in (ann, bob, None)))

    assert "directory is in use" in us.run("auth recover root --data", us.nodes[0].data, code=1)
    us.kill()
    root = eu.credentials["token"] = us.run("auth recover root --data", us.nodes[0].data).strip()
    us.revive()
    wait_for(lambda: not refusal(eu, root))
    assert refusal(eu, ann)
    eu.run("auth disable --yes")
    wait_for(lambda: not refusal(us, None))


def test_a_new_token_lacks_a_concurrent_grant_until_it_is_repeated(world: Regions) -> None:
    eu, us = world.linked(eu=1, us=1)
    eu.credentials["token"] = us.credentials["token"] = eu.run("auth add root --operator").strip()
    old = eu.run("auth add shop --read carts").strip()
    wait_for(lambda: "shop" in us.run("auth list"))
    new = concurrently(eu, "auth token shop", us, "auth grant shop --write carts")
    wait_for(lambda: "quorate auth grant shop" in eu.run("status", code=None))
    eu.connect(token=old).bucket("carts").put("key", "old")
    carts = eu.connect(token=new).bucket("carts")
    with pytest.raises(quorate.ForbiddenError):
        carts.put("key", "new")
    assert carts.get_value("key") == b"old"
    eu.run("auth grant shop --write carts")
    carts.put("key", "new")
