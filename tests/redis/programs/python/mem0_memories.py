"""mem0 with its stores for Redis and for Valkey. The embeddings are made up, and no language model is asked."""

import os
import tempfile
import zlib

# mem0 reads these when it is imported.
HOME = tempfile.TemporaryDirectory()
os.environ.update(MEM0_TELEMETRY="False", MEM0_DIR=HOME.name)

from failover import URL, kill_leader
from mem0 import Memory
from mem0.embeddings.base import EmbeddingBase

DIMENSIONS = 256
NOTES = [("ada", "likes green tea"), ("ada", "takes fast trains"), ("bob-1", "likes black tea")]


class Words(EmbeddingBase):
    """Counts the words, so texts with the same words are near."""

    def embed(self, text, _memory_action=None):
        vector = [0.0] * DIMENSIONS
        for word in text.split():
            vector[zlib.crc32(word.encode()) % DIMENSIONS] += 1
        return vector


def open_memory(provider):
    # The clients of the model service are made, but never called.
    unused = {"provider": "openai", "config": {"api_key": "unused", "openai_base_url": "http://127.0.0.1:0"}}
    store = {f"{provider}_url": URL, "collection_name": f"memories_{provider}", "embedding_model_dims": DIMENSIONS}
    memory = Memory.from_config({"vector_store": {"provider": provider, "config": store}, "llm": unused, "embedder": unused,
                                 "history_db_path": ":memory:"})
    memory.embedding_model = Words()
    return memory


def texts(reply):
    return [found["memory"] for found in reply["results"]]


def check(memory):
    ada, bob = {"user_id": "ada"}, {"user_id": "bob-1"}
    assert sorted(texts(memory.get_all(filters=ada))) == ["likes green tea", "takes fast trains"]
    assert texts(memory.search("green tea", filters=bob)) == ["likes black tea"]

    [nearest] = memory.search("green tea", filters=ada, top_k=1)["results"]
    assert nearest["memory"] == "likes green tea"
    memory.update(nearest["id"], "likes strong coffee")
    assert texts(memory.search("coffee", filters=ada, top_k=1)) == ["likes strong coffee"]

    memory.delete(nearest["id"])
    assert texts(memory.get_all(filters=ada)) == ["takes fast trains"]
    memory.delete_all(user_id="ada")
    assert (texts(memory.get_all(filters=ada)), texts(memory.get_all(filters=bob))) == ([], ["likes black tea"])
    memory.vector_store.delete_col()


for name in ["redis", "valkey"]:
    first = open_memory(name)
    for user, note in NOTES:
        first.add(note, user_id=user, infer=False)
kill_leader()
for name in ["redis", "valkey"]:
    check(open_memory(name))
