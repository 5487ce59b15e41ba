"""Flask-Limiter: of many requests at once, exactly as many pass as are allowed."""

from flask import Flask
from flask_limiter import Limiter

from failover import URL, in_threads, kill_leader

ALLOWED = 40


def app_with(strategy):
    app = Flask(strategy)
    limiter = Limiter(lambda: strategy, app=app, storage_uri=URL, strategy=strategy)
    app.route("/")(limiter.limit(f"{ALLOWED} per hour")(lambda: "passed"))
    return app


for strategy in ["fixed-window", "sliding-window-counter"]:
    app = app_with(strategy)

    def requests(_):
        with app.test_client() as client:
            return [client.get("/").status_code for _ in range(10)]

    answers = sum(in_threads(8, requests), [])
    assert (answers.count(200), answers.count(429)) == (ALLOWED, 80 - ALLOWED), answers
    if strategy == "fixed-window":
        kill_leader()
        assert set(requests(0)) == {429}
