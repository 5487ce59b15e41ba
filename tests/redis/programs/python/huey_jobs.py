"""huey: results, a pipeline, a scheduled task and an error, on its list and on its priority queue."""

from huey import PriorityRedisHuey, RedisHuey
from huey.exceptions import TaskException

from failover import URL, kill_leader, start_workers

plain = RedisHuey("plain", url=URL)
ranked = PriorityRedisHuey("ranked", url=URL)


@plain.task()
def divide(dividend, divisor):
    return dividend // divisor


@ranked.task()
def take_turn():
    return ranked.storage.conn.incr("huey:turn")


def main():
    turns = [take_turn(priority=priority) for priority in [1, 3, 2]]
    assert [task.priority for task in ranked.pending()] == [3, 2, 1]
    start_workers("huey.bin.huey_consumer huey_jobs.plain --quiet")
    start_workers("huey.bin.huey_consumer huey_jobs.ranked --quiet")
    assert sorted(turn.get(blocking=True, timeout=30) for turn in turns) == [1, 2, 3]

    results = divide.map([(number * 3, 3) for number in range(20)])
    assert results.get(blocking=True, timeout=30) == list(range(20))
    assert plain.enqueue(divide.s(2, 1).then(divide, 100)).get(blocking=True, timeout=30) == [2, 50]
    scheduled = divide.schedule((8, 2), delay=2)
    assert scheduled.get() is None and scheduled.get(blocking=True, timeout=30) == 4
    try:
        divide(1, 0).get(blocking=True, timeout=30)
        raise AssertionError("the error was not reported")
    except TaskException as error:
        assert "ZeroDivisionError" in error.metadata["error"]

    kill_leader()
    assert divide(9, 3).get(blocking=True, timeout=30) == 3
    assert take_turn().get(blocking=True, timeout=30) == 4


if __name__ == "__main__":
    # A task's name includes its module, which must be the same as in the consumers.
    import huey_jobs

    huey_jobs.main()
