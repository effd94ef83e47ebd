{{- include "muster.checkValues" . }}
{{- if include "muster.hasMembers" . }}
{{- include "muster.checkChange" . }}
{{- $name := include "muster.name" . }}
{{- $scheme := include "muster.scheme" . }}
{{- $domain := printf "%s-members.%s.svc" $name .Release.Namespace }}
{{- /* These lists are the same for three or more replicas, so that scaling restarts no pod. */}}
{{- $peers := list }}
{{- range $i := until 7 }}
{{- $peers = append $peers (printf "%s://%s-%d.%s:2380" $scheme $name $i $domain) }}
{{- end }}
{{- $required := min 3 (int .Values.replicas | default 3) }}
{{- /* The host names that HTTP clients may use: those of the Services and the pod, short or qualified. */}}
{{- $hosts := list }}
{{- range $host := list $name (printf "%s-members" $name) (printf "$(MUSTER_NAME).%s-members" $name) }}
{{- range $domain := list "" (printf ".%s" $.Release.Namespace) (printf ".%s.svc" $.Release.Namespace) (printf ".%s.svc.%s" $.Release.Namespace (default "cluster.local" $.Values.clusterDomain)) }}
{{- $hosts = append $hosts (print $host $domain) }}
{{- end }}
{{- end }}
{{- /* The order matters, because a variable may refer to earlier ones. */}}
{{- $settings := list
  (list "MUSTER_DATA_DIR" "/var/lib/muster/data")
  (list "MUSTER_LISTEN_CLIENT_URLS" (printf "%s://0.0.0.0:2379" $scheme))
  (list "MUSTER_ADVERTISE_CLIENT_URLS" (printf "%s://$(MUSTER_NAME).%s:2379" $scheme $domain))
  (list "MUSTER_LISTEN_PEER_URLS" (printf "%s://0.0.0.0:2380" $scheme))
  (list "MUSTER_INITIAL_ADVERTISE_PEER_URLS" (printf "%s://$(MUSTER_NAME).%s:2380" $scheme $domain))
  (list "MUSTER_LISTEN_METRICS_URLS" "http://0.0.0.0:2381")
  (list "MUSTER_DNS_LISTEN" "0.0.0.0:8600")
  (list "MUSTER_INITIAL_AUTO_COMPACTION_RETENTION" "auto")
  (list "MUSTER_JOIN" (join "," (slice $peers 0 $required)))
  (list "MUSTER_JOIN_OTHERS" (join "," (slice $peers $required 7)))
  (list "MUSTER_JOIN_TOKEN_FILE" "/etc/muster/join/token")
}}
{{- if .Values.secure }}
{{- $service := printf "%s.%s.svc" $name .Release.Namespace }}
{{- $settings = concat $settings (list
  (list "MUSTER_JOIN_ENROLL" "true")
  (list "MUSTER_ADMIN_PROFILE" "/var/lib/muster/profile")
  (list "MUSTER_CLUSTER_ADDRESS" (printf "%s,%s.%s" $service $service (default "cluster.local" .Values.clusterDomain)))
) }}
{{- else if .Values.tls.enabled }}
{{- $settings = concat $settings (list
  (list "MUSTER_CERT_FILE" "/etc/muster/tls/tls.crt")
  (list "MUSTER_KEY_FILE" "/etc/muster/tls/tls.key")
  (list "MUSTER_TRUSTED_CA_FILE" "/etc/muster/tls/ca.crt")
  (list "MUSTER_CLIENT_CERT_AUTH" "true")
  (list "MUSTER_PEER_CERT_FILE" "/etc/muster/peer/tls.crt")
  (list "MUSTER_PEER_KEY_FILE" "/etc/muster/peer/tls.key")
  (list "MUSTER_PEER_TRUSTED_CA_FILE" "/etc/muster/peer/ca.crt")
  (list "MUSTER_PEER_CLIENT_CERT_AUTH" "true")
) }}
{{- else }}
{{- $settings = concat $settings (list
  (list "MUSTER_ALLOW_INSECURE" "true")
  (list "MUSTER_HOST_WHITELIST" (join "," $hosts))
) }}
{{- end }}
{{- /* .Values.env replaces these entries, because Kubernetes rejects some updates to a list with duplicate names. */}}
{{- $env := dict }}
{{- range $variable, $value := .Values.env }}
{{- $_ := set $env $variable (kindIs "float64" $value | ternary (int64 $value) $value | toString) }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "muster.labels" . | nindent 4 }}
  annotations: {muster/chart: {{ dir .Template.BasePath | quote }}}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ $name }}-members
  # The cluster bootstraps only when all members are running.
  podManagementPolicy: Parallel
  minReadySeconds: {{ kindIs "invalid" .Values.minReadySeconds | ternary 35 .Values.minReadySeconds }}
  selector:
    matchLabels: {{- include "muster.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- merge (include "muster.labels" . | fromYaml) (.Values.podLabels | default dict) | toYaml | nindent 8 }}
      {{- with .Values.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      {{- include "muster.pod" . | nindent 6 }}
      {{- with .Values.serviceAccountName }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      {{- with .Values.affinity }}
      affinity: {{- toYaml . | nindent 8 }}
      {{- end }}
      topologySpreadConstraints:
        {{- $spread := list (dict "topologyKey" "topology.kubernetes.io/zone") (dict "topologyKey" "kubernetes.io/hostname") }}
        {{- range .Values.topologySpreadConstraints | default $spread }}
        {{- $defaults := dict "maxSkew" 1 "whenUnsatisfiable" "ScheduleAnyway" "labelSelector" (dict "matchLabels" (include "muster.selector" $ | fromYaml)) }}
        - {{- include "muster.override" (list $defaults .) | nindent 10 }}
        {{- end }}
      containers:
        - name: muster
          {{- include "muster.container" . | nindent 10 }}
          args: [server]
          env:
            {{- if hasKey $env "MUSTER_NAME" }}
            - {name: MUSTER_NAME, value: {{ get $env "MUSTER_NAME" | quote }}}
            {{- $_ := unset $env "MUSTER_NAME" }}
            {{- else }}
            - name: MUSTER_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            {{- end }}
            {{- range $settings }}
            {{- $variable := first . }}
            - {name: {{ $variable }}, value: {{ hasKey $env $variable | ternary (get $env $variable) (last .) | quote }}}
            {{- $_ := unset $env $variable }}
            {{- end }}
            {{- range $variable, $value := $env }}
            - {name: {{ $variable }}, value: {{ $value | quote }}}
            {{- end }}
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          envFrom:
            - configMapRef: {name: {{ $name }}-start}
          ports:
            - {name: client, containerPort: 2379}
            - {name: peer, containerPort: 2380}
            - {name: metrics, containerPort: 2381}
            - {name: join, containerPort: 2382}
            - {name: dns, containerPort: 8600, protocol: UDP}
            - {name: dns-tcp, containerPort: 8600}
          # There is no liveness probe, because a member may wait indefinitely for its peers.
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 5
            timeoutSeconds: 5
          {{- /* Not in values.yaml, where Helm would merge these requests with a user's lower limits. */}}
          {{- $resources := deepCopy (.Values.resources | default dict) }}
          {{- if not (or $resources.requests $resources.limits) }}
          {{- $_ := set $resources "requests" (dict "cpu" "100m" "memory" "256Mi") }}
          {{- end }}
          resources: {{- toYaml $resources | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/muster}
            - {name: join, mountPath: /etc/muster/join, readOnly: true}
            {{- if .Values.tls.enabled }}
            - {name: tls, mountPath: /etc/muster/tls, readOnly: true}
            - {name: peer, mountPath: /etc/muster/peer, readOnly: true}
            {{- end }}
            {{- if .Values.secure }}
            - {name: restore, mountPath: /etc/muster/restore, readOnly: true}
            {{- end }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - name: join
          secret: {secretName: {{ include "muster.tokenSecret" . }}, defaultMode: 0440, items: [{key: token, path: token}]}
        {{- if .Values.tls.enabled }}
        - name: tls
          secret: {secretName: {{ required "tls.secret: name a secret with tls.crt, tls.key and ca.crt for clients" .Values.tls.secret }}, defaultMode: 0440}
        - name: peer
          secret: {secretName: {{ required "tls.peerSecret: name a secret with tls.crt, tls.key and ca.crt for members" .Values.tls.peerSecret }}, defaultMode: 0440}
        {{- end }}
        {{- if .Values.secure }}
        # The exported CA keys, while they are needed for a restore.
        - name: restore
          secret: {secretName: {{ $name }}-restore, defaultMode: 0440, optional: true}
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
        {{- if .Values.secure }}
        # Kubernetes refuses changes here, and therefore a change of the value secure.
        annotations: {muster/secure: "true"}
        {{- end }}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.storage.size }}}
{{- end }}
