"""Nodes and proxies on a network refuse strangers, and found no ring by accident. Tests use a network namespace."""

import json
import shutil
import socket
import ssl
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, closing
from http.client import HTTPConnection, HTTPSConnection
from pathlib import Path

import pytest
from cluster import SETTINGS, WAIT_SECONDS, Cluster, Node, binary, free_port
from distant_sites import BridgedSites
from redis_proxy import Connection, Error, Proxy, create_buckets
from redis_server import wait_until

EXIT_USAGE, EXIT_REFUSED = 2, 8
HOST = "10.88.0.1"
KEYS = "/v1/buckets/shop/keys"


@pytest.fixture
def network() -> Iterator[None]:
    with BridgedSites(["lan"]) as sites, sites.inside("lan"):
        assert sites.host("lan") == HOST
        yield


def quorate(line: str, *words: object, code: int = 0, **variables: str) -> str:
    """Returns standard output, or standard error if `code` expects a failure."""
    command = [binary(), *line.split(), *map(str, words)]
    ran = subprocess.run(command, env=variables, capture_output=True, text=True, check=False, timeout=WAIT_SECONDS)
    assert ran.returncode == code, ran.stdout + ran.stderr
    return ran.stderr if code else ran.stdout.strip()


def status_of(node: Node, method: str, path: str, headers: dict[str, str] | None = None, host: str = HOST) -> int:
    link = HTTPConnection(host, node.http_port)
    if "tls" in node.settings:
        link = HTTPSConnection(host, node.http_port, context=trusting(node.configuration.parent))
    with closing(link):
        link.request(method, path, headers=headers or {})
        return link.getresponse().status


def trusting(folder: Path) -> ssl.SSLContext:
    context = ssl.create_default_context(cafile=folder / "ca.crt")
    context.check_hostname = False
    return context


def add_nodes(cluster: Cluster, count: int, *, tls: bool) -> list[Node]:
    """Adds nodes that are not started yet."""
    cluster.nodes += [Node(f"n{at + 1}", cluster.folder, None, tls=tls, host=HOST) for at in range(count)]
    for node in cluster.nodes:
        node.settings |= {"insecure": not tls, "http.listen": f"0.0.0.0:{node.http_port}"}
        if tls:
            cluster.certify(node)
    return cluster.nodes


def url_of(cluster: Cluster) -> str:
    return f"quorates://{cluster.nodes[0].address}?tls_ca={cluster.folder}/ca.crt&timeout=30s"


@pytest.mark.usefixtures("network")
def test_without_users_a_tls_node_serves_only_loopback_and_holders_of_the_secret() -> None:
    with Cluster(0, tls=True) as cluster:
        (node,) = add_nodes(cluster, 1, tls=True)
        node.start("--found")
        node.wait()
        url, secret = url_of(cluster), cluster.folder / "secret"
        assert "--secret-file" in quorate("kv put key value", code=EXIT_REFUSED, QUORATE_URL=url)
        quorate("kv get key", code=EXIT_REFUSED, QUORATE_URL=url, QUORATE_TOKEN="root.guess")
        secret.write_text("the secret of another cluster")
        quorate("kv get key --secret-file", secret, code=EXIT_REFUSED, QUORATE_URL=url)
        # Lists and sessions use the node's own client, which has the secret.
        requests = [("PUT", f"{KEYS}/a", {}), ("PUT", f"{KEYS}/b", {"Quorate-Session": ""}), ("GET", KEYS, {})]
        for request in (*requests, ("GET", "/v1/users", {}), ("GET", "/metrics", {})):
            assert status_of(node, *request, host="127.0.0.1") < 300, request
            assert status_of(node, *request) == 401, request

        secret.write_text(str(SETTINGS["cluster.secret"]))
        quorate("kv put key value --secret-file", secret, QUORATE_URL=url, QUORATE_TOKEN="root.stale")
        root = quorate("auth add root --operator", QUORATE_URL=url, QUORATE_CLUSTER_SECRET_FILE=str(secret))
        quorate("kv get key --secret-file", secret, code=EXIT_REFUSED, QUORATE_URL=url)
        assert quorate("kv get key", QUORATE_URL=url, QUORATE_TOKEN=root) == "value"
        quorate("auth disable --yes", QUORATE_URL=url, QUORATE_TOKEN=root)
        assert "no users" in quorate("kv get key", code=EXIT_REFUSED, QUORATE_URL=url, QUORATE_TOKEN=root)


