"""The cluster client of Valkey GLIDE on three shards of three nodes. suites.py runs this on kv and on a Valkey Cluster.

GLIDE's packages lack its tests of commands, so these are our own. GLIDE converts many replies and merges those of several nodes,
and fails on a shape that it does not expect. Each test runs with RESP2 and RESP3, except those of Pub/Sub, which needs RESP3.
"""

import contextlib
import os
import signal
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

import glide_sync as glide
import pytest
from glide_sync import (
    OK,
    AllNodes,
    AllPrimaries,
    ByAddressRoute,
    InfoSection,
    ProtocolVersion,
    RequestError,
    SlotKeyRoute,
    SlotType,
)

PORT = 16379
# The slots of these keys are 3300, 7365 and 15495, one on each shard.
KEYS = ["b", "c", "a"]
LIBRARY = """#!lua name=shop
redis.register_function('put', function(keys, args) return redis.call('SET', keys[1], args[1]) end)
redis.register_function{function_name='first', callback=function(keys, args) return args[1] end, flags={'no-writes'}}
"""


@pytest.fixture
def connect():
    with contextlib.ExitStack() as stack:
        def create(**options):
            # The default timeouts are too short for a busy machine.
            client = glide.GlideClusterClient.create(glide.GlideClusterClientConfiguration(
                [glide.NodeAddress("127.0.0.1", PORT)], request_timeout=10_000,
                advanced_config=glide.AdvancedGlideClusterClientConfiguration(connection_timeout=10_000), **options))
            stack.callback(client.close)
            return client
        yield create


@pytest.fixture(params=ProtocolVersion, ids=lambda protocol: protocol.name)
def protocol(request):
    return request.param


@pytest.fixture
def client(connect, protocol):
    client = connect(protocol=protocol)
    assert client.flushall() == OK
    return client


def eventually(function):
    """Returns the first result that is true."""
    until = time.monotonic() + 40
    while not (result := function()):
        assert time.monotonic() < until, "timed out"
        time.sleep(0.05)
    return result


def primary_of(key):
    return SlotKeyRoute(SlotType.PRIMARY, key)


def info(client, route):
    lines = client.info([InfoSection.SERVER], route).decode().splitlines()
    return dict(line.split(":", 1) for line in lines if ":" in line)


def test_strings(client):
    assert client.set("k", "one", expiry=glide.ExpirySet(glide.ExpiryType.SEC, 1000)) == OK
    assert client.set("k", "two", conditional_set=glide.ConditionalChange.ONLY_IF_DOES_NOT_EXIST) is None
    assert client.set("k", "two", conditional_set=glide.OnlyIfEqual("one"), return_old_value=True) == b"one"
    assert client.append("k", b"\0\xff") == 5
    assert client.getrange("k", 2, -1) == b"o\0\xff"
    assert client.getdel("k") == b"two\0\xff"
    assert client.incrby("k", 5) == 5
    assert client.incrbyfloat("k", 0.5) == 5.5
    assert client.msetnx({"{k}1": "abcd", "{k}2": "xbcy"}) is True
    assert client.lcs_idx("{k}1", "{k}2") == {b"matches": [[[1, 2], [1, 2]]], b"len": 2}
    with pytest.raises(RequestError, match="WRONGTYPE"):
        client.lpush("k", ["x"])


def test_keys(client):
    client.rpush("k", ["3", "1", "2"])
    assert client.type("k") == b"list"
    assert client.expireat("k", 4_000_000_000) is True
    assert client.expiretime("k") == 4_000_000_000
    assert client.persist("k") is True
    assert client.copy("k", "{k}copy") is True
    assert client.renamenx("k", "{k}copy") is False
    assert client.restore("other", 0, client.dump("k")) == OK
    assert client.sort("other", order=glide.OrderBy.DESC) == [b"3", b"2", b"1"]
    assert client.sort_store("k", "{k}sorted") == 3
    assert client.object_encoding("k") == b"listpack"


def test_hashes(client):
    assert client.hset("k", {"f": "1"}) == 1
    assert client.hrandfield_withvalues("k", -2) == [[b"f", b"1"]] * 2
    assert client.hincrbyfloat("k", "g", 1.5) == 1.5
    assert client.hgetall("k") == {b"f": b"1", b"g": b"1.5"}
    assert client.hexists("k", "h") is False
    assert client.hsetex("k", {"h": "x"}, expiry=glide.ExpirySet(glide.ExpiryType.UNIX_SEC, 4_000_000_000)) == 1
    assert client.hexpiretime("k", ["f", "h", "absent"]) == [-1, 4_000_000_000, -2]
    assert client.hgetex("k", ["h", "absent"]) == [b"x", None]
    assert client.hscan("k", "0", match="f") == [b"0", [b"f", b"1"]]


