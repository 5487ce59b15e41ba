"""RQ: results, a dependency, a scheduled job, and a job that fails after a retry."""

from datetime import timedelta

from redis import Redis
from rq import Queue, Retry, Worker

from failover import URL, kill_leader, start_workers, wait_until


def result_of(job):
    return job.latest_result(timeout=30).return_value


redis = Redis.from_url(URL)
queue = Queue("rq", connection=redis)
start_workers("rq.cli worker rq --url {url} --with-scheduler --quiet")
wait_until(lambda: Worker.count(queue=queue) == 2)

jobs = [queue.enqueue(pow, number, 2) for number in range(20)]
assert [result_of(job) for job in jobs] == [number**2 for number in range(20)]

scheduled = queue.enqueue_in(timedelta(seconds=2), pow, 2, 5)
dependent = queue.enqueue(pow, 2, 6, depends_on=scheduled)
assert scheduled in queue.scheduled_job_registry and dependent.is_deferred
assert result_of(dependent) == 64 and scheduled.return_value() == 32

failing = queue.enqueue(divmod, 1, 0, retry=Retry(max=1))
wait_until(lambda: failing in queue.failed_job_registry and failing.latest_result())
failing.refresh()
assert failing.retries_left == 0 and "ZeroDivisionError" in failing.latest_result().exc_string

kill_leader()
assert result_of(queue.enqueue(pow, 3, 3)) == 27
assert jobs[7].return_value(refresh=True) == 49 and queue.count == 0
