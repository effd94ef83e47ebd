{{- /* An upgrade with --reuse-values lacks all values that are newer than the release, so the templates supply their defaults. */}}

{{- define "muster.name" -}}
{{- $app := .Values.nameOverride | default "muster" }}
{{- $name := contains $app .Release.Name | ternary .Release.Name (printf "%s-%s" (.Release.Name | trunc 38 | trimSuffix "-") $app) }}
{{- .Values.fullnameOverride | default $name | trunc 45 | trimSuffix "-" }}
{{- end }}

{{- /* Empty if the release has only agents. */}}
{{- define "muster.hasMembers" -}}
{{ if dig "enabled" true (.Values.members | default dict) }}true{{ end }}
{{- end }}

{{- /* What the last installation or upgrade recorded, even if it has been uninstalled. */}}
{{- define "muster.earlier" -}}
{{- lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-volumes" (include "muster.name" .)) | default dict | dig "data" dict | toYaml }}
{{- end }}

{{- /* Tells apart the pods of several aliases of the chart. An existing selector cannot change. */}}
{{- define "muster.app" -}}
{{- $app := .Values.nameOverride | default (empty .Values.fullnameOverride | ternary "muster" .Chart.Name) }}
{{- $app = (include "muster.earlier" . | fromYaml).app | default $app }}
{{- lookup "apps/v1" "StatefulSet" .Release.Namespace (include "muster.name" .) | default dict | dig "spec" "selector" "matchLabels" "app.kubernetes.io/name" $app }}
{{- end }}

{{- define "muster.selector" -}}
app.kubernetes.io/name: {{ include "muster.app" . }}
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- define "muster.labels" -}}
{{- $own := dict "app.kubernetes.io/version" .Chart.AppVersion "app.kubernetes.io/managed-by" .Release.Service "helm.sh/chart" (printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_") }}
{{- merge (include "muster.selector" . | fromYaml) $own (.Values.commonLabels | default dict) | toYaml }}
{{- end }}

{{- define "muster.scheme" -}}
{{ if or .Values.secure .Values.tls.enabled }}https{{ else }}http{{ end }}
{{- end }}

{{- /* How the members reach each other. They store their peers' URLs, so it cannot change. */}}
{{- define "muster.mode" -}}
{{- $url := get (.Values.env | default dict) "MUSTER_INITIAL_ADVERTISE_PEER_URLS" | default (include "muster.scheme" .) }}
{{- if .Values.secure }}secure{{ else if hasPrefix "https" $url }}tls{{ else }}plain{{ end }}
{{- end }}

{{- /* The fields of the first argument, replaced by those of the second, without the empty strings. */}}
{{- define "muster.override" -}}
{{- $fields := first . }}
{{- range $key, $value := last . }}
{{- $_ := set $fields $key $value }}
{{- if or (kindIs "invalid" $value) (eq (toString $value) "") }}{{ $_ := unset $fields $key }}{{ end }}
{{- end }}
{{- toYaml $fields }}
{{- end }}

{{- /* The fields that the pods of the members and of the backup runner share. */}}
{{- define "muster.pod" -}}
{{- $context := dict "runAsNonRoot" true "runAsUser" 65532 "runAsGroup" 65532 "fsGroup" 65532 "fsGroupChangePolicy" "OnRootMismatch" "seccompProfile" (dict "type" "RuntimeDefault") -}}
# Service links would add environment variables that look like Muster settings.
enableServiceLinks: false
automountServiceAccountToken: false
securityContext: {{- include "muster.override" (list $context .Values.podSecurityContext) | nindent 2 }}
{{- range $field := list "imagePullSecrets" "nodeSelector" "tolerations" "priorityClassName" }}
{{- with get $.Values $field }}
{{ $field }}: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}
{{- end }}

{{- /* The same for their containers. */}}
{{- define "muster.container" -}}
{{- $context := dict "allowPrivilegeEscalation" false "readOnlyRootFilesystem" true "capabilities" (dict "drop" (list "ALL")) -}}
image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext: {{- include "muster.override" (list $context .Values.securityContext) | nindent 2 }}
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