def test_lists(client):
    assert client.rpush("k", ["a", "b", "c", "b"]) == 4
    assert client.lpos("k", "b", count=0) == [1, 3]
    assert client.lmove("k", "{k}2", glide.ListDirection.LEFT, glide.ListDirection.RIGHT) == b"a"
    assert client.lmpop(["{k}absent", "k"], glide.ListDirection.LEFT, 2) == {b"k": [b"b", b"c"]}
    assert client.brpop(["k"], 1) == [b"k", b"b"]
    assert client.blmpop(["k"], glide.ListDirection.LEFT, 0.01) is None
    assert client.lpop_count("k", 2) is None


def test_sets(client):
    assert client.sadd("k", ["a", "b"]) == 2
    assert client.sadd("{k}2", ["b", "c"]) == 2
    assert client.smismember("k", ["a", "c"]) == [True, False]
    assert client.sunion(["k", "{k}2"]) == {b"a", b"b", b"c"}
    assert client.sintercard(["k", "{k}2"]) == 1
    assert client.smove("k", "{k}2", "a") is True
    assert client.spop_count("k", 5) == {b"b"}
    assert client.smembers("k") == set()


def test_sorted_sets(client):
    assert client.zadd("k", {"a": 1, "b": 2.5, "c": float("inf")}) == 3
    assert client.zrange_withscores("k", glide.RangeByIndex(0, -1)) == {b"a": 1, b"b": 2.5, b"c": float("inf")}
    assert client.zmscore("k", ["b", "absent"]) == [2.5, None]
    assert client.zrank_withscore("k", "b") == [1, 2.5]
    assert client.zadd_incr("{k}2", "a", 4) == 4
    assert client.zrandmember_withscores("{k}2", 1) == [[b"a", 4]]
    assert client.zinter_withscores(["k", "{k}2"]) == {b"a": 5}
    assert client.zmpop(["k"], glide.ScoreFilter.MIN) == [b"k", {b"a": 1}]
    assert client.bzpopmin(["k"], 1) == [b"k", b"b", 2.5]
    assert client.zpopmax("k") == {b"c": float("inf")}


def test_streams(client):
    entries = {b"1-1": [[b"f", b"v"]]}
    assert client.xadd("k", [("f", "v")], glide.StreamAddOptions("1-1")) == b"1-1"
    assert client.xrange("k", glide.MinId(), glide.MaxId()) == entries
    assert client.xread({"k": "0"}) == {b"k": entries}
    assert client.xgroup_create("k", "group", "0") == OK
    assert client.xreadgroup({"k": ">"}, "group", "ann") == {b"k": entries}
    assert client.xpending("k", "group") == [1, b"1-1", b"1-1", [[b"ann", b"1"]]]
    assert client.xclaim("k", "group", "bob", 0, ["1-1"]) == entries
    assert client.xautoclaim("k", "group", "ann", 0, "0") == [b"0-0", entries, []]
    assert client.xinfo_stream("k")[b"first-entry"] == [b"1-1", [b"f", b"v"]]
    assert client.xinfo_stream_full("k")[b"groups"][0][b"consumers"][0][b"pel-count"] == 1
    assert [consumer[b"pending"] for consumer in client.xinfo_consumers("k", "group")] == [1, 0]
    assert client.xack("k", "group", ["1-1"]) == 1
    assert client.xinfo_groups("k")[0][b"lag"] == 0


def test_bitmaps_and_hyperloglogs(client):
    assert client.setbit("k", 7, 1) == 0
    assert client.bitop(glide.BitwiseOperation.NOT, "{k}not", ["k"]) == 1
    assert client.bitcount("{k}not") == 7
    assert client.bitfield("k", [glide.BitFieldIncrBy(glide.UnsignedEncoding(8), glide.BitOffset(0), 2)]) == [3]
    assert client.pfadd("{k}1", ["a", "b"]) is True
    assert client.pfadd("{k}2", ["b", "c"]) is True
    assert client.pfmerge("{k}3", ["{k}1", "{k}2"]) == OK
    assert client.pfcount(["{k}3"]) == 3


