{{/*
The settings of the server as SIERRA_ variables, which the tools in `kubectl exec` read too.
Nothing here may depend on `replicas`, or scaling would restart every pod.
*/}}
{{- define "sierradb.settings" -}}
{{- $fromPod := dict
  "node.name" "metadata.name"
  "node.index" "metadata.labels['apps.kubernetes.io/pod-index']"
}}
{{- if .Values.zones.enabled }}
  {{- $_ := set $fromPod "node.zone" "metadata.labels['topology.kubernetes.io/zone']" }}
{{- end }}
{{- $settings := dict
  "dir" "/app/data/db"
  "node.count" (toJson .Values.founders)
  "network.client_address" "0.0.0.0:9090"
  "network.cluster_address" "/ip4/0.0.0.0/tcp/9191"
  "http.address" "0.0.0.0:9190"
  "auth.password_file" "/etc/sierradb/secrets/password"
  "cluster.secret_file" "/etc/sierradb/secrets/cluster-secret"
  "cluster.name" (printf "%s/%s" .Release.Namespace .Release.Name)
  "cluster.seeds" (printf "/dns4/%s/tcp/9191" (include "sierradb.nodesHost" .))
  "cluster.auto_replace" "true"
  "storage.allow_create" "false"
}}
{{- if .Values.tls.secret }}
  {{- $_ := set $settings "tls.certificate_file" "/etc/sierradb/tls/tls.crt" }}
  {{- $_ := set $settings "tls.key_file" "/etc/sierradb/tls/tls.key" }}
  {{- $_ := set $settings "cluster.join_ca_file" "/etc/sierradb/tls/ca.crt" }}
{{- end }}

{{- $given := dict }}
{{- range $section, $content := .Values.settings }}
  {{- if kindIs "map" $content }}
    {{- range $key, $value := $content }}
      {{- $_ := set $given (printf "%s.%s" $section $key) $value }}
    {{- end }}
  {{- else }}
    {{- $_ := set $given $section $content }}
  {{- end }}
{{- end }}
{{- $reserved := concat (keys $fromPod $settings) (list "node.zone" "cluster.join" "cluster.allow_join") }}
{{- range $name, $value := $given }}
  {{- if has $name (list "auth.password" "cluster.secret") }}
    {{- fail (printf "settings.%s cannot be set; put it into a Secret, and name that in existingSecret" $name) }}
  {{- else if has $name $reserved }}
    {{- fail (printf "settings.%s cannot be set, because the chart decides it; remove it" $name) }}
  {{- else if kindIs "map" $value }}
    {{- fail (printf "settings.%s is a map; give it a single value or a list" $name) }}
  {{- else if not (kindIs "invalid" $value) }}
    {{- /* toJson prints large numbers without an exponent. */}}
    {{- $text := kindIs "string" $value | ternary $value (toJson $value) }}
    {{- if kindIs "slice" $value }}{{ $text = join (eq $name "auth.users" | ternary "\n" ",") $value }}{{ end }}
    {{- include "sierradb.checkSetting" (list $ $name $text) }}
    {{- $_ := set $settings $name $text }}
  {{- end }}
{{- end }}

{{- range $name, $field := $fromPod }}
- name: SIERRA_{{ $name | replace "." "__" | upper }}
  valueFrom: { fieldRef: { fieldPath: {{ quote $field }} } }
{{- end }}
{{- range $name, $text := $settings }}
- name: SIERRA_{{ $name | replace "." "__" | upper }}
  value: {{ include "sierradb.literal" $text }}
{{- end }}
{{- end }}

{{/*
Fails unless the server has this setting and allows the value. Takes (list $ name text).
files/settings.txt is the manual's table of settings, which is generated from the server.
*/}}
{{- define "sierradb.checkSetting" -}}
{{- $name := index . 1 }}
{{- $text := index . 2 }}
{{- $row := (first .).Files.Get "files/settings.txt" | regexFind (printf "(?m)^\\| `%s` \\|.*" (regexQuoteMeta $name)) }}
{{- if not $row }}
  {{- fail (printf "settings.%s is not a setting of the server; see the configuration reference" $name) }}
{{- else if not $text }}
  {{- fail (printf "settings.%s is empty; give it a value or remove it" $name) }}
{{- end }}
{{- $allowed := index (splitList "|" $row) 3 | trim }}
{{- $words := splitList " " $allowed }}
{{- $isNumber := regexMatch "^[0-9]+$" $text }}
{{- $isValid := true }}
{{- if hasPrefix "`" $allowed }}
  {{- $isValid = has $text ($allowed | replace "`" "" | splitList ", ") }}
{{- else if regexMatch "^[0-9]+ to [0-9]+$" $allowed }}
  {{- $isValid = and $isNumber (ge (atoi $text) (atoi (first $words))) (le (atoi $text) (atoi (last $words))) }}
{{- else if regexMatch "^at least [0-9]+$" $allowed }}
  {{- $isValid = and $isNumber (ge (atoi $text) (atoi (last $words))) }}
{{- else if regexMatch "_(bytes|ms)$" $name }}
  {{- $allowed = "whole numbers without a unit" }}
  {{- $isValid = $isNumber }}
{{- end }}
{{- if not $isValid }}
  {{- fail (printf "settings.%s is %q; the allowed values are %s" $name $text $allowed) }}
{{- end }}
{{- end }}
