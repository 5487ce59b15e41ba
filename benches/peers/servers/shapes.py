"""Shapes of data, each as the requests that build it."""

import random
import string

MILLION = 1_000_000
DAY = 86_400
VALUE_BYTES = 210


def text(n, size=16):
    return f"value-{n:0{size - 6}}"


def many(count, each, start, words):
    """Keys with `each` elements, `count` elements in all. `words` gives those of element n."""
    step = each if each < 200 else 100
    for first in range(0, count, step):
        numbers = range(first, first + step)
        yield (start, f"key:{first // each:07}", *(word for n in numbers for word in words(n)))


def with_field_ttls(count, each):
    for request in many(count, each, "HSET", field):
        yield request
        yield ("HEXPIRE", request[1], DAY, "FIELDS", len(request[2::2]), *request[2::2])


def streams(count, each, has_group=False):
    for n in range(count):
        key = f"key:{n // each:07}"
        yield ("XADD", key, "*", "field", text(n))
        if has_group and n % each == each - 1:
            yield ("XGROUP", "CREATE", key, "workers", 0)
            yield ("XREADGROUP", "GROUP", "workers", "worker-1", "COUNT", 2, "STREAMS", key, ">")


def strings(count, key_bytes, value_bytes, *options):
    numbers = random.Random(1).sample(range(count), count)
    return (("SET", f"{n:0{key_bytes}}", "v" * value_bytes, *options) for n in numbers)


def sessions(count, prefix, characters, id_bytes):
    choose = random.Random(1)
    return (("SET", prefix + "".join(choose.choices(characters, k=id_bytes)), "v" * 100, "EX", DAY) for _ in range(count))


def churned(count):
    """Four times, half of the keys are replaced by others, with values of other sizes."""
    choose, keys = random.Random(1), list(range(count))
    yield from (("SET", f"key:{n:08}", "v" * choose.randrange(200)) for n in keys)
    for n in range(count, 3 * count):
        at = choose.randrange(count)
        yield ("DEL", f"key:{keys[at]:08}")
        keys[at] = n
        yield ("SET", f"key:{n:08}", "v" * choose.randrange(200))


def shrunk(count):
    """Sets that had 200 members, and have 20."""
    for request in many(count, 200, "SADD", member):
        yield request
        if request[2].endswith(("100", "300", "500", "700", "900")):
            first = int(request[2][6:]) - 100
            yield ("SREM", request[1], *(text(n) for n in range(first, first + 180)))


def mixed(count):
    """Strings, and one collection of each type with a third as many elements: 400 counted bytes for each string."""
    for first in range(0, count, 100):
        yield ("MSET", *(word for n in range(first, first + 100) for word in (f"key:{n:012}", "v" * VALUE_BYTES)))
    for first in range(0, count // 3, 100):
        for start, words in ("HSET", field), ("RPUSH", member), ("SADD", member), ("ZADD", scored):
            yield (start, start.lower(), *(word for n in range(first, first + 100) for word in words(n)))
    yield from (("XADD", "xadd", "*", "field", text(n)) for n in range(count // 3))


def field(n):
    return f"field:{n}", text(n)


def member(n):
    return (text(n),)


def scored(n):
    return n * 7919 % MILLION, text(n)


SHAPES = {
    "strings of 1 byte, keys of 7": lambda: strings(MILLION, 7, 1),
    "strings of 100 bytes": lambda: strings(500_000, 16, 100),
    "strings of 1,100 bytes": lambda: strings(60_000, 16, 1100),
    "strings of 17,000 bytes": lambda: strings(4000, 16, 17_000),
    "strings of 1 byte with TTLs, keys of 7": lambda: strings(700_000, 7, 1, "EX", DAY),
    "strings of 1 byte with TTLs, keys of 64": lambda: strings(500_000, 64, 1, "EX", DAY),
    "sessions with ids of 32 hex digits": lambda: sessions(500_000, "session:", "0123456789abcdef", 32),
    "sessions of Django": lambda: sessions(500_000, ":1:django.contrib.sessions.cache", string.ascii_lowercase + string.digits, 32),
    "sessions with ids of 56 hex digits": lambda: sessions(500_000, "session:", "0123456789abcdef", 56),
    "strings after churn": lambda: churned(300_000),
    "hashes of 3 fields": lambda: many(1_500_000, 3, "HSET", field),
    "hashes of 1 field with a TTL": lambda: with_field_ttls(400_000, 1),
    "hashes of 100 fields with TTLs": lambda: with_field_ttls(600_000, 100),
    # Just too many for the flat layout.
    "hashes of 130 fields with TTLs": lambda: with_field_ttls(MILLION, 130),
    "hashes of 200 fields": lambda: many(MILLION, 200, "HSET", field),
    "one hash": lambda: many(MILLION, MILLION, "HSET", field),
    "one hash with field TTLs": lambda: with_field_ttls(MILLION, MILLION),
    "lists of 10 elements": lambda: many(4 * MILLION, 10, "RPUSH", member),
    "lists of 200 elements": lambda: many(2 * MILLION, 200, "RPUSH", member),
    "one list": lambda: many(3 * MILLION, 3 * MILLION, "RPUSH", member),
    "one list of jobs of 300 bytes": lambda: many(300_000, 300_000, "LPUSH", lambda n: (text(n, 300),)),
    "sets of 200 members": lambda: many(MILLION, 200, "SADD", member),
    "sets that have shrunk": lambda: shrunk(4 * MILLION),
    "one set of integers": lambda: many(2 * MILLION, 2 * MILLION, "SADD", lambda n: (n,)),
    "sorted sets of 200 members": lambda: many(MILLION, 200, "ZADD", scored),
    "one sorted set": lambda: many(MILLION, MILLION, "ZADD", scored),
    "streams of 1 entry": lambda: streams(400_000, 1),
    "streams of 5 entries with a group": lambda: streams(400_000, 5, has_group=True),
    "streams of 100 entries with a group": lambda: streams(600_000, 100, has_group=True),
    "one stream": lambda: streams(MILLION, MILLION),
}
