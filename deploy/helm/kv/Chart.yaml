apiVersion: v2
name: kv
description: A replicated key-value store that speaks the Redis protocol and loses no acknowledged write
type: application
version: 0.1.7
appVersion: "0.1.7"
# The preStop pause needs 1.30.
kubeVersion: ">=1.30.0-0"
keywords: [redis, raft, key-value, database]
