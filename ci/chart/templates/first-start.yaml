{{- /*
Pods create or restore a database only while this Job runs, and it ends once the cluster is up. An upgrade renders it
only if it has not finished. `helm template` always does, and applying a finished Job again does not run it.
*/}}
{{- $suffix := include "sierradb.firstStartSuffix" . }}
{{- $name := print .Release.Name $suffix }}
{{- $earlier := lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name | dig "metadata" "annotations" "sierradb/first-start" $name }}
{{- $job := lookup "batch/v1" "Job" .Release.Namespace $earlier }}
{{- if or .Release.IsInstall (and $job (not (dig "status" "succeeded" 0 $job))) }}
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "sierradb.metadata" (list . "first-start" $suffix) | nindent 2 }}
spec:
  # A restore can take longer than any machine stays.
  backoffLimit: 1000
  template:
    {{- include "sierradb.firstStartPod" . | nindent 4 }}
---
# This name resolves only while the Job runs.
apiVersion: v1
kind: Service
metadata:
  {{- include "sierradb.metadata" (list . "first-start" $suffix) | nindent 2 }}
spec:
  clusterIP: None
  selector:
    {{- include "sierradb.selector" (list . "first-start") | nindent 4 }}
{{- end }}
