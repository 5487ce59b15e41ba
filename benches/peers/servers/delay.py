"""A cluster whose nodes reach each other through relays that delay every byte."""

from launcher import Cluster
from relay import Relay


class DistantCluster(Cluster):
    ROUND_TRIP_SECONDS = 0.002

    def __init__(self, *arguments):
        self.relays = {}
        super().__init__(*arguments)

    def relay_to(self, port):
        return Relay(port, self.ROUND_TRIP_SECONDS / 2)

    def settings(self, node):
        peers = dict(self.peers)
        for other, peer in self.peers.items():
            if other not in self.relays:
                self.relays[other] = self.relay_to(int(peer.rpartition(":")[2]))
            if other != node:
                peers[other] = f"127.0.0.1:{self.relays[other].port}"
        return peers, self.options, None

    def close(self, keep_logs=False):
        super().close(keep_logs)
        for relay in self.relays.values():
            relay.close()
