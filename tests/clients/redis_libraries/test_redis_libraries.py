"""Unchanged Redis libraries work through `quorate redis`, and sites that move to it keep their users logged in.

Each program in the folders here takes a Redis URL, and fails if a result is wrong. A folder is copied to
`target/tools`, where its libraries are installed. Those of PHP and Ruby are Debian's.
"""

import functools
import os
import re
import shutil
import socket
import subprocess
import sys
from contextlib import contextmanager
from http.cookiejar import CookieJar
from itertools import count
from pathlib import Path
from urllib.request import HTTPCookieProcessor, ProxyHandler, build_opener

import pytest
from cluster import ROOT, WAIT_SECONDS, Cluster, binary, free_port
from redis_proxy import Proxy, create_buckets
from redis_server import Redis, valkey, wait_until

from runner import tools

pytestmark = pytest.mark.long

HERE = Path(__file__).parent
TOOLS = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target"), "tools/redis-libraries").resolve()

# For each folder: the shell command that installs its libraries, and the words that run a program in it.
LANGUAGES = {
    "python": ('"$PYTHON" -m venv venv && venv/bin/pip install -qr requirements.txt', ["{}/venv/bin/python"]),
    "node": ("npm ci --ignore-scripts --no-audit --no-fund", ["node"]),
    "php": ("", ["php", "-d", "zend.assertions=1", "-d", "assert.exception=1"]),
    "ruby": ("", ["ruby"]),
    "java": ("mvn -q -B dependency:copy-dependencies -DoutputDirectory=lib", ["java", "-ea", "-cp", "{}/lib/*"]),
    "go": ("GOTOOLCHAIN=local GOWORK=off go build -buildvcs=false -o redsync", []),
}

# Recent clients try CLIENT MAINT_NOTIFICATIONS when they connect, and carry on without it.
PROBE = ["client"]
# For each library: its program and arguments, and the commands that the proxy refuses.
LIBRARIES = {
    "django": ("python/django_cache.py django.core.cache.backends.redis.RedisCache", PROBE),
    "django-redis": ("python/django_cache.py django_redis.cache.RedisCache", PROBE),
    "flask-session": ("python/flask_sessions.py", PROBE),
    "limits": ("python/rate_limits.py", PROBE),
    "redis-py-lock": ("python/redis_lock.py", PROBE),
    "connect-redis": ("node/connect-redis.mjs", PROBE),
    "rate-limiter-flexible-ioredis": ("node/rate-limiter-flexible.mjs ioredis", PROBE),
    "rate-limiter-flexible-redis": ("node/rate-limiter-flexible.mjs redis", PROBE),
    "php-sessions": ("php/sessions.php", []),
    "laravel": ("php/laravel.php", []),
    "rails": ("ruby/rails_cache.rb", []),
    "spring-session": ("java/SpringSession.java", PROBE),
    "redsync": ("go/redsync", PROBE),
}
SITES = {"django": "python/django_site.py", "flask": "python/flask_site.py", "express": "node/express-site.mjs"}
BUCKETS = (f"bucket-{number}" for number in count())


@functools.cache
def installed(language):
    """The language's folder with its libraries. Skips the test if a tool is missing."""
    if packages := tools.missing_packages(tools.REDIS_LIBRARIES.get(language, {})):
        pytest.skip(f"tools are missing (Debian: apt-get install {' '.join(packages)})")
    if language in ("go", "node") and (reason := tools.lacks_go() if language == "go" else tools.lacks_node()):
        pytest.skip(reason)
    folder = TOOLS / language
    # Maven would leave the libraries of earlier versions on the class path.
    shutil.rmtree(folder / "lib", ignore_errors=True)
    shutil.copytree(HERE / language, folder, dirs_exist_ok=True)
    environment = os.environ | {"PYTHON": sys.executable}
    subprocess.run(LANGUAGES[language][0], shell=True, cwd=folder, env=environment, check=True)
    return folder


def command(program, url):
    path, *arguments = program.split()
    language, name = path.split("/")
    folder = installed(language)
    return [*(word.format(folder) for word in LANGUAGES[language][1]), folder / name, url, *arguments]


def check_refusals(proxy, expected):
    nonzero = r'^quorate_redis_refusals_total\{command="(.*)"\} [1-9]'
    refused = re.findall(nonzero, proxy.fetch("/metrics"), re.MULTILINE)
    assert sorted(refused) == expected
    assert ("maint_notifications" in proxy.log().lower()) == (expected == PROBE)


@contextmanager
def site(program, url, port, folder):
    def is_listening():
        assert process.poll() is None, f"{program} ended"
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    with subprocess.Popen([*command(program, url), str(port)], cwd=folder) as process:
        try:
            wait_until(is_listening)
            yield
        finally:
            process.kill()


def browser(port):
    """A function that requests a path, and keeps cookies."""
    opener = build_opener(ProxyHandler({}), HTTPCookieProcessor(CookieJar()))

    def request(path, body=None):
        with opener.open(f"http://127.0.0.1:{port}{path}", body, WAIT_SECONDS) as response:
            return response.read().decode()

    return request


@pytest.fixture(scope="module")
def cluster():
    with Cluster(nodes=1) as cluster:
        yield cluster


@pytest.fixture
def bucket(cluster):
    create_buckets(cluster, name := next(BUCKETS))
    return name


@pytest.mark.parametrize("library", LIBRARIES)
def test_a_library_works_unchanged(cluster, bucket, library):
    program, refused = LIBRARIES[library]
    with Proxy(cluster.endpoints, f"--database=0={bucket}") as proxy:
        subprocess.run(command(program, f"{proxy.url}/0"), check=True, timeout=WAIT_SECONDS)
        assert proxy.metric("commands_total") > 0
        check_refusals(proxy, refused)


@pytest.mark.parametrize("framework", SITES)
def test_users_stay_logged_in_when_a_site_moves_from_valkey(cluster, bucket, framework, tmp_path):
    if not (server := valkey()):
        pytest.skip("no Valkey, and no micromamba to install it")
    program, port = SITES[framework], free_port()
    staying, leaving, late = browser(port), browser(port), browser(port)

    with Redis(server) as old:

        def kv(*words):
            options = [f"{old.url}/0", "--bucket", bucket, "--for-proxy", "--endpoints", cluster.endpoints]
            subprocess.run([binary(), "kv", *words, *options, "--timeout=60s"], stdin=subprocess.DEVNULL, check=True)

        with site(program, f"{old.url}/0", port, tmp_path):
            assert staying("/user") == "anonymous"
            staying("/login", b"")
            leaving("/login", b"")
            kv("load")
            leaving("/logout", b"")
            late("/login", b"")
        kv("load", "--prune", "--yes")
        kv("verify")

    with Proxy(cluster.endpoints, f"--database=0={bucket}") as proxy, proxy.connect() as call:
        assert [0 < call("TTL", key) <= 600 for key in call("KEYS", "*")] == [True, True]
        with site(program, f"{proxy.url}/0", port, tmp_path):
            assert [user("/user") for user in (staying, leaving, late)] == ["ada", "anonymous", "ada"]
            staying("/logout", b"")
            assert (staying("/user"), call("DBSIZE")) == ("anonymous", 1)
            leaving("/login", b"")
            assert (leaving("/user"), call("DBSIZE")) == ("ada", 2)
        check_refusals(proxy, PROBE)
