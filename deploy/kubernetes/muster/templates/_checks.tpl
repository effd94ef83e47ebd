{{- /* Refuses values that cannot work together. */}}
{{- define "muster.checkValues" }}
{{- $name := include "muster.name" . }}
{{- /* The aliases of the chart in one release share nothing but .Release. */}}
{{- range $key := list (print "musterName:" $name) (print "musterApp:" (include "muster.app" .)) }}
{{- if hasKey $.Release $key }}
{{- fail (printf "%s and %s would share their names or pods: give each another nameOverride" (get $.Release $key) $.Chart.Name) }}
{{- end }}
{{- $_ := set $.Release $key $.Chart.Name }}
{{- end }}
{{- if not (include "muster.hasMembers" .) }}
{{- if not (.Values.agents | default dict).enabled }}
{{- fail "members.enabled=false leaves nothing to install: set agents.enabled=true" }}
{{- end }}
{{- if (.Values.backup | default dict).enabled }}
{{- fail "backup.enabled needs the chart's own members: run the backup where the members are" }}
{{- end }}
{{- if lookup "apps/v1" "StatefulSet" .Release.Namespace $name | default dict | dig "spec" "replicas" 0 }}
{{- fail "members.enabled=false would delete the running members: stop them first with replicas=0, or install the agents as a second release" }}
{{- end }}
{{- end }}
{{- if and .Values.secure .Values.tls.enabled }}
{{- fail "secure and tls.enabled: set only one; secure creates its own certificates" }}
{{- end }}
{{- $env := deepCopy (.Values.env | default dict) }}
{{- range .Values.extraEnv }}
{{- $_ := set $env .name (.value | default .valueFrom) }}
{{- end }}
{{- range $variable := list "MUSTER_FORCE_NEW_CLUSTER" "ETCD_FORCE_NEW_CLUSTER" }}
{{- if not (has (get $env $variable | default "" | toString | lower) (list "" "0" "f" "false" "no" "off")) }}
{{- fail (printf "%s would make each pod a cluster of its own: set recovery.cluster and recovery.member instead; see the chart's README" $variable) }}
{{- end }}
{{- end }}
{{- if get $env "MUSTER_INIT" }}
{{- fail "MUSTER_INIT would make each pod a cluster of its own: install a new release with secure=true instead" }}
{{- end }}
{{- if has (get $env "MUSTER_MAX_FEATURE_LEVEL" | toString) (list "1" "2" "3" "4") }}
{{- fail "members serve only from feature level 5: set MUSTER_MAX_FEATURE_LEVEL to 0 while they run release 0.9.0, and then upgrade" }}
{{- end }}
{{- $recovery := .Values.recovery | default dict }}
{{- if or $recovery.cluster $recovery.member $recovery.from }}
{{- $pods := list }}
{{- range until (int .Values.replicas | default 7) }}
{{- $pods = append $pods (printf "%s-%d" $name .) }}
{{- end }}
{{- if not (and $recovery.cluster (has $recovery.member $pods)) }}
{{- fail (printf "recovery: set recovery.cluster to the old cluster's ID, and recovery.member to one of %s; after a recovery, you can remove these values" (join ", " $pods)) }}
{{- end }}
{{- end }}
{{- end }}