def test_geo(client):
    assert client.geoadd("k", {"west": glide.GeospatialData(10, 0), "east": glide.GeospatialData(11, 0)}) == 2
    assert client.geodist("k", "west", "east", glide.GeoUnit.KILOMETERS) == pytest.approx(111.2, abs=0.1)
    assert client.geopos("k", ["east", "absent"]) == [pytest.approx([11, 0], abs=1e-4), None]
    circle = glide.GeoSearchByRadius(50, glide.GeoUnit.KILOMETERS)
    assert client.geosearch("k", "east", circle, with_dist=True, with_coord=True) == [[b"east", [0, pytest.approx([11, 0], abs=1e-4)]]]
    assert client.geosearchstore("{k}near", "k", "east", circle) == 1


def test_commands_that_the_client_splits_by_slot(client):
    keys = [f"key{number}" for number in range(50)]
    assert client.mset({key: key for key in keys}) == OK
    assert all(client.dbsize(primary_of(key)) for key in KEYS)
    assert client.mget(["absent", *keys]) == [None, *(key.encode() for key in keys)]
    assert client.exists(["absent", *keys]) == 50
    assert client.touch(keys) == 50
    assert client.delete(keys[:20]) == 20
    assert client.unlink(keys) == 30


def test_other_commands_refuse_keys_of_several_slots(client):
    for command in [["RENAME", "a", "b"], ["SUNION", "a", "b"], ["MSETNX", "a", "1", "b", "2"], ["BLPOP", "a", "b", "1"],
                    ["ZUNIONSTORE", "a", "1", "b"], ["EVAL", "return 1", "2", "a", "b"], ["XREAD", "STREAMS", "a", "b", "0", "0"]]:
        with pytest.raises(RequestError, match="(?i)crossslot"):
            client.custom_command(command)


def test_routes(client):
    ids = client.custom_command(["CLUSTER", "MYID"], AllNodes())
    assert len(set(ids.values())) == 9
    for address, node in ids.items():
        assert client.custom_command(["CLUSTER", "MYID"], ByAddressRoute(address.decode())) == node
    roles = client.info([InfoSection.REPLICATION], AllNodes())
    primaries = {address for address, text in roles.items() if b"role:master" in text}
    assert len(primaries) == 3
    assert client.echo("hello", AllPrimaries()) == dict.fromkeys(primaries, b"hello")
    assert b"role:slave" in client.info([InfoSection.REPLICATION], SlotKeyRoute(SlotType.REPLICA, "a"))


def test_replies_of_all_shards_are_merged(client):
    assert client.random_key() is None
    client.set("a", "1")
    assert client.random_key() == b"a"
    client.mset(dict.fromkeys(KEYS, "1"))
    assert client.dbsize() == 3
    assert sorted(client.custom_command(["KEYS", "*"])) == [b"a", b"b", b"c"]
    assert client.wait(2, 30_000) == 2
    assert client.flushdb(glide.FlushMode.ASYNC) == OK
    assert client.dbsize() == 0


def test_administration_of_all_nodes(client):
    assert client.ping(route=AllNodes()) == b"PONG"
    for seconds in ["1000", "0"]:
        assert client.config_set({"timeout": seconds}) == OK
        assert list(client.config_get(["timeout"], AllNodes()).values()) == [{b"timeout": seconds.encode()}] * 9
    assert client.config_resetstat() == OK
    assert [len(reply) for reply in client.time(AllNodes()).values()] == [2] * 9
    assert len(set(client.lastsave(AllNodes()))) == 9
    assert client.latency_reset() == 0
    client.mset(dict.fromkeys(KEYS, "1"))
    assert [stats.keys_count for stats in client.memory_stats(AllPrimaries()).values()] == [1] * 3


def test_users(client, connect, protocol):
    assert client.custom_command(["ACL", "SETUSER", "ann", "on", ">old", ">new", "~{a}*", "+@all"]) == OK
    assert client.custom_command(["ACL", "SETUSER", "ann", "<old"]) == OK
    ann = connect(protocol=protocol, credentials=glide.ServerCredentials("new", "ann"), client_name="shop")
    assert list(ann.client_getname(AllNodes()).values()) == [b"shop"] * 9
    assert ann.set("{a}1", "1") == OK
    with pytest.raises(RequestError, match="(?i)permission"):
        ann.set("b", "1")
    ann.close()
    client.custom_command(["ACL", "DELUSER", "ann"])
    assert list(client.custom_command(["ACL", "USERS"], AllNodes()).values()) == [[b"default"]] * 9


