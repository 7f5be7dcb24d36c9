"""Drives each shop in examples/shop with 50 parallel clients while nodes are killed, and checks exact results.

No request is repeated: one node is down at a time, so the shop has to answer all of them.
"""

import fcntl
import http.client
import itertools
import json
import os
import signal
import socket
import subprocess
import sys
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from urllib.parse import quote

import pytest
from cluster import ROOT, WAIT_SECONDS, Cluster, free_port

import quorate

pytestmark = pytest.mark.long

SHOPS = ROOT / "examples/shop"
CLIENTS = 50
COUPONS_PER_MINUTE = 5
HISTORY = 100
STOCK = 250
SCALE = float(os.environ.get("QUORATE_PROOF", "1"))
SKUS = [f"{kind}-{number:02}" for kind in ("cup", "tea", "thé") for number in range(4)]


class Shop:
    def __init__(self, port):
        self.port = port

    def request(self, method, path, body=None, token=None, timeout=WAIT_SECONDS):
        headers = {"Content-Type": "application/json"} | ({"Authorization": f"Bearer {token}"} if token else {})
        with closing(http.client.HTTPConnection("127.0.0.1", self.port, timeout=timeout)) as connection:
            connection.request(method, quote(path, safe="/?&="), None if body is None else json.dumps(body), headers)
            answer = connection.getresponse()
            return answer.status, answer.read()

    def status(self, *request, **options):
        return self.request(*request, **options)[0]

    def call(self, *request, **options):
        status, body = self.request(*request, **options)
        assert status in (200, 201, 204), (request, status, body)
        return json.loads(body) if status == 200 or body.startswith(b"{") else None

    def login(self, user):
        return self.call("POST", "/session", {"user": user})["token"]


@pytest.fixture(scope="module", params=["python", "typescript"])
def start(request):
    """Starts a shop, on a cluster of its own if there is no URL."""
    folder = SHOPS / request.param
    command = [sys.executable, "app.py"]
    if request.param == "typescript":
        command = ["npm", "start", "--silent"]
        install_node_packages(folder, request)

    @contextmanager
    def running(url=None):
        port = free_port()
        variables = {name: value for name, value in os.environ.items() if name != "QUORATE_URL"}
        variables |= {"PORT": str(port)} | ({"QUORATE_URL": url} if url else {})
        with subprocess.Popen(command, cwd=folder, env=variables, process_group=0) as process:
            try:
                wait_until(lambda: process.poll() is not None or is_listening(port))
                assert process.poll() is None, "the shop did not start"
                yield Shop(port)
            finally:
                with suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)

    return running


def install_node_packages(folder, request):
    if not os.environ.get("QUORATE_NODE_PACKAGE"):
        pytest.skip("needs Node and the built package in QUORATE_NODE_PACKAGE (tests/support/build-node)")
    # The runner's job for this folder takes the same lock, because `npm ci` deletes node_modules.
    lock = os.open(folder, os.O_RDONLY)
    request.addfinalizer(lambda: os.close(lock))
    fcntl.flock(lock, fcntl.LOCK_EX)
    subprocess.run(["npm", "ci", "--silent", "--no-audit", "--no-fund"], cwd=folder, check=True)


