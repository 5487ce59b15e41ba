"""What the clients of a campaign write, and what must be there at the end."""

import functools
import itertools
import random
import threading
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from redis.cluster import ClusterNode, RedisCluster
from redis.crc import REDIS_CLUSTER_HASH_SLOTS, key_slot
from redis.exceptions import AskError, RedisClusterException, RedisError, TryAgainError

from faults import BUSY_SLOTS
from hosts import HOSTS, NO_RETRY, PORT, ip

# redis-py raises an AttributeError if ASK names a node that it does not know.
CLIENT_ERRORS = (RedisError, RedisClusterException, AttributeError)
# These promise that the request had no effect. A MovedError is an AskError.
REFUSALS = (AskError, TryAgainError)
# Some of the busy slots, and the last one of each shard, which `kv-node shard rebalance` moves first.
SLOTS = [*BUSY_SLOTS[::4], 5460, 10921, 16383]

Step = Callable[[RedisCluster, int], None]


def connect(timeout: float) -> RedisCluster:
    """A client that follows redirections, but repeats no request that may have had an effect."""
    return RedisCluster(
        startup_nodes=[ClusterNode(ip(host), PORT) for host in HOSTS], dynamic_startup_nodes=False, retry=NO_RETRY,
        require_full_coverage=False, socket_timeout=timeout, socket_connect_timeout=timeout, decode_responses=True)


@functools.cache
def tag(slot: int) -> str:
    return next(f"{{{number}}}" for number in itertools.count() if key_slot(b"%d" % number) == slot)


def repeat(step: Step, client: RedisCluster, seed: str, stop: threading.Event) -> None:
    chance = random.Random(seed)
    while not stop.wait(0.005):
        try:
            step(client, chance.choice(SLOTS))
        except CLIENT_ERRORS:
            stop.wait(0.05)


@dataclass
class Findings:
    acknowledged: int = 0
    unknown: int = 0
    lost: int = 0
    keys: int = 0
    violations: list[str] = field(default_factory=list)

    def lose(self, key: str, count: int) -> None:
        self.lost += count
        self.forbid(key, count, "acknowledged writes are lost")

    def forbid(self, key: str, count: int, what: str) -> None:
        if count:
            self.violations.append(f"{key}: {count} {what}")


class Ledger:
    """The writes to one key, by their outcome. Each has a number, which is unique among them."""

    def __init__(self) -> None:
        self.numbers = itertools.count()
        self.replies: dict[int, object] = {}
        self.unknown: set[int] = set()

    def write(self, request: Callable[[int], object]) -> None:
        number = next(self.numbers)
        try:
            self.replies[number] = request(number)
        except REFUSALS:
            raise
        except CLIENT_ERRORS:
            self.unknown.add(number)
            raise

    def count(self, findings: Findings) -> None:
        findings.acknowledged += len(self.replies)
        findings.unknown += len(self.unknown)

    def compare(self, key: str, stored: Sequence[bytes | str], findings: Findings) -> None:
        """Checks the numbers that the writes have stored."""
        numbers = set(map(int, stored))
        self.count(findings)
        findings.lose(key, len(self.replies.keys() - numbers))
        findings.forbid(key, len(stored) - len(numbers), "elements are duplicates")
        findings.forbid(key, len(numbers - self.replies.keys() - self.unknown), "refused writes had an effect")


class Workload(ABC):
    def __init__(self) -> None:
        self.ledgers = {slot: Ledger() for slot in SLOTS}

    @abstractmethod
    def steps(self) -> list[Step]:
        """Each is repeated by a client of its own."""

    @abstractmethod
    def check(self, client: RedisCluster, slot: int, findings: Findings) -> None: ...


class Sets(Workload):
    """Unique numbers are added to sets."""

    def steps(self) -> list[Step]:
        return [self.add, self.add]

    def add(self, client: RedisCluster, slot: int) -> None:
        self.ledgers[slot].write(lambda number: client.sadd(f"set:{tag(slot)}", number))

    def check(self, client: RedisCluster, slot: int, findings: Findings) -> None:
        key = f"set:{tag(slot)}"
        members = list(client.smembers(key))
        self.ledgers[slot].compare(key, members, findings)
        findings.keys += bool(members)


