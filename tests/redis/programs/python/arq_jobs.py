"""arq: results, a unique job, a deferred job and a retry."""

import asyncio

from arq import Retry, create_pool
from arq.connections import RedisSettings
from arq.jobs import JobStatus

from failover import URL, kill_leader, start_workers


async def square(_context, number):
    return number**2


async def succeed_on_retry(context):
    if context["job_try"] == 1:
        raise Retry(defer=0.1)
    return context["job_try"]


class WorkerSettings:
    functions = [square, succeed_on_retry]
    redis_settings = RedisSettings.from_dsn(URL)


async def main():
    redis = await create_pool(WorkerSettings.redis_settings)
    start_workers("arq arq_jobs.WorkerSettings")
    jobs = [await redis.enqueue_job("square", number) for number in range(20)]
    assert [await job.result(timeout=30) for job in jobs] == [number**2 for number in range(20)]
    assert await redis.enqueue_job("square", 1, _job_id=jobs[0].job_id) is None

    deferred = await redis.enqueue_job("square", 5, _defer_by=2)
    assert await deferred.status() == JobStatus.deferred
    assert await deferred.result(timeout=30) == 25
    assert await (await redis.enqueue_job("succeed_on_retry")).result(timeout=30) == 2

    kill_leader()
    assert await (await redis.enqueue_job("square", 9)).result(timeout=30) == 81
    assert await redis.queued_jobs() == []


if __name__ == "__main__":
    asyncio.run(main())