@pytest.mark.usefixtures("network")
@pytest.mark.parametrize("option", ["", "--operator-from-token", "--no-operator"])
def test_init_creates_the_first_operator(option: str) -> None:
    with Cluster(0, tls=True) as cluster:
        for node in add_nodes(cluster, 3, tls=True):
            node.start("--join", cluster.endpoints)
        url, given = url_of(cluster), "ann." + "x" * 32
        variables = {"QUORATE_URL": url, "QUORATE_CLUSTER_SECRET": str(SETTINGS["cluster.secret"])}
        quorate("init --operator-from-token", code=EXIT_USAGE, **variables, QUORATE_TOKEN="ann.short")
        printed = quorate(f"init {option}", **variables, QUORATE_TOKEN=given)
        listed = quorate("auth list --output json", **variables, QUORATE_TOKEN=given if option else printed)
        expected = {"": ["root"], "--operator-from-token": ["ann"], "--no-operator": []}[option]
        assert [user["name"] for user in json.loads(listed)["users"]] == expected
        assert [status_of(node, "GET", f"{KEYS}/a") for node in cluster.nodes] == [401] * 3
        assert json.loads(quorate("init --output json", **variables)) == {"founded": False}
        # As after a run that was interrupted before it created the operator.
        repeated = json.loads(quorate("init --operator bob --output json", **variables))
        assert repeated.get("operator") == ("bob" if option == "--no-operator" else None)


@pytest.mark.usefixtures("network")
def test_a_node_that_lost_its_disk_but_kept_its_configuration_founds_no_ring() -> None:
    with Cluster(0) as cluster:
        (node,) = add_nodes(cluster, 1, tls=False)
        for settings in ({}, {"join.found": True}):
            node.settings |= settings
            node.start()
            assert "pass --found once" in node.wait_for_exit()
            assert not node.data.exists()


@pytest.mark.usefixtures("network")
def test_listed_members_with_new_disks_wait_for_the_one_that_has_data() -> None:
    with Cluster(0) as cluster:
        nodes = add_nodes(cluster, 3, tls=False)
        for node in nodes:
            node.settings["cluster.members"] = [{"name": it.name, "address": it.address} for it in nodes]
            del node.settings["cluster.secret"]
            node.start()
        for node in nodes:
            node.wait()
        for node in nodes:
            node.kill()
        for node in nodes[:2]:
            shutil.rmtree(node.data)
            node.start()
        nodes[0].wait_for_log("will not serve clients")
        assert [status_of(node, "PUT", f"{KEYS}/a") for node in nodes[:2]] == [503, 503]


@pytest.mark.usefixtures("network")
def test_requests_that_need_no_token_need_a_known_host_name() -> None:
    settings = {"insecure": True, "http.hosts": ["DB.example.com"]}
    with Cluster(1, settings) as cluster:
        (node,) = cluster.nodes
        node.start(f"--http=0.0.0.0:{node.http_port}")
        node.wait()

        def ask(name: str, **headers: str) -> int:
            return status_of(node, "GET", f"{KEYS}/a", {"Host": name, **headers})

        assert [ask(name) for name in ("site.example", "db.example.com:443", "n1", HOST)] == [421, 404, 404, 404]
        root = quorate("auth add root --operator", QUORATE_URL=cluster.endpoints)
        assert ask("site.example") == 401
        quorate("auth add anonymous --read shop --no-token", QUORATE_URL=cluster.endpoints, QUORATE_TOKEN=root)
        shown = [{}, {"Authorization": "Basic Og=="}, {"Authorization": f"Bearer {root}"}]
        assert [ask("site.example", **headers) for headers in shown] == [421, 421, 404]


