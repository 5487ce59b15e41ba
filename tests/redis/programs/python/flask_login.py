"""Flask-Session: a user stays logged in when the leader dies."""

from flask import Flask, session
from flask_session import Session
from redis import Redis

from failover import URL, kill_leader

app = Flask(__name__)
app.config.update(SESSION_TYPE="redis", SESSION_REDIS=Redis.from_url(URL), PERMANENT_SESSION_LIFETIME=600)
Session(app)


@app.route("/login/<name>")
def login(name):
    session["name"] = name
    return "welcome"


@app.route("/")
def home():
    return session.get("name", "nobody")


browser, stranger = app.test_client(), app.test_client()
assert browser.get("/login/ada").text == "welcome"
assert browser.get("/").text == "ada"
kill_leader()
assert browser.get("/").text == "ada"
assert stranger.get("/").text == "nobody"
