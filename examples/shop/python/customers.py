"""Accounts, carts, stock and orders. They are in strong buckets, so one transaction can change several of them."""

import time

from quorate import UNCHANGED, Client, ConditionError, codecs


class Customers:
    def __init__(self, db: Client) -> None:
        self.db = db
        self.users, self.emails, self.carts, self.stock = (
            db.ensure_bucket(name, conflict_rule="strong", codec=codecs.json)
            for name in ("users", "emails", "carts", "stock")
        )
        due, latest = {"due": ["status", "at"]}, {"latest": ["at"]}
        self.orders = db.ensure_bucket(
            "orders", conflict_rule="strong", codec=codecs.json, indexes=due, group_indexes=latest
        )

    def register(self, user: str, email: str) -> None:
        txn = self.db.transaction().put(self.users, user, {"email": email}, if_absent=True)
        txn.put(self.emails, email, user, if_absent=True).commit()

    def change_email(self, user: str, email: str) -> bool:
        old = self.users.get(user)
        if old and old.value["email"] != email:
            txn = self.db.transaction().put(self.users, user, {"email": email}, context=old.context)
            txn.put(self.emails, email, user, if_absent=True).delete(self.emails, old.value["email"]).commit()
        return old is not None

    def cart_add(self, user: str, sku: str, count: int) -> None:
        self.carts.group(user).increment(sku, count)

    def cart_remove(self, user: str, sku: str) -> None:
        self.carts.group(user).delete(sku)

    def cart(self, user: str) -> dict[str, int]:
        return {line.key.decode(): line.value for line in self.carts.group(user).iterate(values=True)}

    def restock(self, sku: str, count: int) -> int:
        return self.stock.increment(sku, count)

    def checkout(self, user: str, order: str) -> bool:
        """Turns the cart into the order, unless the cart is empty. Returns whether the order exists."""
        cart, orders = self.carts.group(user), self.orders.group(user)
        lines = {line.key.decode(): line.found for line in cart.iterate(values=True) if line.found}
        # Checked after the cart, which an earlier request for this order may just have emptied.
        if (is_placed := orders.exists(order)) or not lines:
            return is_placed
        items = {sku: line.value for sku, line in lines.items()}
        txn = self.db.transaction()
        txn.put(orders, order, {"items": items, "status": "unpaid", "at": time.time()}, if_absent=True)
        for sku, line in lines.items():
            txn.delete(cart, sku, context=line.context).increment(self.stock, sku, -line.value, minimum=0)
        try:
            txn.commit()
        except ConditionError as error:
            if error.index > 0:  # Otherwise a concurrent request has placed this order.
                raise
        return True

    def pay(self, user: str, order: str) -> bool:
        paid = self.orders.group(user).update(order, lambda old: old[0] | {"status": "paid"} if old else UNCHANGED)
        return paid.value is not None

    def latest_orders(self, user: str) -> list[dict[str, object]]:
        page = self.orders.group(user).index("latest").list(reverse=True, limit=20)
        return [{"id": order.key.decode(), **order.value} for order in page.items]

    def count_overdue(self, seconds: int) -> int:
        return self.orders.index("due").count("unpaid", end=time.time() - seconds)
