{{- define "muster.name" -}}
{{- if contains "muster" .Release.Name }}{{ .Release.Name | trunc 45 | trimSuffix "-" }}{{ else }}{{ printf "%s-muster" (.Release.Name | trunc 38 | trimSuffix "-") }}{{ end }}
{{- end }}

{{- define "muster.selector" -}}
app.kubernetes.io/name: muster
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- define "muster.labels" -}}
{{ include "muster.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version }}
{{- end }}

{{- /* The join token that the chart of release 0.2.0 generated. Running members use it, so it is kept. */}}
{{- define "muster.earlierToken" -}}
{{ lookup "v1" "Secret" .Release.Namespace (printf "%s-join" (include "muster.name" .)) | default dict | dig "data" "token" "" }}
{{- end }}

{{- define "muster.tokenSecret" -}}
{{- if .Values.joinTokenSecret }}{{ .Values.joinTokenSecret }}
{{- else }}{{ include "muster.name" . }}-join{{ if not (include "muster.earlierToken" .) }}-token{{ end }}
{{- end }}
{{- end }}