def test_reads_from_replicas(client, connect, protocol):
    reader = connect(protocol=protocol, read_from=glide.ReadFrom.PREFER_REPLICA)
    client.mset(dict.fromkeys(KEYS, "1"))
    client.config_resetstat()
    eventually(lambda: [reader.get(key) for key in KEYS] == [b"1"] * 3)
    nodes = client.info([InfoSection.REPLICATION, InfoSection.COMMAND_STATS], AllNodes()).values()
    assert {b"role:slave" in text for text in nodes if b"cmdstat_get:" in text} == {True}


def scan(client, **options):
    cursor, found = glide.ClusterScanCursor(), set()
    while not cursor.is_finished():
        cursor, keys = client.scan(cursor, **options)
        found.update(key.decode() for key in keys)
    return found


def test_cluster_scan(client):
    keys = {f"key{number}" for number in range(300)}
    client.mset(dict.fromkeys(keys, "1"))
    for key in KEYS:
        client.sadd(key, ["x"])
    assert scan(client) == keys | set(KEYS)
    assert scan(client, match="key1?", count=100) == {f"key{number}" for number in range(10, 20)}
    assert scan(client, type=glide.ObjectType.SET) == set(KEYS)


def test_a_pipeline_spans_shards(client):
    batch = glide.ClusterBatch(is_atomic=False)
    for key in KEYS:
        batch.set(key, "1").incr(key)
    batch.lpop("a").mget(KEYS).dbsize()
    *writes, error, values, count = client.exec(batch, raise_on_error=False)
    assert writes == [OK, 2] * 3
    assert "WRONGTYPE" in str(error)
    assert values == [b"2"] * 3
    assert count == 3


def test_transactions(client, connect):
    batch = glide.ClusterBatch(is_atomic=True).hset("k", {"f": "1"}).hgetall("k").zincrby("{k}2", 1.5, "m").sadd("{k}3", ["x"])
    assert client.watch(["k"]) == OK
    assert client.exec(batch.smembers("{k}3"), raise_on_error=True) == [1, {b"f": b"1"}, 1.5, 1, {b"x"}]
    assert client.watch(["k"]) == OK
    connect().hset("k", {"f": "2"})
    assert client.exec(batch, raise_on_error=True) is None
    assert client.unwatch() == OK
    with pytest.raises(RequestError, match="(?i)crossslot"):
        client.exec(glide.ClusterBatch(is_atomic=True).set("a", "1").set("b", "1"), raise_on_error=True)
    assert client.exists(["a", "b"]) == 0


def test_scripts(client):
    script = glide.Script("return redis.call('INCRBY', KEYS[1], ARGV[1])")
    # In each round the client gets NOSCRIPT, and loads the script.
    for total in [2, 4]:
        assert client.script_flush() == OK
        assert client.script_exists([script.get_hash()]) == [False]
        assert [client.invoke_script(script, [key], ["2"]) for key in KEYS] == [total] * 3
        assert client.script_exists([script.get_hash(), "0" * 40]) == [True, False]
    assert list(client.invoke_script_route(glide.Script("return ARGV[1]"), ["x"], AllPrimaries()).values()) == [b"x"] * 3
    with pytest.raises(RequestError, match="(?i)notbusy"):
        client.script_kill()


def test_functions(client):
    assert client.function_flush() == OK
    assert client.function_load(LIBRARY) == b"shop"
    assert [client.fcall("put", [key], ["1"]) for key in KEYS] == [OK] * 3
    assert list(client.fcall_ro_route("first", ["x"], AllPrimaries()).values()) == [b"x"] * 3
    [library] = client.function_list(with_code=True)
    assert library[b"library_code"] == LIBRARY.encode()
    assert {function[b"name"]: function[b"flags"] for function in library[b"functions"]} == {b"put": set(), b"first": {b"no-writes"}}
    counts = {b"LUA": {b"libraries_count": 1, b"functions_count": 2}}
    assert list(client.function_stats(AllPrimaries()).values()) == [{b"running_script": None, b"engines": counts}] * 3
    dump = client.function_dump()
    assert client.function_delete("shop") == OK
    assert list(client.function_list(route=AllPrimaries()).values()) == [[]] * 3
    assert client.function_restore(dump) == OK
    assert [client.fcall("put", [key], ["2"]) for key in KEYS] == [OK] * 3


def receive(subscriber):
    message = eventually(subscriber.try_get_pubsub_message)
    return message.channel.decode(), message.message.decode()


