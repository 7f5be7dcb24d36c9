"""An application that works until its standard input closes, with whichever release of the client it is given.

    workload.py NAME ENDPOINTS TOKEN

It prints a line after each round. Any failed operation or wrong answer ends it with an exception.
"""

import select
import sys

import quorate


def main() -> None:
    name, endpoints, token = sys.argv[1:]
    with quorate.connect(endpoints, token=token, timeout=60, connect_timeout=30) as db:
        carts, strong = db.bucket("carts"), db.bucket("strong")
        rounds, fence = 0, 0
        while not select.select([sys.stdin], [], [], 0.02)[0]:
            key = f"{name} {rounds}"
            carts.put(key, key)
            assert carts.get(key).value == key.encode()
            strong.put(key, key, context=quorate.Context.ABSENT)
            assert strong.increment(name) == rounds + 1
            with strong.lock("lock", ttl=300, wait=120) as lock:
                assert lock.token > fence
                fence = lock.token
                # Two holders would lose one of these updates.
                found = carts.get("under the lock")
                carts.put("under the lock", str(int(found.value) + 1), context=found.context)
            update_data_types(carts, name, rounds)
            carts.ranking("rounds").add(name, 1)
            assert dict(carts.ranking("rounds").top(10))[name] == rounds + 1
            rounds += 1
            print(rounds, flush=True)


def update_data_types(bucket: quorate.Bucket, name: str, rounds: int) -> None:
    """All applications share these keys, so each client reads what the other releases wrote."""
    bucket.counter("counter").add(1)
    assert bucket.counter("counter").get() > rounds
    bucket.map("map").increment(name, 1)
    assert bucket.map("map").get()[name] == rounds + 1
    members = bucket.set("set")
    members.add(f"{name} {rounds}")
    members.remove(f"{name} {rounds - 1}")
    bucket.touch("set", ttl=3600)
    assert [member for member in members.get() if member.startswith(name)] == [f"{name} {rounds}"]
    bucket.map(name).increment("count", 1)
    assert bucket.map(name).get() == {"count": 1}
    bucket.map(name).delete()


main()
