{{- if include "muster.hasMembers" . }}
{{- $name := include "muster.name" . }}
{{- $recovery := .Values.recovery | default dict }}
# A member reads these settings when it starts, so changing them restarts no pod.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-start
  labels: {{- include "muster.labels" . | nindent 4 }}
data:
  MUSTER_JOIN_EXPECT: {{ hasKey (.Values.env | default dict) "MUSTER_JOIN" | ternary 0 (int .Values.replicas) | quote }}
  {{- if $recovery.cluster }}
  MUSTER_RECOVER_CLUSTER: {{ quote $recovery.cluster }}
  MUSTER_RECOVER_MEMBER: {{ quote $recovery.member }}
  {{- with $recovery.from }}
  MUSTER_RECOVER_FROM: {{ quote . }}
  {{- end }}
  {{- end }}
---
# Argo CD renders the chart without access to the release, so muster.checkChange sees no change.
# Kubernetes then refuses this object, which Argo CD applies before the others.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-secure-and-tls-cannot-change
  labels: {{- include "muster.labels" . | nindent 4 }}
  annotations: {argocd.argoproj.io/sync-wave: "-1"}
immutable: true
data:
  mode: {{ include "muster.mode" . }}
---
# Outlasts the release, as its claims do, so that a new installation can tell what they hold.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-volumes
  labels: {{- include "muster.labels" . | nindent 4 }}
  annotations: {helm.sh/resource-policy: keep}
data:
  mode: {{ include "muster.mode" . }}
  app: {{ include "muster.app" . | quote }}
  # The number of members, also while they are stopped.
  replicas: {{ int .Values.replicas | default (include "muster.earlier" . | fromYaml).replicas | default 0 | quote }}
{{- end }}
