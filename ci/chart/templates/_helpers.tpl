{{/* The labels that select the pods of one component. Takes (list $ component). */}}
{{- define "sierradb.selector" -}}
app.kubernetes.io/name: sierradb
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{/* The metadata of an object. Takes (list $ component suffix), where the suffix follows the release's name. */}}
{{- define "sierradb.metadata" -}}
{{- $root := first . -}}
name: {{ print $root.Release.Name (last .) | quote }}
namespace: {{ $root.Release.Namespace | quote }}
labels:
  {{- include "sierradb.selector" (initial .) | nindent 2 }}
  app.kubernetes.io/version: {{ $root.Chart.AppVersion | quote }}
  app.kubernetes.io/managed-by: {{ $root.Release.Service | quote }}
{{- end }}

{{/* The DNS name of the ready pods. */}}
{{- define "sierradb.clientHost" -}}
{{ .Release.Name }}.{{ .Release.Namespace }}.svc
{{- end }}

{{/* The DNS name of all pods. */}}
{{- define "sierradb.nodesHost" -}}
{{ .Release.Name }}-nodes.{{ .Release.Namespace }}.svc
{{- end }}

{{- define "sierradb.secretName" -}}
{{ .Values.existingSecret | default .Release.Name }}
{{- end }}

{{/* The values that cannot change, as a JSON object of texts. A value that is not set has an empty text. */}}
{{- define "sierradb.fixedValues" -}}
{{- $fixed := dict "founders" (toJson .Values.founders) "storage.size" .Values.storage.size "storage.className" .Values.storage.className }}
{{- $settings := .Values.settings | default dict }}
{{- range list "bucket.count" "partition.count" "partition.key_rule" "replication.factor" "segment.size_bytes" }}
  {{- $section := get $settings (splitList "." . | first) }}
  {{- $value := get $settings . }}
  {{- if kindIs "map" $section }}{{ $value = get $section (splitList "." . | last) | default $value }}{{ end }}
  {{- $_ := set $fixed (print "settings." .) ($value | default "" | toJson | trimAll "\"") }}
{{- end }}
{{- toJson $fixed }}
{{- end }}

{{/* Quotes an argument or a variable of a container, in which Kubernetes would expand $(NAME). */}}
{{- define "sierradb.literal" -}}
{{ . | replace "$" "$$" | quote }}
{{- end }}

{{/* The fields that all pods share. With those of sierradb.container, they pass Pod Security "restricted". */}}
{{- define "sierradb.pod" -}}
automountServiceAccountToken: false
# The variables of a service named sierra would look like settings.
enableServiceLinks: false
{{- with .Values.image.pullSecret }}
imagePullSecrets:
  - name: {{ quote . }}
{{- end }}
securityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }
{{- end }}

{{/* The fields that all containers share. */}}
{{- define "sierradb.container" -}}
image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
{{- end }}

{{/* The volume with the CA certificate, for tools that must not see the server's key. */}}
{{- define "sierradb.caVolume" -}}
- name: tls
  secret:
    secretName: {{ quote .Values.tls.secret }}
    items: [{ key: ca.crt, path: ca.crt }]
{{- end }}

{{/* The pod of the Job in first-start.yaml. */}}
{{- define "sierradb.firstStartPod" -}}
metadata:
  labels:
    {{- include "sierradb.selector" (list . "first-start") | nindent 4 }}
spec:
  {{- include "sierradb.pod" . | nindent 2 }}
  restartPolicy: OnFailure
  containers:
    - name: wait
      {{- include "sierradb.container" . | nindent 6 }}
      command: [sh, -c, 'trap "exit 143" TERM; until sierradb ping --alive "$@"; do sleep 1; done', wait]
      args:
        - --server={{ include "sierradb.clientHost" . }}:9090
        {{- if .Values.tls.secret }}
        - --cacert=/etc/sierradb/tls/ca.crt
        {{- end }}
      resources:
        requests: { cpu: 10m, memory: 32Mi }
  {{- if .Values.tls.secret }}
      volumeMounts:
        - { name: tls, mountPath: /etc/sierradb/tls, readOnly: true }
  volumes:
    {{- include "sierradb.caVolume" . | nindent 4 }}
  {{- end }}
{{- end }}

{{/* What follows the release's name in that of the Job. Kubernetes cannot change a Job's pod, so another pod gets another name. */}}
{{- define "sierradb.firstStartSuffix" -}}
-new-{{ include "sierradb.firstStartPod" . | sha256sum | trunc 6 }}
{{- end }}

{{/* The command of a container that runs a script after files/wait.sh. Takes (list $ name). */}}
{{- define "sierradb.script" -}}
- sh
- -c
- |
  {{- (first .).Files.Get "files/wait.sh" | trim | nindent 2 }}
  {{- (first .).Files.Get (printf "files/%s.sh" (last .)) | trim | nindent 2 }}
- {{ last . }}
{{- end }}

{{/* The variables of files/wait.sh. */}}
{{- define "sierradb.scriptVariables" -}}
- { name: DATA_DIR, value: /app/data/db }
- { name: NODES, value: {{ printf "%s:9090" (include "sierradb.nodesHost" .) | quote }} }
- { name: FIRST_START, value: {{ printf "%s%s.%s.svc" .Release.Name (include "sierradb.firstStartSuffix" .) .Release.Namespace | quote }} }
{{- if .Values.tls.secret }}
- { name: CA_FILE, value: /etc/sierradb/tls/ca.crt }
{{- end }}
{{- end }}
