"""Sessions, the catalogue, best sellers, rate limits and browsing history."""

import secrets
import threading
import time

from quorate import Client, Feed, codecs

SESSION = 1800
HISTORY = 100


class Store:
    def __init__(self, db: Client) -> None:
        self.sessions = db.bucket("sessions", codec=codecs.text)
        self.rates = db.ensure_bucket("rates", conflict_rule="strong")
        skus = db.ensure_bucket("skus", conflict_rule="strong", feed="1h", codec=codecs.json)
        self.catalogue = skus.group("all")
        self.sales = db.bucket("sales").ranking("all")
        self.views = db.bucket("views", codec=codecs.text, ttl=30 * 24 * 3600)
        self.cache: dict[str, object] = {}
        changes = skus.changes(existing=False)
        changes.start()
        threading.Thread(target=self._follow, args=[changes], daemon=True).start()

    def login(self, user: str) -> str:
        token = secrets.token_urlsafe()
        self.sessions.put(token, user, ttl=SESSION)
        return token

    def session(self, token: str) -> str | None:
        return self.sessions.get_value(token, renew=SESSION)

    def logout(self, token: str) -> None:
        self.sessions.delete(token)

    def put_product(self, sku: str, product: dict[str, object]) -> None:
        self.catalogue.put(sku, product)

    def products(self, prefix: str, after: str, limit: int) -> dict[str, object]:
        page = self.catalogue.list(prefix=prefix, start=f"{after}\0", limit=limit, values=True)
        return {item.key.decode(): item.found.value for item in page.items if item.found}

    def sold(self, sku: str, count: int) -> None:
        self.sales.add(sku, count)

    def top(self) -> list[tuple[str, int]]:
        return self.sales.top(10)

    def rank(self, sku: str) -> int | None:
        return self.sales.rank(sku)

    def allow(self, who: str, limit: int) -> bool:
        return self.rates.increment(f"{who}:{int(time.time() // 60)}", ttl=120) <= limit

    def viewed(self, user: str, sku: str) -> None:
        self.views.group(user).put(f"{time.time_ns()}:{sku}", sku)
        self.views.group(user).trim(keep_last=HISTORY)

    def history(self, user: str) -> list[str]:
        page = self.views.group(user).list(reverse=True, limit=HISTORY, values=True)
        return [item.found.value for item in page.items if item.found]

    def product(self, sku: str) -> object:
        if product := self.cache.get(sku) or self.catalogue.get_value(sku):
            self.cache.setdefault(sku, product)  # keeps what the feed has stored during the read
        return product

    def _follow(self, changes: Feed[object]) -> None:
        for change in changes:
            if change.kind == "reset":
                self.cache.clear()
            elif change.kind in ("put", "delete"):
                self.cache[change.key.decode()] = change.value
