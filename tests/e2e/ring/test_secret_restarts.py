"""Nodes that restart while the cluster secret is replaced, as pods do."""

import time

import pytest
from cluster import WAIT_SECONDS, Cluster

import quorate


@pytest.mark.long
def test_a_restarted_node_keeps_the_old_secret_only_while_its_peers_do(tmp_path):
    cluster, keys = Cluster(3), [str(number) for number in range(30)]
    for node in cluster.nodes:
        (tmp_path / node.name).write_text("the first secret of the cluster")
        node.settings.pop("cluster.secret", None)
        node.settings["cluster.secret_file"] = str(tmp_path / node.name)

    def restart(node, secret):
        node.kill()
        (tmp_path / node.name).write_text(secret)
        node.start()
        node.wait()

    with cluster, quorate.connect(cluster.endpoints, timeout=60, level="all") as db:
        contexts = {key: db.put(key, "0").context for key in keys}
        for node in cluster.nodes * 2:
            restart(node, "the second secret of the cluster")
            for key, context in contexts.items():
                db.put(key, "1", context=context)
                db.put(key, "2", context=db.get(key).context)

        # With no peer to confirm the earlier secrets, the first node drops them. The others follow it.
        for node in cluster.nodes:
            node.kill()
        for node in cluster.nodes:
            restart(node, "the third secret of the cluster")
            copy = node.data / "data/secrets"
            assert (copy.read_text(), copy.stat().st_mode & 0o777) == ('["the third secret of the cluster"]', 0o600)
        db.put_many(dict.fromkeys(keys, "3"))

        # A secret that was taken back ends as soon as one peer has dropped it.
        first, *others = cluster.nodes
        for node in others:
            restart(node, "the fourth secret of the cluster")
        assert "third" in copy.read_text()
        (first.data / "data/secrets").unlink()
        restart(first, "the fourth secret of the cluster")
        deadline = time.monotonic() + WAIT_SECONDS
        while "third" in copy.read_text():
            assert time.monotonic() < deadline
            time.sleep(0.1)