class Counters(Workload):
    """Scripts and transactions increment two counters together."""

    SCRIPT = "redis.call('INCR', KEYS[2]); return redis.call('INCR', KEYS[1])"

    @staticmethod
    def keys(slot: int) -> tuple[str, str]:
        return f"counter:{tag(slot)}", f"twin:{tag(slot)}"

    def steps(self) -> list[Step]:
        return [self.run_script, self.run_transaction]

    def run_script(self, client: RedisCluster, slot: int) -> None:
        self.ledgers[slot].write(lambda _: client.eval(self.SCRIPT, 2, *self.keys(slot)))

    def run_transaction(self, client: RedisCluster, slot: int) -> None:
        counter, twin = self.keys(slot)
        with client.pipeline(transaction=True) as transaction:
            self.ledgers[slot].write(lambda _: transaction.incr(counter).incr(twin).execute()[0])

    def check(self, client: RedisCluster, slot: int, findings: Findings) -> None:
        ledger, (key, twin_key) = self.ledgers[slot], self.keys(slot)
        count, twin = int(client.get(key) or 0), int(client.get(twin_key) or 0)
        ledger.count(findings)
        # Unknown increments can hide lost ones in the total, but then a reply is repeated or too high.
        kept = {reply for reply in ledger.replies.values() if isinstance(reply, int) and reply <= min(count, twin)}
        findings.lose(key, len(ledger.replies) - len(kept))
        findings.forbid(key, max(0, count - len(ledger.replies) - len(ledger.unknown)), "increments too many")
        findings.forbid(key, abs(count - twin), "increments were not atomic")
        findings.keys += bool(count) + bool(twin)


class Queues(Workload):
    """Jobs are pushed to one list, and moved to another by clients that block."""

    def __init__(self) -> None:
        super().__init__()
        self.taken: dict[int, list[bytes | str]] = {slot: [] for slot in SLOTS}

    def steps(self) -> list[Step]:
        return [self.push, self.take, self.take]

    def push(self, client: RedisCluster, slot: int) -> None:
        self.ledgers[slot].write(lambda number: client.rpush(f"waiting:{tag(slot)}", number))

    def take(self, client: RedisCluster, slot: int) -> None:
        while job := client.blmove(f"waiting:{tag(slot)}", f"done:{tag(slot)}", 0.2):  # type: ignore[arg-type]
            self.taken[slot].append(job)

    def check(self, client: RedisCluster, slot: int, findings: Findings) -> None:
        waiting, done = (client.lrange(f"{name}:{tag(slot)}", 0, -1) for name in ("waiting", "done"))
        self.ledgers[slot].compare(f"waiting:{tag(slot)}", waiting + done, findings)
        findings.acknowledged += len(self.taken[slot])
        findings.lose(f"done:{tag(slot)}", (Counter(self.taken[slot]) - Counter(done)).total())
        findings.keys += bool(waiting) + bool(done)


class Ballast:
    """Keys that are written before the faults, so that every move has something to copy."""

    def __init__(self) -> None:
        busy = [f"ballast:{tag(slot)}:{number}" for slot in BUSY_SLOTS for number in range(20)]
        spread = [f"ballast:{number}" for number in range(REDIS_CLUSTER_HASH_SLOTS // 4)]
        self.values = {key: key * 20 for key in busy + spread}

    def write(self, client: RedisCluster) -> None:
        with client.pipeline() as pipeline:
            for key, value in self.values.items():
                pipeline.set(key, value)
            pipeline.execute()

    def check(self, client: RedisCluster, findings: Findings) -> None:
        with client.pipeline() as pipeline:
            for key in self.values:
                pipeline.get(key)
            stored = pipeline.execute()
        wrong = sum(found != value for found, value in zip(stored, self.values.values()))
        findings.forbid("ballast", wrong, "keys are missing or changed")
        findings.keys += len(stored) - stored.count(None)
