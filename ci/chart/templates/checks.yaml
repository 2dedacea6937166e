{{- /* The rules that values.schema.json cannot express, or not with a clear message. This file renders nothing. */}}
{{- if not (regexMatch "^[a-z][a-z0-9-]{0,51}$" .Release.Name) }}
  {{- fail (printf "the release name %q cannot name services and pods; use up to 52 letters, digits and dashes, and begin with a letter" .Release.Name) }}
{{- end }}

{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name }}
  {{- $before := dig "metadata" "annotations" "sierradb/fixed-values" "{}" . | fromJson }}
  {{- /* Before a pod is ready, a restore may ask for other settings. Afterwards the servers would ignore them. */}}
  {{- $isRunning := gt (dig "status" "readyReplicas" 0 . | int) 0 }}
  {{- range $name, $text := include "sierradb.fixedValues" $ | fromJson }}
    {{- $old := dig $name $text $before }}
    {{- if and (ne $old $text) (or $isRunning (not (hasPrefix "settings." $name))) }}
      {{- $hint := eq $name "founders" | ternary ", and use replicas to change the number of nodes" "" }}
      {{- fail (printf "%s cannot change; %s%s" $name (empty $old | ternary "remove it" (print "set it back to " $old)) $hint) }}
    {{- end }}
  {{- end }}
{{- end }}

{{- with .Values }}
  {{- if lt (int .replicas) (int .founders) }}
    {{- fail (printf "replicas is %v, but must be at least founders (%v); raise it, or lower founders for a new cluster" .replicas .founders) }}
  {{- end }}
  {{- if and .console.url (not .console.enabled) }}
    {{- fail "console.url is set, but the console is off; set console.enabled too" }}
  {{- end }}
  {{- if and .backup.target (not .backup.secret) }}
    {{- fail "backup.secret is missing; name a Secret with the keys for backup.target" }}
  {{- end }}
  {{- if and .restore.from (not .restore.secret) }}
    {{- fail "restore.secret is missing; name a Secret with the keys for restore.from" }}
  {{- end }}
  {{- if and .restore.at (not .restore.from) }}
    {{- fail "restore.at is set without restore.from; name the backup, or remove restore.at" }}
  {{- end }}
  {{- if and .restore.from (eq (trimSuffix "/" .restore.from) (trimSuffix "/" .backup.target)) }}
    {{- fail "backup.target is the same as restore.from, and a backup refuses a restored database; choose a new prefix" }}
  {{- end }}
{{- end }}
