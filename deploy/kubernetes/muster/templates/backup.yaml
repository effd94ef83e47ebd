{{- /* An upgrade with --reuse-values may lack any of these values. */}}
{{- $backup := .Values.backup | default dict }}
{{- if $backup.enabled }}
{{- if eq (empty $backup.to) (empty $backup.claim) }}
{{- fail "backup: set either backup.to to s3://BUCKET/PREFIX, or backup.claim to the name of a PersistentVolumeClaim" }}
{{- end }}
{{- if eq (empty $backup.recipients) (empty $backup.unencrypted) }}
{{- fail "backup: set either backup.recipients to age public keys, or backup.unencrypted to true" }}
{{- end }}
{{- /* A private key must not reach the Deployment, which more people may read than a Secret. */}}
{{- if contains "AGE-SECRET-KEY-" (join "," $backup.recipients) }}
{{- fail "backup.recipients holds a private key: give the public key, which age-keygen -y prints" }}
{{- end }}
{{- $name := include "muster.name" . }}
{{- /* The runner needs each member's own address, to find one whose log reaches back far enough. */}}
{{- $endpoints := list }}
{{- range $i := until (max 1 (int .Values.replicas) | int) }}
{{- $endpoints = append $endpoints (printf "%s://%s-%d.%s-members.%s.svc:2379" (include "muster.scheme" $) $name $i $name $.Release.Namespace) }}
{{- end }}
{{- $env := dict
  "MUSTER_BACKUP_ENDPOINTS" (join "," $endpoints)
  "MUSTER_BACKUP_TO" ($backup.to | default "/backups")
  "MUSTER_BACKUP_DATA_DIR" "/var/lib/muster/backup"
  "MUSTER_BACKUP_METRICS_LISTEN" "0.0.0.0:2381"
}}
{{- if $backup.unencrypted }}
{{- $_ := set $env "MUSTER_BACKUP_UNENCRYPTED" "true" }}
{{- else }}
{{- $_ := set $env "MUSTER_BACKUP_RECIPIENT" (join "," $backup.recipients) }}
{{- end }}
{{- if .Values.secure }}
{{- /* An enrolled runner follows the members itself. Its name must outlast its pod. */}}
{{- $_ := unset $env "MUSTER_BACKUP_ENDPOINTS" }}
{{- $_ := set $env "MUSTER_BACKUP_NAME" (printf "%s-backup" $name) }}
{{- $_ := set $env "MUSTER_BACKUP_ENROLL_FILE" "/etc/muster/enroll/token" }}
{{- else if .Values.tls.enabled }}
{{- $_ := set $env "MUSTER_BACKUP_CERT" "/etc/muster/client/tls.crt" }}
{{- $_ := set $env "MUSTER_BACKUP_KEY" "/etc/muster/client/tls.key" }}
{{- $_ := set $env "MUSTER_BACKUP_CACERT" "/etc/muster/client/ca.crt" }}
{{- end }}
{{- range $variable, $value := $backup.env }}
{{- $_ := set $env $variable (kindIs "float64" $value | ternary (int64 $value) $value | toString) }}
{{- end }}
{{- /* The members' Services and disruption budget must not select the runner. */}}
{{- $selector := dict "app.kubernetes.io/name" (printf "%s-backup" (include "muster.app" .)) "app.kubernetes.io/instance" .Release.Name }}
{{- $labels := merge (dict) $selector (include "muster.labels" . | fromYaml) }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}-backup
  labels: {{- toYaml $labels | nindent 4 }}
spec:
  replicas: {{ min 1 (int .Values.replicas) }}
  # A second pod might not be able to mount the claim.
  strategy: {type: Recreate}
  selector:
    matchLabels: {{- toYaml $selector | nindent 6 }}
  template:
    metadata:
      labels: {{- merge (dict) $labels (.Values.podLabels | default dict) | toYaml | nindent 8 }}
      {{- with $backup.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      {{- include "muster.pod" . | nindent 6 }}
      {{- with $backup.serviceAccountName }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      containers:
        - name: backup
          {{- include "muster.container" . | nindent 10 }}
          args: [backup, run]
          env:
            {{- range $variable, $value := $env }}
            - {name: {{ $variable }}, value: {{ $value | quote }}}
            {{- end }}
          {{- with $backup.envSecret }}
          envFrom:
            - secretRef: {name: {{ quote . }}}
          {{- end }}
          ports:
            - {name: metrics, containerPort: 2381}
          livenessProbe:
            httpGet: {path: /livez, port: metrics}
            timeoutSeconds: 5
            failureThreshold: 6
          {{- with $backup.resources }}
          resources: {{- toYaml . | nindent 12 }}
          {{- end }}
          volumeMounts:
            - {name: scratch, mountPath: /var/lib/muster}
            - {name: tmp, mountPath: /tmp}
            {{- if $backup.claim }}
            - {name: archive, mountPath: /backups}
            {{- end }}
            {{- if $backup.filesSecret }}
            - {name: files, mountPath: /etc/muster/backup, readOnly: true}
            {{- end }}
            {{- if .Values.tls.enabled }}
            - {name: client, mountPath: /etc/muster/client, readOnly: true}
            {{- end }}
            {{- if .Values.secure }}
            - {name: enroll, mountPath: /etc/muster/enroll, readOnly: true}
            {{- end }}
      volumes:
        # These hold a snapshot while it is uploaded or verified, and an enrolled runner's identity.
        - {name: tmp, emptyDir: {}}
        {{- if .Values.secure }}
        - name: scratch
          persistentVolumeClaim: {claimName: {{ $name }}-backup-identity}
        - name: enroll
          secret: {secretName: {{ $backup.enrollSecret | default (printf "%s-backup-token" $name) | quote }}, defaultMode: 0440}
        {{- else }}
        - {name: scratch, emptyDir: {}}
        {{- end }}
        {{- with $backup.claim }}
        - name: archive
          persistentVolumeClaim: {claimName: {{ quote . }}}
        {{- end }}
        {{- with $backup.filesSecret }}
        - name: files
          secret: {secretName: {{ quote . }}, defaultMode: 0440}
        {{- end }}
        {{- if .Values.tls.enabled }}
        - name: client
          secret: {secretName: {{ required "backup.tlsSecret: name a secret with tls.crt, tls.key and ca.crt for the runner" $backup.tlsSecret | quote }}, defaultMode: 0440}
        {{- end }}
{{- if .Values.secure }}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ $name }}-backup-identity
  labels: {{- toYaml $labels | nindent 4 }}
spec:
  accessModes: [ReadWriteOnce]
  {{- with .Values.storage.className }}
  storageClassName: {{ . }}
  {{- end }}
  resources:
    requests: {storage: {{ .Values.storage.size }}}
{{- end }}
{{- end }}