def test_pubsub(connect):
    client, subscriber = connect(), connect()
    subscriber.subscribe(set(KEYS), 30_000)
    subscriber.psubscribe({"news.*"}, 30_000)
    for channel in [*KEYS, "news.today"]:
        # Each shard publishes, so two of three messages cross to another.
        for key in KEYS:
            client.custom_command(["PUBLISH", channel, key], primary_of(key))
            assert receive(subscriber) == (channel, key)
    eventually(lambda: client.pubsub_numsub(KEYS) == {b"a": 1, b"b": 1, b"c": 1})
    eventually(lambda: client.pubsub_numpat() == 1)
    assert set(client.pubsub_channels()) == {b"a", b"b", b"c"}


def test_sharded_pubsub(connect):
    client, subscriber = connect(), connect()
    subscriber.ssubscribe(set(KEYS), 30_000)
    eventually(lambda: client.pubsub_shardnumsub(KEYS) == {b"a": 1, b"b": 1, b"c": 1})
    assert set(client.pubsub_shardchannels()) == {b"a", b"b", b"c"}
    for channel in KEYS:
        client.publish("hello", channel, sharded=True)
        assert receive(subscriber) == (channel, "hello")
    subscriber.sunsubscribe({"a"}, 30_000)
    eventually(lambda: client.pubsub_shardnumsub(KEYS) == {b"a": 0, b"b": 1, b"c": 1})


def owners(client, slot):
    """The ports that the nodes name for the primary of a slot."""
    maps = client.custom_command(["CLUSTER", "SLOTS"], AllNodes()).values()
    return {primary[1] for ranges in maps for first, last, primary, *_ in ranges if first <= slot <= last}


def move(client, key, shard):
    """Moves the slot of a key to the shard of KEYS[shard], and waits until all nodes know."""
    slot, route = client.custom_command(["CLUSTER", "KEYSLOT", key]), primary_of(KEYS[shard])
    target = info(client, route)
    if "valkey_version" in target:
        [source] = owners(client, slot)
        node = client.custom_command(["CLUSTER", "MYID"], route)
        client.custom_command(["CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", str(slot), str(slot), "NODE", node],
                              ByAddressRoute("127.0.0.1", source))
    else:
        subprocess.run([os.environ["KV_NODE_BINARY"], "shard", "move", str(slot), f"--to={shard + 1}", f"--addr=127.0.0.1:{PORT}"],
                       check=True)
    eventually(lambda: owners(client, slot) == {int(target["tcp_port"])})


def assert_subscribed(client, subscriber, channel):
    """Publishes until a message arrives: those that come before the client has subscribed again are lost."""
    def arrives():
        client.publish("again", channel, sharded=True)
        return subscriber.try_get_pubsub_message()
    assert eventually(arrives).message == b"again"


def test_a_slot_moves_under_load(client, connect):
    # The slot of this key is 2022, on the first shard.
    key, subscriber, operator = "date", connect(), connect()
    subscriber.ssubscribe({key}, 30_000)
    count = 0
    with ThreadPoolExecutor() as pool:
        for shard in [1, 2, 0]:
            moving = pool.submit(move, operator, key, shard)
            while not moving.done():
                assert client.incr(key) == count + 1
                assert client.exec(glide.ClusterBatch(is_atomic=True).incr(key), raise_on_error=True) == [count + 2]
                assert client.exec(glide.ClusterBatch(is_atomic=False).incr(key).get("a"), raise_on_error=True) == [count + 3, None]
                count += 3
                time.sleep(0.01)
            moving.result()
            assert client.get(key) == str(count).encode()
            eventually(lambda shard=shard: client.dbsize(primary_of(KEYS[shard])) == client.dbsize() == 1)
    assert_subscribed(client, subscriber, key)


def test_a_primary_is_killed(connect):
    """This is the last test, because the node stays down."""
    client, subscriber = connect(), connect()
    subscriber.ssubscribe({"a"}, 30_000)
    keys = {f"key{number}": str(number) for number in range(100)}
    assert client.flushall() == OK
    assert client.mset(keys) == OK
    # Valkey could lose the writes without this.
    assert client.wait(2, 30_000) == 2
    killed = info(client, primary_of("a"))
    os.kill(int(killed["process_id"]), signal.SIGKILL)

    def writes():
        with contextlib.suppress(RequestError):
            return client.set("a", "after")
    eventually(writes)
    assert info(client, primary_of("a"))["tcp_port"] != killed["tcp_port"]
    assert client.mget(list(keys)) == [value.encode() for value in keys.values()]
    assert scan(client) == {"a", *keys}
    assert_subscribed(client, subscriber, "a")
