"""A plugin for pytest that runs the tests which redis-py skips for the version of the server or of a module."""

REASONS = ("Redis version required >=", "Redis module version", "Redis server does not have modules", "No redis modules found")


def pytest_collection_modifyitems(items):
    for item in items:
        item.own_markers = [mark for mark in item.own_markers if not mark.kwargs.get("reason", "").startswith(REASONS)]
