"""Interrupts the checkout recipe after each of its calls."""

from contextlib import suppress
from itertools import count
from pathlib import Path

import pytest
from cluster import Cluster

import quorate

PAGE = Path(__file__).parents[3] / "docs/guides/cookbook.md"


class Interrupted:
    """A bucket whose user stalls after some calls while another process recovers, and then crashes or continues."""

    def __init__(self, bucket, calls, recover, crashes):
        self.bucket, self.calls, self.recover, self.crashes = bucket, calls, recover, crashes

    def __getattr__(self, name):
        def call(*arguments):
            result = getattr(self.bucket, name)(*arguments)
            self.calls -= 1
            if self.calls == 0:
                self.recover()
                if self.crashes:
                    raise InterruptedError
            return result

        return call


def recipe(db):
    names = {"db": db, "quorate": quorate}
    exec(PAGE.read_text().split("## Checkout")[1].split("```")[1].removeprefix("python"), names)
    return names


@pytest.mark.long
@pytest.mark.parametrize("crashes", [True, False])
@pytest.mark.parametrize(("cups", "left"), [(1, [3, 4]), (6, [5, 5])])
def test_an_interrupted_checkout_takes_all_of_its_stock_once_or_none(crashes, cups, left):
    with (
        Cluster(1) as cluster,
        quorate.connect(cluster.endpoints, timeout=30) as db,
        quorate.connect(cluster.endpoints, timeout=30) as other,
    ):
        buyer, recover = recipe(db), recipe(other)["recover"]
        shop, items = buyer["shop"], {"tea": 2, "cups": cups}
        for calls in count(1):
            shop.put_many({f"stock/{name}": {"left": 5, "held": {}} for name in items})
            buyer["shop"] = Interrupted(shop, calls, recover, crashes)
            with suppress(InterruptedError):
                buyer["checkout"](f"order-{calls}", items)
            assert [shop.get_value(f"stock/{name}") for name in items] == [{"left": it, "held": {}} for it in left]
            if buyer["shop"].calls > 0:
                break
