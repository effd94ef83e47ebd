{{- if not .Values.joinTokenSecret }}
{{- $name := include "muster.tokenSecret" . }}
{{- $earlier := include "muster.earlierToken" . }}
{{- if not $earlier }}
# A token that the chart made up would change with every rendering under Argo CD. Kubernetes makes this one, once.
# The account has no role, and no pod runs as it.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  labels: {{- include "muster.labels" . | nindent 4 }}
automountServiceAccountToken: false
---
{{- end }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels: {{- include "muster.labels" . | nindent 4 }}
{{- if $earlier }}
data:
  token: {{ $earlier }}
{{- else }}
  annotations:
    kubernetes.io/service-account.name: {{ $name }}
type: kubernetes.io/service-account-token
{{- end }}
{{- end }}
