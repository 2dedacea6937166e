{{- if .Values.console.enabled }}
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "sierradb.metadata" (list . "console" "-console") | nindent 2 }}
spec:
  # The console keeps logins in its memory.
  replicas: 1
  selector:
    matchLabels:
      {{- include "sierradb.selector" (list . "console") | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "sierradb.selector" (list . "console") | nindent 8 }}
    spec:
      {{- include "sierradb.pod" . | nindent 6 }}
      containers:
        - name: console
          {{- include "sierradb.container" . | nindent 10 }}
          command: [sierradb, console]
          args:
            - --server={{ include "sierradb.clientHost" . }}:9090
            {{- if .Values.tls.secret }}
            - --cacert=/etc/sierradb/tls/ca.crt
            {{- end }}
            {{- with .Values.console.url }}
            - {{ include "sierradb.literal" (print "--url=" .) }}
            - --behind-proxy
            - --listen=0.0.0.0:9080
          ports:
            - { name: http, containerPort: 9080 }
          readinessProbe:
            tcpSocket: { port: http }
            periodSeconds: 5
            {{- end }}
          resources:
            requests: { cpu: 50m, memory: 64Mi }
      {{- if .Values.tls.secret }}
          volumeMounts:
            - { name: tls, mountPath: /etc/sierradb/tls, readOnly: true }
      volumes:
        {{- include "sierradb.caVolume" . | nindent 8 }}
      {{- end }}
{{- if .Values.console.url }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "sierradb.metadata" (list . "console" "-console") | nindent 2 }}
spec:
  selector:
    {{- include "sierradb.selector" (list . "console") | nindent 4 }}
  ports:
    - { name: http, port: 9080, targetPort: http }
{{- end }}
{{- end }}
