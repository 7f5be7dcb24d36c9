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
            rounds += 1
            print(rounds, flush=True)


main()
