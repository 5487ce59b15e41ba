"""A plugin for pytest that runs the integration tests of RedisVL against a server on the default port, without Docker.

It leaves out the tests that need a model, a service on the network or a Redis Cluster in Docker, and no others. The
tests that RedisVL skips for the version of the server run anyway.
"""

import sys
import types

# RedisVL's own marks for those tests.
MARKS = {"requires_hf", "requires_api_keys", "requires_cluster"}
# These files test only the clients of models and services, and some of their tests lack a mark.
FILES = {"test_vectorizers.py", "test_ollama_vectorizer_integration.py", "test_langcache_semantic_cache_integration.py"}


class Server:
    """Takes the place of DockerCompose. The server is running already."""

    def __init__(self, **_):
        pass

    def start(self):
        pass

    def stop(self):
        pass

    def get_service_host_and_port(self, _service, port):
        return "localhost", port


def pytest_plugin_registered(plugin):
    if getattr(plugin, "__name__", None) == "tests.conftest":
        plugin.is_version_gte = lambda *_: True


def pytest_collection_modifyitems(config, items):
    def is_left_out(item):
        return item.path.name in FILES or any(mark.name in MARKS for mark in item.iter_markers())

    config.hook.pytest_deselected(items=[item for item in items if is_left_out(item)])
    items[:] = [item for item in items if not is_left_out(item)]


sys.modules["testcontainers.compose"] = types.SimpleNamespace(DockerCompose=Server)
