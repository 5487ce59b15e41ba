"""Django Channels, with the core layer and the Pub/Sub layer: messages to a channel and to a group."""

import asyncio

from channels.layers import get_channel_layer
from django.conf import settings

from failover import OTHER_URLS, URL, kill_leader

BACKENDS = ["channels_redis.core.RedisChannelLayer", "channels_redis.pubsub.RedisPubSubChannelLayer"]
NODES = {"sender": URL, "follower": OTHER_URLS[0], "leader": OTHER_URLS[1]}
# Each layer has one host: Channels would shard over several.
settings.configure(CHANNEL_LAYERS={
    f"{backend} {node}": {"BACKEND": backend, "CONFIG": {"hosts": [url]}}
    for backend in BACKENDS for node, url in NODES.items()
})


async def join(layer):
    channel = await layer.new_channel()
    await layer.group_add("room", channel)
    return channel


async def expect(layer, channel, texts):
    for text in texts:
        assert await asyncio.wait_for(layer.receive(channel), 30) == {"type": "chat", "text": text}


async def chat(sender, follower, leader):
    """Returns the channel that remains in the group."""
    staying, leaving = await join(follower), await join(leader)
    receiving = asyncio.gather(expect(follower, staying, range(20)), expect(leader, leaving, range(20)))
    for text in range(20):
        await sender.group_send("room", {"type": "chat", "text": text})
    await receiving

    await leader.group_discard("room", leaving)
    await sender.group_send("room", {"type": "chat", "text": "group"})
    await sender.send(leaving, {"type": "chat", "text": "direct"})
    await expect(follower, staying, ["group"])
    await expect(leader, leaving, ["direct"])
    return staying


async def main():
    layers = [[get_channel_layer(f"{backend} {node}") for node in NODES] for backend in BACKENDS]
    channels = [await chat(*nodes) for nodes in layers]
    kill_leader()
    for (sender, follower, _), channel in zip(layers, channels):
        await sender.group_send("room", {"type": "chat", "text": "after"})
        await expect(follower, channel, ["after"])
    for sender, _, _ in layers:
        await sender.flush()


asyncio.run(main())
