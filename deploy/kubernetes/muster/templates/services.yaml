{{- define "muster.service" }}
  {{- with .annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- range $field, $value := omit . "annotations" }}
  {{- if $value }}
  {{ $field }}: {{ toJson $value }}
  {{- end }}
  {{- end }}
{{- end -}}
{{- if include "muster.hasMembers" . }}
# For clients.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "muster.name" . }}
  labels: {{- include "muster.labels" . | nindent 4 }}
  {{- include "muster.service" (.Values.service | default dict) }}
  selector: {{- include "muster.selector" . | nindent 4 }}
  ports:
    - {name: client, port: 2379, targetPort: client}
    - {name: dns, port: 53, targetPort: dns, protocol: UDP}
    - {name: dns-tcp, port: 53, targetPort: dns-tcp}
{{- if (.Values.externalService | default dict).type }}
---
# For clients outside Kubernetes. It omits DNS, because many load balancers cannot mix TCP and UDP.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "muster.name" . }}-external
  labels: {{- include "muster.labels" . | nindent 4 }}
  {{- include "muster.service" .Values.externalService }}
  selector: {{- include "muster.selector" . | nindent 4 }}
  ports:
    - {name: client, port: 2379, targetPort: client}
{{- end }}
---
# For DNS. A member without a quorum is not ready, but still answers from its own data.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "muster.name" . }}-dns
  labels: {{- include "muster.labels" . | nindent 4 }}
  {{- include "muster.service" (.Values.dnsService | default dict) }}
  publishNotReadyAddresses: true
  selector: {{- include "muster.selector" . | nindent 4 }}
  ports:
    - {name: dns, port: 53, targetPort: dns, protocol: UDP}
    - {name: dns-tcp, port: 53, targetPort: dns-tcp}
---
# Gives each member a DNS name even before it is ready, because it needs its peers to become ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "muster.name" . }}-members
  labels: {{- include "muster.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "muster.selector" . | nindent 4 }}
  ports:
    - {name: client, port: 2379, targetPort: client}
    - {name: peer, port: 2380, targetPort: peer}
    - {name: metrics, port: 2381, targetPort: metrics}
    - {name: join, port: 2382, targetPort: join}
{{- end }}
