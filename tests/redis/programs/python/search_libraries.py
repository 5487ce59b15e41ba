"""LangGraph, RedisVL, LangChain and Redis OM, which need JSON and search. The embeddings are made up."""

import operator
import zlib
from typing import Annotated, TypedDict

from failover import OTHER_URLS, URL, kill_leader
from langchain_core.embeddings import Embeddings
from langchain_core.messages import HumanMessage
from langchain_core.outputs import Generation
from langchain_redis import (
    RedisCache,
    RedisChatMessageHistory,
    RedisConfig,
    RedisSemanticCache,
    RedisVectorStore,
)
from langgraph.checkpoint.redis import RedisSaver
from langgraph.graph import START, StateGraph
from langgraph.store.redis import RedisStore
from redis import Redis, RedisError
from redis_om import Field, HashModel, JsonModel, Migrator
from redisvl.extensions.cache.llm import SemanticCache
from redisvl.extensions.message_history import MessageHistory, SemanticMessageHistory
from redisvl.extensions.router import Route, SemanticRouter
from redisvl.index import SearchIndex
from redisvl.query import (
    AggregateHybridQuery,
    CountQuery,
    FilterQuery,
    TextQuery,
    VectorQuery,
    VectorRangeQuery,
)
from redisvl.query.filter import Geo, GeoRadius, Num, Tag, Text
from redisvl.utils.vectorize import CustomVectorizer

DIMENSIONS = 256


def embed(text, **_):
    """Counts the words, so texts with the same words are near."""
    vector = [0.0] * DIMENSIONS
    for word in text.lower().split():
        vector[zlib.crc32(word.encode()) % DIMENSIONS] += 1
    return vector


class Words(Embeddings):
    def embed_documents(self, texts):
        return [embed(text) for text in texts]

    def embed_query(self, text):
        return embed(text)


def redisvl_index(storage):
    index = SearchIndex.from_dict({
        "index": {"name": f"users_{storage}", "prefix": f"user_{storage}", "storage_type": storage},
        "fields": [
            {"name": "user", "type": "tag"},
            {"name": "job", "type": "text", "attrs": {"sortable": True}},
            {"name": "age", "type": "numeric"},
            {"name": "office", "type": "geo"},
            {"name": "v", "type": "vector", "attrs": {"dims": DIMENSIONS, "distance_metric": "cosine", "algorithm": "hnsw"}},
        ],
    }, redis_url=URL)
    index.create(overwrite=True)
    vectorizer = CustomVectorizer(embed)
    people = [("ada-1", "software engineer", 36, "-0.13,51.51"), ("bo", "doctor", 50, "2.35,48.86"), ("cy", "engineering lead", 20, "2,49")]
    index.load([{"user": user, "job": job, "age": age, "office": office, "v": vectorizer.embed(job, as_buffer=storage == "hash")}
                for user, job, age, office in people])

    def users(query):
        return [found["user"] for found in index.query(query)]

    assert users(VectorQuery(embed("doctor"), "v", ["user"], num_results=1)) == ["bo"]
    assert users(VectorQuery(embed("doctor"), "v", ["user"], filter_expression=Tag("user") == "ada-1")) == ["ada-1"]
    assert users(VectorRangeQuery(embed("software lead"), "v", ["user"], (Num("age") < 30), distance_threshold=0.6)) == ["cy"]
    assert users(FilterQuery(Geo("office") == GeoRadius(2.3, 48.9, 100, "km"), ["user"], sort_by="age")) == ["cy", "bo"]
    assert index.query(CountQuery(Text("job") % "engine*")) == 2
    assert users(TextQuery("doctors", "job", return_fields=["user"], stopwords=None)) == ["bo"]
    assert users(AggregateHybridQuery("lead", "job", embed("lead"), "v", return_fields=["user"], stopwords=None))[0] == "cy"
    assert SearchIndex.from_existing(index.name, redis_url=URL).schema.field_names == index.schema.field_names
    index.delete()
    assert not index.exists()


def redisvl_extensions():
    vectorizer = CustomVectorizer(embed)
    cache = SemanticCache("answers", distance_threshold=0.2, vectorizer=vectorizer, redis_url=URL)
    cache.store("what is the capital of france", "Paris")
    assert [hit["response"] for hit in cache.check("what is the capital city of france")] == ["Paris"]
    assert not cache.check("how tall is a giraffe")

    messages = [{"role": "user", "content": "i like green tea"}, {"role": "llm", "content": "trains are fast"}]
    history = MessageHistory("chat", redis_url=URL)
    history.add_messages(messages)
    assert history.get_recent() == messages
    semantic = SemanticMessageHistory("semantic_chat", vectorizer=vectorizer, redis_url=URL)
    semantic.add_messages(messages)
    assert semantic.get_relevant("are trains fast") == messages[1:]

    routes = [Route(name="greeting", references=["hello there", "good morning"]), Route(name="farewell", references=["bye now"])]
    router = SemanticRouter("router", routes, vectorizer=vectorizer, redis_url=URL)
    assert (router("bye").name, router("hello").name, router("giraffe").name) == ("farewell", "greeting", None)


