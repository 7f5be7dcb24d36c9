"""Nodes that restart while the cluster secret is replaced, as pods do."""

import pytest
from cluster import Cluster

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

        late, *others = cluster.nodes
        late.kill()
        # Without their copies, the others drop the earlier secrets at once.
        for node in others:
            node.kill()
            (node.data / "data/secrets").unlink()
        for node in (*others, late):
            restart(node, "the third secret of the cluster")
        copy = late.data / "data/secrets"
        assert (copy.read_text(), copy.stat().st_mode & 0o777) == ('["the third secret of the cluster"]', 0o600)
        db.put_many(dict.fromkeys(keys, "3"))
