apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "sierradb.metadata" (list . "server" "") | nindent 2 }}
spec:
  # However many pods there are, any two may hold two of a bucket's three replicas.
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "sierradb.selector" (list . "server") | nindent 6 }}
