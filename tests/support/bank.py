"""A workload of transactions whose invariants break if one is applied in part, and the check of those invariants."""

import random
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from uuid import UUID

from cluster import WAIT_SECONDS

import quorate

BUCKETS = ("accounts", "funds", "stock", "orders", "customers")
ACCOUNTS, FUNDS, ITEMS = 60, 20, 4

# The initial value of every fund and item, and of half of the accounts.
BALANCE = 100

# Keeps the load bounded, and leaves the CPU to the test.
PAUSE_SECONDS = 0.002

OUTAGES = (quorate.UnavailableError, quorate.TimeoutError, quorate.QuorumTimeoutError, quorate.ConnectionError)


class Bank:
    """Transfers by compare-and-set and by increments, orders that create keys, and cancellations that delete them."""

    def __init__(self, db: quorate.Client) -> None:
        self.db = db
        self.accounts, self.funds, self.stock, self.orders, self.customers = map(db.bucket, BUCKETS)
        # By the name of a kind of transaction, or of an error.
        self.outcomes: Counter[str] = Counter()
        self._placed: list[str] = []
        self._changed = threading.Condition()

    def open(self) -> None:
        """Creates the buckets and their keys, without a transaction."""
        for name in BUCKETS:
            self.db.ensure_bucket(name, conflict_rule="strong")
        for bucket, count in ((self.accounts, ACCOUNTS // 2), (self.funds, FUNDS), (self.stock, ITEMS)):
            for number in range(count):
                bucket.put(str(number), str(BALANCE))

    @contextmanager
    def running(self, threads: int = 4, seed: int = 0) -> Iterator[None]:
        """Runs transactions until the end of a `with` block. Conflicts and outages are counted; other errors fail."""
        stop = threading.Event()
        with ThreadPoolExecutor(threads) as pool:
            workers = [pool.submit(self._work, random.Random(f"{seed}/{at}"), stop) for at in range(threads)]
            try:
                yield
            finally:
                stop.set()
                for worker in workers:
                    worker.result()

    def wait_for_commits(self, count: int = 5) -> None:
        """Waits until each kind of transaction has committed this many more times."""
        with self._changed:
            goals = {kind.__name__: self.outcomes[kind.__name__] + count for kind in self._kinds()}
            is_reached = self._changed.wait_for(lambda: self.outcomes >= Counter(goals), WAIT_SECONDS)
        assert is_reached, self.outcomes

    def check(self) -> None:
        """Asserts the invariants. No transactions may begin meanwhile."""
        accounts, funds, stock, orders, customers = self.contents().values()
        assert sum(map(int, accounts.values())) == ACCOUNTS // 2 * BALANCE, accounts
        assert sum(map(int, funds.values())) == FUNDS * BALANCE, funds
        assert min(map(int, [*funds.values(), *stock.values()])) >= 0, (funds, stock)
        sold = Counter(orders.values())
        assert {item: int(left) + sold[item] for item, left in stock.items()} == {
            b"%d" % item: BALANCE for item in range(ITEMS)
        }
        assert orders.keys() <= customers.keys(), "an order lacks the write that it relied on"

    def contents(self) -> dict[str, dict[bytes, bytes]]:
        """The values of each bucket."""
        return {name: {item.key: item.value for item in self.db.bucket(name).scan(values=True)} for name in BUCKETS}

    def _kinds(self) -> tuple[Callable[[random.Random], bool], ...]:
        return self._transfer, self._transfer_by_increments, self._order, self._cancel

    def _work(self, chance: random.Random, stop: threading.Event) -> None:
        while not stop.wait(PAUSE_SECONDS):
            kind = chance.choice(self._kinds())
            try:
                outcome = kind.__name__ if kind(chance) else "skipped"
            except (quorate.ConflictError, *OUTAGES) as error:
                outcome = type(error).__name__
            with self._changed:
                self.outcomes[outcome] += 1
                self._changed.notify_all()

    def _transfer(self, chance: random.Random) -> bool:
        """Deletes an account that it empties, and creates one that is missing."""
        payer, payee = map(str, chance.sample(range(ACCOUNTS), 2))
        source, target = self.accounts.get(payer), self.accounts.get(payee)
        if source is None:
            return False
        amount, transaction = min(int(source.value), chance.randint(1, 2 * BALANCE)), self.db.transaction()
        if left := int(source.value) - amount:
            transaction.put(self.accounts, payer, str(left), context=source.context)
        else:
            transaction.delete(self.accounts, payer, context=source.context)
        if target is None:
            transaction.put(self.accounts, payee, str(amount), if_absent=True)
        else:
            transaction.put(self.accounts, payee, str(int(target.value) + amount), context=target.context)
        transaction.commit()
        return True

    def _transfer_by_increments(self, chance: random.Random) -> bool:
        payer, payee = map(str, chance.sample(range(FUNDS), 2))
        amount = chance.randint(1, BALANCE // 2)
        transaction = self.db.transaction().increment(self.funds, payer, -amount, minimum=0)
        transaction.increment(self.funds, payee, amount).commit()
        return True

    def _order(self, chance: random.Random) -> bool:
        """Relies on a write outside the transaction."""
        name, item = str(UUID(int=chance.getrandbits(128))), str(chance.randrange(ITEMS))
        self.customers.put(name, "")
        transaction = self.db.transaction().put(self.orders, name, item, if_absent=True)
        transaction.increment(self.stock, item, -1, minimum=0).commit()
        with self._changed:
            self._placed.append(name)
        return True

    def _cancel(self, chance: random.Random) -> bool:
        with self._changed:
            if not self._placed:
                return False
            name = self._placed.pop(chance.randrange(len(self._placed)))
        order = self.orders.get(name)
        assert order is not None, f"the acknowledged order {name} is lost"
        transaction = self.db.transaction().delete(self.orders, name, context=order.context)
        transaction.increment(self.stock, order.value).commit()
        return True
