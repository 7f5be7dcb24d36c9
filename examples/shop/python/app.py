"""The shop's HTTP routes, which ../README.md lists. All storage is in customers.py and store.py."""

import os
import secrets
from contextlib import ExitStack
from typing import Annotated, Any

import uvicorn
from customers import Customers
from fastapi import Depends, FastAPI, HTTPException, Query, Request
from fastapi.responses import JSONResponse
from fastapi.security import HTTPAuthorizationCredentials, HTTPBearer
from pydantic import BaseModel, Field
from store import Store

from quorate import ConditionError, InvalidRequestError, QuorateError, TooLargeError, connect
from quorate.testing import LocalCluster

COUPONS_PER_MINUTE = 5

# What a false condition means, by the bucket of its key.
CONFLICTS = {
    "users": "the account exists or has changed",
    "emails": "the address is taken",
    "carts": "the cart has changed",
    "stock": "sold out",
    "orders": "the order exists",
}

Name = Annotated[str, Field(min_length=1)]
Bearer = Annotated[HTTPAuthorizationCredentials, Depends(HTTPBearer())]


class Profile(BaseModel):
    email: Name


class Login(BaseModel):
    user: Name


class Product(BaseModel):
    name: str
    price: int = Field(ge=0)


class View(BaseModel):
    sku: Name


class Item(BaseModel):
    sku: Name
    count: int = Field(ge=1, le=1000)


def create_app(store: Store, customers: Customers) -> FastAPI:
    app = FastAPI(title="Shop")

    def logged_in(bearer: Bearer) -> str:
        user = store.session(bearer.credentials)
        if user is None:
            raise HTTPException(401, "log in first")
        return user

    current_user = Depends(logged_in)

    @app.exception_handler(QuorateError)
    def storage_error(request: Request, error: QuorateError) -> JSONResponse:
        is_invalid = isinstance(error, InvalidRequestError | TooLargeError)
        return JSONResponse({"detail": error.message}, 422 if is_invalid else 503)

    @app.exception_handler(ConditionError)
    def conflict(request: Request, error: ConditionError) -> JSONResponse:
        return JSONResponse({"detail": f"{CONFLICTS[error.bucket]}: {error.key!s}"}, 409)

    @app.put("/users/{name}", status_code=201)
    def register(name: str, profile: Profile) -> None:
        customers.register(name, profile.email.lower())

    @app.put("/account", status_code=204)
    def change_email(profile: Profile, user: str = current_user) -> None:
        if not customers.change_email(user, profile.email.lower()):
            raise HTTPException(404, "no such account")

    @app.post("/session", status_code=201)
    def login(body: Login) -> dict[str, str]:
        return {"token": store.login(body.user)}

    @app.get("/session")
    def session(user: str = current_user) -> dict[str, str]:
        return {"user": user}

    @app.delete("/session", status_code=204, dependencies=[current_user])
    def logout(bearer: Bearer) -> None:
        store.logout(bearer.credentials)

    @app.post("/cart", status_code=204)
    def cart_add(item: Item, user: str = current_user) -> None:
        customers.cart_add(user, item.sku, item.count)

    @app.delete("/cart/{sku}", status_code=204)
    def cart_remove(sku: str, user: str = current_user) -> None:
        customers.cart_remove(user, sku)

    @app.get("/cart")
    def cart(user: str = current_user) -> dict[str, int]:
        return customers.cart(user)

    @app.post("/stock")
    def restock(item: Item) -> dict[str, int]:
        return {"stock": customers.restock(item.sku, item.count)}

    @app.put("/orders/{order}", status_code=204)
    def checkout(order: str, user: str = current_user) -> None:
        if not customers.checkout(user, order):
            raise HTTPException(409, "the cart is empty")

    @app.put("/orders/{order}/payment", status_code=204)
    def pay(order: str, user: str = current_user) -> None:
        if not customers.pay(user, order):
            raise HTTPException(404, "no such order")

    @app.get("/orders")
    def orders(user: str = current_user) -> list[dict[str, object]]:
        return customers.latest_orders(user)

    @app.get("/overdue")
    def overdue(seconds: Annotated[int, Query(ge=0, le=10**9)] = 3600) -> dict[str, int]:
        return {"count": customers.count_overdue(seconds)}

    @app.put("/products/{sku}", status_code=204)
    def put_product(sku: str, product: Product) -> None:
        store.put_product(sku, product.model_dump())

    @app.get("/products/{sku}")
    def product(sku: str) -> Product:
        found = store.product(sku)
        if found is None:
            raise HTTPException(404, "no such product")
        return Product.model_validate(found)

    @app.get("/products")
    def products(
        prefix: str = "", after: str = "", limit: Annotated[int, Query(ge=1, le=100)] = 20
    ) -> list[dict[str, Any]]:
        page = store.products(prefix, after, limit)
        return [{"sku": sku, **Product.model_validate(found).model_dump()} for sku, found in page.items()]

    @app.post("/sales", status_code=204)
    def sold(item: Item) -> None:
        store.sold(item.sku, item.count)

    @app.get("/best-sellers")
    def best_sellers() -> list[tuple[str, int]]:
        return store.top()

    @app.get("/products/{sku}/rank")
    def rank(sku: str) -> dict[str, int | None]:
        return {"rank": store.rank(sku)}

    @app.post("/history", status_code=204)
    def viewed(view: View, user: str = current_user) -> None:
        store.viewed(user, view.sku)

    @app.get("/history")
    def history(user: str = current_user) -> list[str]:
        return store.history(user)

    @app.post("/coupons", status_code=201)
    def coupon(user: str = current_user) -> dict[str, str]:
        if not store.allow(user, COUPONS_PER_MINUTE):
            raise HTTPException(429, "try again in a minute")
        return {"code": secrets.token_hex(4)}

    return app


def main() -> None:
    with ExitStack() as stack:
        url = os.environ.get("QUORATE_URL") or stack.enter_context(LocalCluster(nodes=3)).endpoints
        port = int(os.environ.get("PORT") or 8000)
        db = connect(url, level="quorum")
        uvicorn.run(create_app(Store(db), Customers(db)), host="127.0.0.1", port=port, access_log=False)


if __name__ == "__main__":
    main()