{{- /* Refuses changes that the release would not survive. This needs lookup, which Argo CD lacks. */}}
{{- define "muster.checkChange" }}
{{- $name := include "muster.name" . }}
{{- $replicas := int .Values.replicas }}
{{- range (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items }}
{{- $labels := .metadata.labels | default dict }}
{{- /* A release may have several instances of the chart. What 0.4.0 installed has one, without the annotation. */}}
{{- $chart := dig "annotations" "muster/chart" "" .metadata }}
{{- $sameChart := empty $chart | ternary (regexMatch (printf "^%s-[0-9]+[.]" $.Chart.Name) (get $labels "helm.sh/chart")) (eq $chart (dir $.Template.BasePath)) }}
{{- $ours := and (eq (get $labels "app.kubernetes.io/instance") $.Release.Name) $sameChart }}
{{- if and $ours (ne .metadata.name $name) (eq (toString .spec.serviceName) (printf "%s-members" .metadata.name)) }}
{{- fail (printf "renaming %s to %s would start an empty cluster on new volumes: keep nameOverride and fullnameOverride as they were" .metadata.name $name) }}
{{- end }}
{{- end }}
{{- $set := lookup "apps/v1" "StatefulSet" .Release.Namespace $name | default dict }}
{{- with $set }}
{{- $env := dict }}
{{- range (first .spec.template.spec.containers).env }}
{{- $_ := set $env .name (.value | default "") }}
{{- end }}
{{- $mode := hasKey $env "MUSTER_JOIN_ENROLL" | ternary "secure" (hasPrefix "https" (get $env "MUSTER_INITIAL_ADVERTISE_PEER_URLS") | ternary "tls" "plain") }}
{{- if ne $mode (include "muster.mode" $) }}
{{- fail (printf "an existing release cannot change from %s to %s, because its members would lose contact: keep secure and tls.enabled as they were, as --reuse-values does, or install a second release and copy the data; see the chart's README" $mode (include "muster.mode" $)) }}
{{- end }}
{{- $claim := (first .spec.volumeClaimTemplates).spec }}
{{- if ne (include "muster.bytes" $claim.resources.requests.storage) (include "muster.bytes" $.Values.storage.size) }}
{{- fail (printf "storage.size is %s, and Kubernetes does not let an upgrade change it: keep that value, or resize the claims as the chart's README describes" $claim.resources.requests.storage) }}
{{- end }}
{{- if ne ($claim.storageClassName | default "") ($.Values.storage.className | default "") }}
{{- fail (printf "storage.className is %q, and Kubernetes does not let an upgrade change it: keep that value" ($claim.storageClassName | default "")) }}
{{- end }}
{{- /* A removed member's pod is not ready, so the ready pods are members. */}}
{{- $ready := dig "status" "readyReplicas" 0 . | int }}
{{- if and $replicas (lt $replicas $ready) }}
{{- fail (printf "replicas is %d, but %d members are running, and would still count toward the quorum: set replicas=%d, or first remove %s-%d and the later members with 'muster ctl member remove'" $replicas $ready $ready $name $replicas) }}
{{- end }}
{{- if and $replicas (not $ready) (lt $replicas (int .spec.replicas)) }}
{{- $dropped := printf "data-%s-%d" $name $replicas }}
{{- if lookup "v1" "PersistentVolumeClaim" $.Release.Namespace $dropped | dig "status" "phase" "" | eq "Bound" }}
{{- fail "fewer replicas do not bring back a quorum, and pods without data would start an empty cluster: recover as the chart's README describes, or, if the cluster has never run, uninstall the release and install it again" }}
{{- end }}
{{- end }}
{{- range .spec.template.spec.volumes }}
{{- if and $ready $replicas (eq .name "join") }}
{{- include "muster.checkToken" (list $ .secret.secretName) }}
{{- end }}
{{- end }}
{{- end }}
{{- if not (dig "spec" "replicas" 0 $set) }}
{{- include "muster.checkClaims" (list . $set) }}
{{- end }}
{{- end }}

{{- /* Refuses values that do not suit the claims of a stopped or uninstalled release. A role may lack access to claims, so they are read only if values differ. */}}
{{- define "muster.checkClaims" }}
{{- $release := first . }}
{{- $name := include "muster.name" $release }}
{{- $replicas := int $release.Values.replicas }}
{{- $earlier := include "muster.earlier" $release | fromYaml }}
{{- if and $replicas (or $earlier (last .)) (lt $replicas (int $earlier.replicas | default 7)) }}
{{- $last := printf "data-%s-%d" $name (sub (mul 2 $replicas) 1) }}
{{- if lookup "v1" "PersistentVolumeClaim" $release.Release.Namespace $last }}
{{- fail (printf "replicas is %d, which is no quorum of the stopped members: start all of them, or delete the claims of removed members, such as %s" $replicas $last) }}
{{- end }}
{{- end }}
{{- if and $earlier (ne $earlier.mode (include "muster.mode" $release)) }}
{{- range $i := until 7 }}
{{- if lookup "v1" "PersistentVolumeClaim" $release.Release.Namespace (printf "data-%s-%d" $name $i) }}
{{- fail (printf "the claim data-%s-%d has the data of a %s release: set secure and tls.enabled as they were, or delete the old claims to start afresh" $name $i $earlier.mode) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{- /* Refuses a Secret whose join tokens the running members, which use the given Secret, would not accept. */}}
{{- define "muster.checkToken" }}
{{- $release := first . }}
{{- $old := last . }}
{{- $new := include "muster.tokenSecret" $release }}
{{- if ne $old $new }}
{{- $present := lookup "v1" "Secret" $release.Release.Namespace $old | dig "data" "token" "" | b64dec | trim | splitList "\n" | first | trim }}
{{- if not (lookup "v1" "Secret" $release.Release.Namespace $new | dig "data" "token" "" | b64dec | replace "\r" "" | splitList "\n" | has $present) }}
{{- fail (printf "joinTokenSecret: the running members use the token in %s, which %s lacks: copy the token, or stop the members first with replicas=0" $old $new) }}
{{- end }}
{{- end }}
{{- end }}

{{- /* The number of bytes in a quantity, which Kubernetes may store in another unit. */}}
{{- define "muster.bytes" }}
{{- $units := dict "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "Ki" 1024 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 "m" 1e-3 }}
{{- $unit := regexFind "[A-Za-z]+$" . }}
{{- printf "%.0f" (mulf (trimSuffix $unit .) (get $units $unit | default 1)) }}
{{- end }}
