{{- /* An upgrade with --reuse-values may lack any of these values. */}}
{{- $agents := .Values.agents | default dict }}
{{- if $agents.enabled }}
{{- $name := printf "%s-agent" (include "muster.name" .) }}
{{- $members := include "muster.hasMembers" . }}
{{- $endpoints := $agents.endpoints | default list }}
{{- if and $members (not .Values.secure) (not $endpoints) }}
{{- $endpoints = list (printf "%s://%s.%s.svc:2379" (include "muster.scheme" .) (include "muster.name" .) .Release.Namespace) }}
{{- end }}
{{- if and $members .Values.tls.enabled (not $agents.tlsSecret) }}
{{- fail "agents.tlsSecret: name a secret with the agents' client certificate: tls.crt, tls.key and ca.crt" }}
{{- end }}
{{- if and $agents.tlsSecret (not $endpoints) }}
{{- fail "agents.tlsSecret: also set agents.endpoints, or let the agents enroll with a token instead" }}
{{- end }}
{{- $token := $agents.enrollSecret }}
{{- if and (or .Values.secure (not $endpoints)) (not $agents.tlsSecret) }}
{{- $token = $token | default (printf "%s-token" $name) }}
{{- end }}
{{- $port := $agents.metricsPort | default 8522 | int }}
{{- $env := dict "MUSTER_DATA_DIR" "/var/lib/muster/agent" "MUSTER_LEASE_TTL" "60s" "MUSTER_NODE_ADDR" "$(HOST_IP)" }}
{{- $_ := set $env "MUSTER_METRICS_LISTEN" (printf "[$(HOST_IP)]:%d" $port) }}
{{- with $endpoints }}
{{- $_ := set $env "MUSTER_ENDPOINTS" (join "," .) }}
{{- end }}
{{- if $token }}
{{- $_ := set $env "MUSTER_ENROLL_FILE" "/etc/muster/enroll/token" }}
{{- end }}
{{- if $agents.tlsSecret }}
{{- $env = merge $env (dict "MUSTER_CACERT" "/etc/muster/tls/ca.crt" "MUSTER_CERT" "/etc/muster/tls/tls.crt" "MUSTER_KEY" "/etc/muster/tls/tls.key") }}
{{- end }}
{{- range $variable, $value := $agents.env }}
{{- $_ := set $env $variable (kindIs "float64" $value | ternary (int64 $value) $value | toString) }}
{{- end }}
{{- /* The members' Services must not select these pods. */}}
{{- $selector := dict "app.kubernetes.io/name" (printf "%s-agent" (include "muster.app" .)) "app.kubernetes.io/instance" .Release.Name }}
{{- $labels := merge (dict) $selector (include "muster.labels" . | fromYaml) }}
{{- $role := printf "%s:%s" .Release.Namespace $name }}
{{- $priority := dig "priorityClassName" "system-node-critical" $agents }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  labels: {{- toYaml $labels | nindent 4 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $role }}
  labels: {{- toYaml $labels | nindent 4 }}
rules:
  - {apiGroups: [""], resources: [pods], verbs: [list, watch]}
  - {apiGroups: [""], resources: [pods/status], verbs: [patch]}
  - {apiGroups: [""], resources: [events], verbs: [create]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $role }}
  labels: {{- toYaml $labels | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ quote $role }}}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}, namespace: {{ quote .Release.Namespace }}}
{{- if and $agents.priorityQuota $priority }}
---
# GKE admits a pod of a critical class only in a namespace that has a quota for that class. This one
# ignores the pods of other classes, and its limit is out of reach.
apiVersion: v1
kind: ResourceQuota
metadata:
  name: {{ $name }}
  labels: {{- toYaml $labels | nindent 4 }}
spec:
  hard: {pods: 1G}
  scopeSelector:
    matchExpressions:
      - {scopeName: PriorityClass, operator: In, values: [{{ quote $priority }}]}
{{- end }}
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ $name }}
  labels: {{- toYaml $labels | nindent 4 }}
spec:
  selector:
    matchLabels: {{- toYaml $selector | nindent 6 }}
  # A node's agents share the data directory, so the old one must stop first.
  updateStrategy:
    rollingUpdate: {maxSurge: 0, maxUnavailable: 1}
  minReadySeconds: 5
  template:
    metadata:
      labels: {{- merge (dict) $labels ($agents.podLabels | default dict) | toYaml | nindent 8 }}
      # The agent must outlast the pods of a node that is being emptied, in order to drain them.
      {{- $annotations := dict "cluster-autoscaler.kubernetes.io/enable-ds-eviction" "false" }}
      annotations: {{- include "muster.override" (list $annotations $agents.podAnnotations) | nindent 8 }}
    spec:
      serviceAccountName: {{ $name }}
      enableServiceLinks: false
      hostNetwork: true
      dnsPolicy: ClusterFirstWithHostNet
      priorityClassName: {{ quote $priority }}
      nodeSelector: {{- merge (dict) ($agents.nodeSelector | default dict) (dict "kubernetes.io/os" "linux") | toYaml | nindent 8 }}
      tolerations: {{- dig "tolerations" (list (dict "operator" "Exists")) $agents | toYaml | nindent 8 }}
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      # A hostPath belongs to root, and ignores fsGroup.
      securityContext: {runAsUser: 0, runAsGroup: 0, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: agent
          {{- $values := dict "image" .Values.image "securityContext" $agents.securityContext }}
          {{- include "muster.container" (dict "Chart" .Chart "Values" $values) | nindent 10 }}
          args:
            - agent
            - --kubernetes
            {{- if not (hasKey $env "MUSTER_DNS_LISTEN") }}
            - --dns-listen=
            {{- end }}
            {{- range $agents.allowNamespaces }}
            - {{ printf "--kubernetes-allow-ns=%s" . | quote }}
            {{- end }}
          env:
            - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
            - {name: HOST_IP, valueFrom: {fieldRef: {fieldPath: status.hostIP}}}
            {{- range $variable, $value := $env }}
            - {name: {{ $variable }}, value: {{ quote $value }}}
            {{- end }}
          ports:
            - {name: metrics, containerPort: {{ $port }}}
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 5
            timeoutSeconds: 5
          resources: {{- $agents.resources | default (dict "requests" (dict "cpu" "50m" "memory" "64Mi")) | toYaml | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/muster}
            {{- if $token }}
            - {name: enroll, mountPath: /etc/muster/enroll, readOnly: true}
            {{- end }}
            {{- if $agents.tlsSecret }}
            - {name: tls, mountPath: /etc/muster/tls, readOnly: true}
            {{- end }}
      volumes:
        # The next agent finds the identity and the lease here, so an upgrade removes no instance.
        - name: data
          hostPath:
            path: {{ $agents.hostPath | default (printf "/var/lib/muster-agents/%s/%s" .Release.Namespace (include "muster.name" .)) | quote }}
            type: DirectoryOrCreate
        {{- with $token }}
        - name: enroll
          secret: {secretName: {{ quote . }}, defaultMode: 0400}
        {{- end }}
        {{- with $agents.tlsSecret }}
        - name: tls
          secret: {secretName: {{ quote . }}, defaultMode: 0400}
        {{- end }}
{{- end }}
