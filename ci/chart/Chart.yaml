apiVersion: v2
name: sierradb
description: A cluster of SierraDB, an event store that speaks the Redis protocol
type: application
version: 0.9.0
appVersion: "0.9.0"
# Pods have had the label with their ordinal since 1.28.
kubeVersion: ">=1.28.0-0"
