"""redis-py as a Sentinel client. Arguments: the ports of all nodes."""

import sys

from redis.backoff import ConstantBackoff
from redis.retry import Retry
from redis.sentinel import Sentinel

nodes = [("127.0.0.1", int(port)) for port in sys.argv[1:]]
# A dead node is not tried again before the next one.
once = {"retry": Retry(ConstantBackoff(0), 0), "socket_timeout": 30}
sentinel = Sentinel(nodes, min_other_sentinels=2, sentinel_kwargs=once, retry=Retry(ConstantBackoff(0.1), 300))
master, replica = sentinel.master_for("shop"), sentinel.slave_for("shop")

assert len(sentinel.discover_slaves("shop")) == 2
for protocol in (2, 3):
    assert Sentinel(nodes, sentinel_kwargs={"protocol": protocol}).discover_master("shop") in nodes

for _ in sys.stdin:
    count = master.incr("redis-py")
    assert int(replica.get("redis-py")) == count
    print(count, master.info("server")["tcp_port"], flush=True)