def is_listening(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def wait_until(condition):
    deadline = time.monotonic() + WAIT_SECONDS
    while not condition():
        assert time.monotonic() < deadline, "the condition never held"
        time.sleep(0.1)


def test_without_a_url_the_shop_starts_a_cluster_and_refuses_bad_requests(start):
    with start() as shop:
        token = shop.login("ann")
        assert shop.call("GET", "/cart", token=token) == {}
        assert shop.call("GET", "/best-sellers") == shop.call("GET", "/history", token=token) == []
        assert shop.status("GET", "/products/tea") == 404
        assert shop.call("GET", "/products/tea/rank") == {"rank": None}
        assert [shop.status("GET", "/cart", token=bad) for bad in (None, "unknown")] == [401, 401]
        assert [shop.status("POST", "/cart", {"sku": "tea", "count": n}, token) for n in (0, 1001)] == [422, 422]
        assert shop.status("GET", "/products?limit=101") == 422
        assert shop.status("PUT", f"/users/{'a' * 2000}", {"email": "ann@example.com"}) == 422


def test_an_address_has_one_account_and_a_checkout_happens_wholly_and_once(start):
    with start() as shop:
        ann, old, new = shop.login("ann"), {"email": "ann@example.com"}, {"email": "ann@example.org"}
        assert shop.status("PUT", "/account", old, ann) == 404
        assert [shop.status("PUT", f"/users/{name}", old) for name in ("ann", "bob")] == [201, 409]
        assert shop.status("PUT", "/users/ann", new) == 409
        assert [shop.status("PUT", "/account", new, ann) for _ in range(2)] == [204, 204]
        assert shop.status("PUT", "/users/bob", old) == 201
        assert shop.status("PUT", "/account", {"email": "Ann@example.com"}, ann) == 409

        assert shop.status("PUT", "/orders/b", token=ann) == 409
        for sku, count in (("cup", 1), ("tea", 3)):
            shop.call("POST", "/stock", {"sku": sku, "count": 2})
            shop.call("POST", "/cart", {"sku": sku, "count": count}, ann)
        status, body = shop.request("PUT", "/orders/b", token=ann)
        assert (status, json.loads(body)) == (409, {"detail": "sold out: tea"})
        assert shop.call("POST", "/stock", {"sku": "tea", "count": 1}) == {"stock": 3}
        shop.call("PUT", "/orders/b", token=ann)
        shop.call("POST", "/cart", {"sku": "cup", "count": 1}, ann)
        shop.call("PUT", "/orders/b", token=ann)
        assert shop.call("GET", "/cart", token=ann) == {"cup": 1}
        shop.call("PUT", "/orders/a", token=ann)
        assert [shop.status("PUT", f"/orders/{order}/payment", token=ann) for order in "bc"] == [204, 404]
        orders = [(order["id"], order["status"], order["items"]) for order in shop.call("GET", "/orders", token=ann)]
        assert orders == [("a", "unpaid", {"cup": 1}), ("b", "paid", {"cup": 1, "tea": 3})]
        assert [shop.call("GET", f"/overdue{query}")["count"] for query in ("", "?seconds=0")] == [0, 1]


def test_results_are_exact_while_nodes_are_killed(start):
    with Cluster(3) as cluster:
        url = f"quorate://{cluster.endpoints}?timeout=30s"
        # The second shop only reads, so its cache learns of changes through its feed alone.
        with start(url) as shop, start(url) as other:
            for sku in SKUS:
                shop.call("PUT", f"/products/{sku}", {"name": sku, "price": 0})
                assert other.call("GET", f"/products/{sku}")["price"] == 0
            family = shop.login("family")
            customers = [Customer(shop, number, family) for number in range(CLIENTS)]
            shop_during_kills(cluster, customers)
            check_totals(shop, family, customers, Counter())
            for customer in customers[: len(SKUS)]:
                wait_until(lambda c=customer: other.call("GET", f"/products/{SKUS[c.number]}")["price"] == c.rounds)
            check_long_history(shop)


def test_a_large_catalogue_and_history_stay_exact_while_nodes_are_killed(start):
    sales = Counter({f"item-{number:07}": 1 + number % 97 for number in range(round(100_000 * SCALE))})
    views = [f"item-{number:07}" for number in range(max(2 * HISTORY, round(50_000 * SCALE)))]
    with Cluster(3) as cluster:
        url = f"quorate://{cluster.endpoints}?timeout=30s"
        with quorate.connect(url, level="quorum") as db:
            catalogue = db.ensure_bucket("skus", conflict_rule="strong", codec=quorate.codecs.json).group("all")
            history = db.bucket("views").group("collector")
            load(catalogue.put, {sku: {"name": sku, "price": 0} for sku in [*SKUS, *sales]})
            load(db.bucket("sales").ranking("all").add, sales)
            # The leading zero sorts these views before the timestamps of either shop.
            load(history.put, {f"0:{sku}": sku for sku in views})
            with start(url) as shop:
                family, collector = shop.login("family"), shop.login("collector")

                def check_history(down):
                    # The second node misses the trim, and is part of every quorum while the third is down.
                    if down is cluster.nodes[1]:
                        shop.call("POST", "/history", {"sku": SKUS[0]}, collector, timeout=5 * WAIT_SECONDS)
                        views[:] = [*views, SKUS[0]][-HISTORY:]
                    assert shop.call("GET", "/history", token=collector) == views[::-1][:HISTORY]
                    assert history.count() == len(views)

                customers = [Customer(shop, number, family) for number in range(CLIENTS)]
                shop_during_kills(cluster, customers, check_history)
                check_totals(shop, family, customers, sales)


def load(write, entries):
    with ThreadPoolExecutor(CLIENTS) as pool:
        list(pool.map(write, entries.keys(), entries.values()))


def shop_during_kills(cluster, customers, while_down=lambda node: None):
    for sku in ("kettle", "lid"):
        customers[0].shop.call("POST", "/stock", {"sku": sku, "count": STOCK})
    stop = threading.Event()
    with ThreadPoolExecutor(CLIENTS) as pool:
        futures = [pool.submit(customer.shop_until, stop) for customer in customers]

        def wait_for_requests():
            goal = sum(customer.rounds for customer in customers) + CLIENTS
            wait_until(lambda: sum(each.rounds for each in customers) >= goal or any(f.done() for f in futures))

        try:
            for node in cluster.nodes:
                wait_for_requests()
                node.kill()
                while_down(node)
                wait_for_requests()
                node.start()
                for each in cluster.nodes:
                    each.wait()
                    each.wait_for_peers(len(cluster.nodes) - 1)
        finally:
            stop.set()
        for future in futures:
            future.result()


class Customer:
    """Checks its own cart, history and logouts as it goes, and records its part of the shared results."""

    def __init__(self, shop, number, family):
        self.shop, self.number, self.family = shop, number, family
        self.rounds = 0
        self.cart, self.bought = Counter(), Counter()
        self.views, self.names, self.coupons, self.orders = [], [], [], []

    def shop_until(self, stop):
        while not stop.is_set():
            token = self.shop.login(f"user-{self.number}")
            sku = SKUS[(self.number * self.rounds + self.number) % len(SKUS)]
            self.fill_cart(token, sku)
            self.browse(token, sku)
            self.compete(sku)
            self.buy()
            self.shop.call("DELETE", "/session", token=token)
            assert self.shop.status("GET", "/session", token=token) == 401
            self.rounds += 1

    def fill_cart(self, token, sku):
        self.shop.call("POST", "/cart", {"sku": sku, "count": 2}, token)
        self.cart[sku] += 2
        if self.rounds % 3 == 2:
            removed = min(self.cart)
            self.shop.call("DELETE", f"/cart/{removed}", token=token)
            del self.cart[removed]
        assert self.shop.call("GET", "/cart", token=token) == self.cart

    def browse(self, token, sku):
        self.shop.call("POST", "/history", {"sku": sku}, token)
        self.views.insert(0, sku)
        assert self.shop.call("GET", "/history", token=token) == self.views[:HISTORY]
        if self.number < len(SKUS):
            own = SKUS[self.number]
            self.shop.call("PUT", f"/products/{own}", {"name": own, "price": self.rounds + 1})
        elif self.number % 10 == 0:
            assert list_products(self.shop, "t", 3) == [each for each in SKUS if each.startswith("t")]

    def compete(self, sku):
        """Writes the keys that all customers write."""
        item = {"sku": sku, "count": self.number + 1}
        self.shop.call("POST", "/cart", item, self.family)
        self.shop.call("POST", "/sales", item)
        self.bought[sku] += item["count"]
        profile = {"email": f"{self.number}-{self.rounds}@example.com"}
        status = self.shop.status("PUT", f"/users/name-{self.rounds}", profile)
        assert status in (201, 409)
        if status == 201:
            self.names.append(self.rounds)
        began = minute()
        status = self.shop.status("POST", "/coupons", token=self.family)
        assert status in (201, 429)
        self.coupons.append((began, minute(), status == 201))

    def buy(self):
        """Orders two products that all customers want, until they are sold out."""
        token = self.shop.login(f"buyer-{self.number}-{self.rounds}")
        for sku in ("kettle", "lid"):
            self.shop.call("POST", "/cart", {"sku": sku, "count": 1}, token)
        status = self.shop.status("PUT", "/orders/1", token=token)
        assert (status, self.shop.call("GET", "/cart", token=token)) in [(204, {}), (409, {"kettle": 1, "lid": 1})]
        self.orders.append(status == 204)


def minute():
    return int(time.time() // 60)


def list_products(shop, prefix, limit):
    skus = []
    while page := shop.call("GET", f"/products?prefix={prefix}&limit={limit}" + (f"&after={skus[-1]}" if skus else "")):
        assert len(page) <= limit and all(product["name"] == product["sku"] for product in page)
        skus += [product["sku"] for product in page]
    return skus


def check_totals(shop, family, customers, earlier_sales):
    bought = sum((customer.bought for customer in customers), Counter())
    assert shop.call("GET", "/cart", token=family) == bought
    check_ranking(shop, bought + earlier_sales)

    names = sorted(name for customer in customers for name in customer.names)
    assert names == list(range(max(customer.rounds for customer in customers)))

    orders = [is_placed for customer in customers for is_placed in customer.orders]
    assert sum(orders) == min(STOCK, len(orders)) == shop.call("GET", "/overdue?seconds=0")["count"]
    for sku in ("kettle", "lid"):
        assert shop.call("POST", "/stock", {"sku": sku, "count": 1}) == {"stock": STOCK - sum(orders) + 1}

    # A request that was in flight when a minute ended may have counted in either minute.
    coupons = [coupon for customer in customers for coupon in customer.coupons]
    for now in {each for began, ended, _ in coupons for each in (began, ended)}:
        surely = [is_granted for began, ended, is_granted in coupons if began == now == ended]
        maybe = [is_granted for began, ended, is_granted in coupons if began <= now <= ended]
        assert sum(surely) <= COUPONS_PER_MINUTE
        assert sum(maybe) >= min(COUPONS_PER_MINUTE, len(surely))

    assert list_products(shop, "", 100 if earlier_sales else 5) == sorted([*SKUS, *earlier_sales])
    assert list_products(shop, "tea", 100) == [sku for sku in SKUS if sku.startswith("tea")]
    assert list_products(shop, "none", 5) == []


def check_ranking(shop, sales):
    """A ranking is exact only once its owners agree, so this waits for the restarted node to catch up."""
    order = sorted(sales, key=lambda sku: (-sales[sku], sku))
    wait_until(lambda: shop.call("GET", "/best-sellers") == [[sku, sales[sku]] for sku in order[:10]])
    ranks = {sku: {"rank": order.index(sku) + 1} for sku in [*SKUS, *order[::-1000]]}
    wait_until(lambda: {sku: shop.call("GET", f"/products/{sku}/rank") for sku in ranks} == ranks)


def check_long_history(shop):
    token = shop.login("collector")
    views = list(itertools.islice(itertools.cycle(SKUS), HISTORY + 1))
    for sku in views:
        shop.call("POST", "/history", {"sku": sku}, token)
    assert shop.call("GET", "/history", token=token) == views[:0:-1]