@pytest.mark.usefixtures("network")
def test_the_proxy_serves_the_network_only_with_tls_and_users_or_if_insecure() -> None:
    with Cluster(1) as cluster, ExitStack() as stack:
        create_buckets(cluster, "data")
        folder, url = cluster.folder, cluster.endpoints
        refusal = quorate(f"redis --database 0=data --listen {HOST}:{free_port()}", code=EXIT_USAGE, QUORATE_URL=url)
        assert "--insecure" in refusal

        def connect_to_new_proxy(*options: str) -> socket.socket:
            proxy = Proxy(url, "--database=0=data", *options)
            proxy.command = [word.replace("--listen=127.0.0.1", "--listen=0.0.0.0") for word in map(str, proxy.command)]
            return socket.create_connection((HOST, stack.enter_context(proxy).port), WAIT_SECONDS)

        with Connection(connect_to_new_proxy("--insecure")) as call:
            assert call("SET", "key", "value") == "OK"
        quorate("certs create-ca --dir", folder)
        quorate(f"certs create-node r {HOST} --dir", folder)
        plain = connect_to_new_proxy(f"--listen-certificate={folder}/r.crt", f"--listen-key={folder}/r.key")
        with Connection(trusting(folder).wrap_socket(plain)) as call:
            replies = call.pipeline([["GET", "key"], ["AUTH", "root.guess"], ["GET", "key"], ["HELLO", 3]])
            assert all("no users" in reply.text for reply in replies)
            root = quorate("auth add root --operator", QUORATE_URL=url)
            assert call.pipeline([["AUTH", root], ["GET", "key"]]) == ["OK", b"value"]
            quorate("auth disable --yes", QUORATE_URL=url, QUORATE_TOKEN=root)
            wait_until(lambda: isinstance(call("GET", "key"), Error))


def test_a_removed_token_fails_logins_and_scripts_on_open_connections() -> None:
    with Cluster(1) as cluster:
        create_buckets(cluster, "data")
        root = quorate("auth add root --operator", QUORATE_URL=cluster.endpoints)
        operator = {"QUORATE_URL": cluster.endpoints, "QUORATE_TOKEN": root}
        shop = quorate("auth add shop --owner data", **operator)
        with Proxy(cluster.endpoints, "--database=0=data") as proxy, proxy.connect() as call:
            assert call.pipeline([["AUTH", shop], ["EVAL", "return 7", 0]]) == ["OK", 7]
            quorate("auth remove shop", **operator)
            wait_until(lambda: call("EVAL", "return 7", 0) != 7)
            replies = call.pipeline([["EVAL", "return 7", 1, "key"], ["SCRIPT", "FLUSH"], ["AUTH", shop]])
            assert [reply.code for reply in replies] == ["WRONGPASS"] * 3


def test_only_auth_disable_removes_the_last_user() -> None:
    with Cluster(1) as cluster:
        (node,), url = cluster.nodes, cluster.endpoints
        root = quorate("auth add root --operator", QUORATE_URL=url)
        operator = {"QUORATE_URL": url, "QUORATE_TOKEN": root}
        assert "auth disable --yes" in quorate("auth remove root", code=EXIT_REFUSED, **operator)
        for name in ("root", "*"):
            bearer = {"Authorization": f"Bearer {root}"}
            assert status_of(node, "DELETE", f"/v1/users/{name}", bearer, host="127.0.0.1") == 409
        shop = quorate("auth add shop --owner data", **operator)
        quorate("auth disable", code=2, **operator)
        quorate("auth disable --yes", code=EXIT_REFUSED, QUORATE_URL=url, QUORATE_TOKEN=shop)
        quorate("kv put key value", code=EXIT_REFUSED, QUORATE_URL=url)
        quorate("auth disable --yes", **operator)
        quorate("kv put key value", QUORATE_URL=url)
