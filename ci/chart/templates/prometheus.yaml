{{- if .Values.prometheus.enabled }}
{{- $metadata := include "sierradb.metadata" (list . "server" "") | fromYaml }}
{{- $_ := mergeOverwrite $metadata.labels .Values.prometheus.labels }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  {{- toYaml $metadata | nindent 2 }}
spec:
  selector:
    matchLabels:
      {{- include "sierradb.selector" (list . "server") | nindent 6 }}
  podMetricsEndpoints:
    - port: http
      interval: 15s
      relabelings:
        # The rules and the dashboard expect this job.
        - { action: replace, targetLabel: job, replacement: sierradb }
        # The default is the address, which changes with every pod.
        - { action: replace, targetLabel: instance, sourceLabels: [namespace, pod], separator: / }
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- toYaml $metadata | nindent 2 }}
spec:
  {{- .Files.Get "files/alerts.yml" | trim | nindent 2 }}
{{- end }}
