"""Django's cache, sessions, a lock and RQ's jobs in one cluster, as in docs/cache.md. The cache gets ten times its limit."""

import django
from django.conf import settings
from django.contrib.sessions.backends.cache import SessionStore
from django.core.cache import cache
from failover import URL, kill_leader, start_workers, wait_until
from redis import Redis
from rq import Queue, Worker

CACHE_BYTES = 4 << 20
PAGE = "p" * 10_000
BACKEND = "django.core.cache.backends.redis.RedisCache"
settings.configure(
    CACHES={"default": {"BACKEND": BACKEND, "LOCATION": f"{URL}/1"}, "sessions": {"BACKEND": BACKEND, "LOCATION": f"{URL}/0"}},
    SESSION_CACHE_ALIAS="sessions",
)
django.setup()

redis = Redis.from_url(URL)
redis.config_set("maxmemory-databases", f"1={CACHE_BYTES}:allkeys-lru")
queue = Queue("beside-cache", connection=redis)
start_workers("rq.cli worker beside-cache --url {url} --quiet")
wait_until(lambda: Worker.count(queue=queue) == 2)
lock = redis.lock("lock:invoices", timeout=600)
assert lock.acquire(blocking=False)

sessions, jobs = [], []
for number in range(100):
    cache.set_many({f"page:{number}:{part}": PAGE for part in range(CACHE_BYTES // 10 // len(PAGE) + 1)}, timeout=600)
    session = SessionStore()
    session["user"] = number
    session.save()
    sessions.append(session.session_key)
    jobs.append(queue.enqueue(pow, number, 2))
    if number == 50:
        # A worker whose node is killed leaves its job to RQ's slow maintenance.
        wait_until(lambda: jobs[-1].is_finished and jobs[-2].is_finished)
        kill_leader()

assert [SessionStore(key)["user"] for key in sessions] == list(range(100))
assert [job.latest_result(timeout=30).return_value for job in jobs] == [number**2 for number in range(100)]
assert lock.owned()
wait_until(lambda: redis.info("databases")["database1"]["used_memory"] <= CACHE_BYTES)
assert redis.info("databases")["database1"]["evicted_keys"] > 0

cache.clear()
assert SessionStore(sessions[0])["user"] == 0
lock.release()
redis.config_set("maxmemory-databases", "")