def langchain():
    config = RedisConfig(index_name="notes", redis_url=URL, metadata_schema=[{"name": "topic", "type": "tag"}])
    store = RedisVectorStore(Words(), config=config)
    store.add_texts(["green tea", "black tea", "fast trains"], [{"topic": "drink"}, {"topic": "drink"}, {"topic": "travel"}])
    assert [note.page_content for note in store.similarity_search("green", k=1)] == ["green tea"]
    assert [note.page_content for note in store.similarity_search("green", filter=Tag("topic") == "travel")] == ["fast trains"]

    for cache in RedisCache(redis_url=URL), RedisSemanticCache(Words(), redis_url=URL):
        cache.update("a question", "model", [Generation(text="an answer")])
        assert [generation.text for generation in cache.lookup("a question", "model")] == ["an answer"]

    history = RedisChatMessageHistory("session-1", redis_url=URL)
    history.add_messages([HumanMessage("first"), HumanMessage("second")])
    assert [message.content for message in history.messages] == ["first", "second"]
    history.clear()
    assert not history.messages


def redis_om(base):
    class Customer(base, index=True):
        name: str = Field(index=True)
        age: int = Field(index=True, sortable=True)
        bio: str = Field(index=True, full_text_search=True)

        class Meta:
            database = Redis.from_url(URL, decode_responses=True)
            model_key_prefix = base.__name__

    Migrator(conn=Customer.Meta.database).run()
    for name, age, bio in [("Ada L.", 36, "writes programs"), ("Bo", 50, "grows roses"), ("Cy", 20, "programs robots")]:
        Customer(name=name, age=age, bio=bio).save()

    def names(condition):
        return [customer.name for customer in Customer.find(condition).sort_by("age").all()]

    assert names(Customer.bio % "program") == ["Cy", "Ada L."]
    assert names((Customer.name == "Ada L.") | (Customer.age > 40)) == ["Ada L.", "Bo"]
    assert names((Customer.name != "Bo") & (Customer.age >= 30)) == ["Ada L."]


def langgraph_store():
    with RedisStore.from_conn_string(URL, index={"dims": DIMENSIONS, "embed": Words(), "fields": ["text"]}) as store:
        store.setup()
        store.put(("users", "1"), "drink", {"text": "green tea"})
        store.put(("users", "1"), "travel", {"text": "fast trains"})
        assert store.get(("users", "1"), "drink").value == {"text": "green tea"}
        assert [item.key for item in store.search(("users",), query="trains", limit=1)] == ["travel"]
        assert store.list_namespaces() == [("users", "1")]


class Steps(TypedDict):
    done: Annotated[list, operator.add]


def langgraph_workflow():
    """The node of the workflow dies in its third step. Through another node, it resumes there."""
    ran = []

    def step(name):
        def run(_):
            ran.append(name)
            if ran == ["first", "second", "third"]:
                kill_leader()
                raise ConnectionError
            return {"done": [name]}
        return name, run

    builder = StateGraph(Steps).add_sequence([step(name) for name in ("first", "second", "third")]).add_edge(START, "first")
    config = {"configurable": {"thread_id": "order-1"}}
    with RedisSaver.from_conn_string(OTHER_URLS[-1]) as saver:
        saver.setup()
        try:
            builder.compile(checkpointer=saver).invoke({"done": []}, config, durability="sync")
        except (ConnectionError, RedisError):
            assert len(ran) == 3, ran
    with RedisSaver.from_conn_string(URL) as saver:
        saver.setup()
        graph = builder.compile(checkpointer=saver)
        assert graph.invoke(None, config) == {"done": ["first", "second", "third"]}
        assert ran == ["first", "second", "third", "third"]
        assert [state.metadata["step"] for state in graph.get_state_history(config)] == [3, 2, 1, 0, -1]


redisvl_index("hash")
redisvl_index("json")
redisvl_extensions()
langchain()
redis_om(HashModel)
redis_om(JsonModel)
langgraph_store()
langgraph_workflow()
