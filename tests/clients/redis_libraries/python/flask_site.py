"""A site with its sessions in Redis. The arguments are the URL of Redis and the port to serve."""

import sys

from flask import Flask, session
from flask_session import Session
from redis import Redis

app = Flask(__name__)
app.config.update(SESSION_TYPE="redis", SESSION_REDIS=Redis.from_url(sys.argv[1]), PERMANENT_SESSION_LIFETIME=600)
Session(app)


@app.post("/login")
def login():
    session["user"] = "ada"
    app.session_interface.regenerate(session)
    return ""


@app.post("/logout")
def logout():
    session.clear()
    return ""


@app.get("/user")
def user():
    return session.get("user", "anonymous")


if __name__ == "__main__":
    app.run("127.0.0.1", int(sys.argv[2]))
