"""Flask-Session, as the site in this folder uses it."""

from flask_site import app

browser, redis = app.test_client(), app.config["SESSION_REDIS"]
assert browser.get("/user").text == "anonymous"
browser.post("/login")
assert browser.get("/user").text == "ada"
(first,) = redis.keys()
assert 0 < redis.ttl(first) <= 600

browser.post("/login")
(second,) = redis.keys()
assert second != first and browser.get("/user").text == "ada"

browser.post("/logout")
assert browser.get("/user").text == "anonymous"
assert redis.keys() == []
