"""What programs do with redis-py. Arguments: `single` or `cluster`, and the ports of all nodes.

With `encrypted`, the directory with the certificates comes before the ports.
"""

import sys

import redis
from redis.cluster import LoadBalancingStrategy, RedisCluster
from redis.exceptions import AuthenticationError, ConnectionError, ResponseError


def single(ports):
    for number, port in enumerate(ports):
        for protocol in (2, 3):
            client = redis.Redis(port=port, protocol=protocol, client_name="shop", decode_responses=True)
            key = f"python:{number}:{protocol}"
            assert client.set(key, "one", ex=100) and client.get(key) == "one"
            assert 0 < client.ttl(key) <= 100
            assert client.incrby(key + ":n", 5) == 5 and client.delete(key + ":n") == 1
            assert client.mget(key, "absent") == ["one", None]
            with client.pipeline(transaction=True) as transaction:
                transaction.watch(key)
                transaction.multi()
                transaction.append(key, " more").get(key)
                assert transaction.execute() == [8, "one more"]
            assert list(client.scan_iter(match=key + "*")) == [key]
            assert client.eval("return redis.call('GET', KEYS[1])", 1, key) == "one more"
            assert client.client_getname() == "shop"
            me = client.client_info()
            assert me["name"] == "shop" and me["lib-name"].startswith("redis-py"), me
            assert me["id"] in [int(other["id"]) for other in client.client_list()]
            assert client.info("server")["redis_mode"] == "standalone"
            assert client.config_get("appendonly") == {"appendonly": "yes"}
            assert "get" in client.command()
            assert client.role()[0] in ("master", "slave")
            assert client.wait(1, 10_000) >= 1
            added = client.xadd(key + ":events", {"job": "mail"})
            assert client.xrange(key + ":events") == [(added, {"job": "mail"})]
            assert client.delete(key + ":events") == 1
            try:
                client.execute_command("PFDEBUG", "GETREG", key)
                raise AssertionError("there is no PFDEBUG")
            except ResponseError as error:
                assert "unknown command" in str(error), error


def cluster(ports):
    # A follower is enough to find the others.
    for port in ports:
        client = RedisCluster(host="127.0.0.1", port=port, decode_responses=True)
        assert len(client.get_nodes()) == len(ports) and len(client.get_primaries()) == 1
        for number in range(5):
            assert client.set(f"python:{port}:{number}", number)
        values = [client.get(f"python:{port}:{number}") for number in range(5)]
        assert values == [str(number) for number in range(5)]
        with client.pipeline() as pipeline:
            pipeline.set("{python}:a", 1).incr("{python}:a").delete("{python}:a")
            assert pipeline.execute() == [True, 2, 1]
        assert client.cluster_keyslot("foo") == 12182
        client.close()
    # Reads go to followers, too.
    balancing = LoadBalancingStrategy.ROUND_ROBIN
    reader = RedisCluster(
        host="127.0.0.1", port=ports[0], load_balancing_strategy=balancing, decode_responses=True
    )
    assert reader.set("python:shared", "x") and reader.wait(len(ports) - 1, 10_000, target_nodes="primaries")
    for _ in range(9):
        assert reader.get("python:shared") in ("x", None)
    reader.close()


def encrypted(files, ports):
    files = {
        "ssl_ca_certs": f"{files}/authority.pem",
        "ssl_certfile": f"{files}/client.pem",
        "ssl_keyfile": f"{files}/client.key",
    }
    in_url = "&".join(f"{name}={path}" for name, path in files.items())
    port = ports[0]
    url = f"rediss://:secret@127.0.0.1:{port}/0"
    for client in (
        redis.from_url(url, **files),
        redis.from_url(f"{url}?{in_url}"),
        redis.from_url(f"rediss://default:secret@127.0.0.1:{port}", **files),
        redis.Redis(port=port, host="127.0.0.1", password="secret", ssl=True, **files),
        redis.Redis(port=port, host="127.0.0.1", password="secret", ssl=True, ssl_cert_reqs="none", **files),
    ):
        assert client.set("python", "x" * 100_000) and len(client.get("python")) == 100_000
        client.close()
    for refused, error in (
        (redis.from_url(f"rediss://:wrong@127.0.0.1:{port}", **files), AuthenticationError),
        (redis.from_url(f"rediss://127.0.0.1:{port}", **files), AuthenticationError),
        (redis.from_url(url, **{**files, "ssl_ca_certs": None}), ConnectionError),
        (redis.from_url(url, ssl_ca_certs=files["ssl_ca_certs"]), ConnectionError),
        (redis.from_url(f"redis://:secret@127.0.0.1:{port}"), ConnectionError),
    ):
        try:
            refused.get("python")
            raise AssertionError(f"no {error}")
        except error:
            pass
    cluster = RedisCluster(host="127.0.0.1", port=ports[0], password="secret", ssl=True, **files)
    assert len(cluster.get_nodes()) == len(ports) and cluster.set("python", "y") and cluster.get("python") == b"y"


mode, *arguments = sys.argv[1:]
if mode == "encrypted":
    encrypted(arguments[0], [int(port) for port in arguments[1:]])
else:
    {"single": single, "cluster": cluster}[mode]([int(port) for port in arguments])
