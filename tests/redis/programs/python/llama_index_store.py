"""LlamaIndex with its Redis vector store: the default schema, and one with metadata. The embeddings are made up."""

import asyncio
import zlib

from failover import URL, kill_leader
from llama_index.core import Document, Settings, StorageContext, VectorStoreIndex
from llama_index.core.embeddings import BaseEmbedding
from llama_index.core.llms import MockLLM
from llama_index.core.vector_stores import MetadataFilter, MetadataFilters
from llama_index.vector_stores.redis import RedisVectorStore
from redis import Redis
from redisvl.index import SearchIndex
from redisvl.schema import IndexSchema

# Those of the default schema.
DIMENSIONS = 1536
NOTES = [("green tea", "drink", 2020), ("black tea with milk", "drink", 2023), ("fast trains", "travel", 2024)]


class Words(BaseEmbedding):
    """Counts the words, so texts with the same words are near."""

    def _get_text_embedding(self, text):
        vector = [0.0] * DIMENSIONS
        for word in text.lower().split():
            vector[zlib.crc32(word.encode()) % DIMENSIONS] += 1
        return vector

    def _get_query_embedding(self, query):
        return self._get_text_embedding(query)

    async def _aget_query_embedding(self, query):
        return self._get_text_embedding(query)


def build(store):
    documents = [Document(id_=f"note-{year}", text=text, metadata={"topic": topic, "year": year}) for text, topic, year in NOTES]
    return VectorStoreIndex.from_documents(documents, storage_context=StorageContext.from_defaults(vector_store=store))


def texts(index, query, *filters):
    retriever = index.as_retriever(similarity_top_k=2, filters=MetadataFilters(filters=list(filters)) if filters else None)
    return [found.text for found in retriever.retrieve(query)]


def default_schema():
    store = RedisVectorStore(redis_client=Redis.from_url(URL), overwrite=True)
    index = build(store)
    assert texts(index, "green tea") == ["green tea", "black tea with milk"]
    # This model replies with its prompt.
    assert "fast trains" in str(index.as_query_engine(similarity_top_k=1).query("trains"))
    store.delete("note-2020")
    assert texts(index, "green tea") == ["black tea with milk", "fast trains"]
    store.delete_index()
    assert not store.index_exists()
    assert not Redis.from_url(URL).keys("llama_index/*")


def own_schema():
    schema = IndexSchema.from_dict({
        "index": {"name": "llama_notes", "prefix": "llama_note", "key_separator": ":"},
        "fields": [
            {"name": "id", "type": "tag"},
            {"name": "doc_id", "type": "tag"},
            {"name": "text", "type": "text"},
            {"name": "topic", "type": "tag"},
            {"name": "year", "type": "numeric"},
            {"name": "vector", "type": "vector", "attrs": {"dims": DIMENSIONS, "algorithm": "hnsw", "distance_metric": "cosine"}},
        ],
    })
    build(RedisVectorStore(schema=schema, redis_url=URL, overwrite=True))
    kill_leader()
    # A later process reads the schema from the server.
    from_server = SearchIndex.from_existing("llama_notes", redis_url=URL).schema
    assert from_server.field_names == schema.field_names
    store = RedisVectorStore(schema=schema, redis_url=URL)
    index = VectorStoreIndex.from_vector_store(store)
    assert asyncio.run(index.as_retriever().aretrieve("milk"))[0].text == "black tea with milk"
    is_drink = MetadataFilter(key="topic", value="drink")
    assert texts(index, "tea", MetadataFilter(key="topic", value="travel")) == ["fast trains"]
    assert texts(index, "green", is_drink, MetadataFilter(key="year", value=2021, operator=">=")) == ["black tea with milk"]
    assert texts(index, "trains", MetadataFilter(key="text", value="milk", operator="text_match")) == ["black tea with milk"]
    store.delete_nodes(filters=MetadataFilters(filters=[is_drink]))
    assert texts(index, "tea") == ["fast trains"]
    store.delete_index()


Settings.embed_model = Words()
Settings.llm = MockLLM()
default_schema()
own_schema()
