{{/* How the peer port is protected: key, certificates or open. The values of an earlier chart may lack clusterKey. */}}
{{- define "kv.peerProtection" -}}
{{- $key := .Values.clusterKey | default dict -}}
{{- if or (eq (toString $key.enabled) "true") $key.existingSecret -}}
key
{{- else if .Values.tls.enabled -}}
certificates
{{- else if .Values.allowOpenPeerPort -}}
open
{{- else -}}
key
{{- end -}}
{{- end }}

{{- define "kv.clusterKeySecret" -}}
{{- (.Values.clusterKey).existingSecret | default (printf "%s-cluster-key" (include "kv.name" .)) -}}
{{- end }}

{{/* The entry of that Secret. */}}
{{- define "kv.clusterKeyEntry" -}}
{{- and (.Values.clusterKey).existingSecret (.Values.clusterKey).existingSecretKey | default "cluster.key" -}}
{{- end }}

{{/* Not empty if the chart generates the key. */}}
{{- define "kv.generatesKey" -}}
{{- if and (eq (include "kv.peerProtection" .) "key") (not (.Values.clusterKey).existingSecret) }}true{{ end -}}
{{- end }}

{{- define "kv.transitionSteps" -}}
To give running nodes a key without downtime, upgrade twice, and let all pods restart each time:
  1. with --wait --set clusterKey.enabled=true,settings.peer-transition=true
  2. with --wait --set clusterKey.enabled=true,settings.peer-transition=false
To leave the peer port open to every pod that the network admits, set allowOpenPeerPort=true instead.
{{- end }}

{{/* Refuses values with which the nodes would not start, or would lose each other. */}}
{{- define "kv.checkPeers" -}}
{{- $key := .Values.clusterKey | default dict -}}
{{- $protection := include "kv.peerProtection" . -}}
{{- $isOff := eq (toString $key.enabled) "false" -}}
{{- $steps := include "kv.transitionSteps" . -}}
{{- if and $isOff $key.existingSecret -}}
{{- fail "clusterKey.existingSecret needs clusterKey.enabled" -}}
{{- else if and .Values.allowOpenPeerPort (ne $protection "open") -}}
{{- fail "allowOpenPeerPort cannot be used with a cluster key or tls.enabled, which protect that port" -}}
{{- else if and $isOff (eq $protection "key") -}}
{{- fail (printf "clusterKey.enabled is false, but the nodes need a cluster key or tls.enabled. Nothing was changed.\n%s" $steps) -}}
{{- else if and (eq $protection "key") (include "kv.hasEarlierImage" .) -}}
{{- fail "a cluster key needs an image of release 0.1.5 or later: an earlier one would leave the peer port open. To accept that, set allowOpenPeerPort=true" -}}
{{- /* With access to the cluster, even an empty list has a kind. */ -}}
{{- else if and (include "kv.generatesKey" .) (not (lookup "apps/v1" "StatefulSet" .Release.Namespace "")) -}}
{{- $create := printf "openssl rand -hex 32 | kubectl --namespace %s create secret generic %s-key --from-file=cluster.key=/dev/stdin" .Release.Namespace (include "kv.name" .) -}}
{{- fail (printf `the chart cannot generate the cluster key without access to the cluster, as with Argo CD or helm template: each rendering would have another key. Create it once, and set clusterKey.existingSecret=%s-key:
  %s
If nodes already run without a key, also set settings.peer-transition=true until all pods have restarted, and then remove that. If they have a key, copy it instead of creating another one.
For a preview, use --dry-run=server.` (include "kv.name" .) $create) -}}
{{- end -}}

{{- range $shard := include "kv.shards" . | fromJsonArray -}}
{{- include "kv.checkRunningPeers" (set (omit $) "shard" $shard) -}}
{{- end -}}
{{- end }}

{{/*
During a rolling restart, new pods must talk to the old ones. This compares them with the pods themselves, because the
StatefulSet's template is ahead of these until a restart has ended. A pod that is stuck beside ready ones does not
count, so that an upgrade can replace it.
*/}}
{{- define "kv.checkRunningPeers" -}}
{{- $name := include "kv.setName" . -}}
{{- $set := lookup "apps/v1" "StatefulSet" .Release.Namespace $name -}}
{{- if and $set (ne $set.spec.updateStrategy.type "OnDelete") (or .shard (gt (max $set.spec.replicas .Values.replicas) 1)) -}}
{{- $all := list -}}
{{- $ready := list -}}
{{- range until (int $set.spec.replicas) -}}
{{- with lookup "v1" "Pod" $.Release.Namespace (printf "%s-%d" $name .) -}}
{{- $all = append $all . -}}
{{- if include "kv.isReady" . }}{{ $ready = append $ready . }}{{ end -}}
{{- end -}}
{{- end -}}

{{- $new := include "kv.nodePod" . | fromYaml | include "kv.peerSettings" | fromJson -}}
{{- range $pod := $ready | default $all -}}
{{- $old := include "kv.peerSettings" $pod | fromJson -}}
{{- $podName := $pod.metadata.name -}}
{{- if ne $old.hasTls $new.hasTls -}}
{{- /* All pods must restart at once for that anyway. */ -}}
{{- else if and $old.isOpen $new.isStrict -}}
{{- fail (printf "%s runs without a cluster key, and would not talk to the pods of this upgrade. Nothing was changed.\n%s" $podName (include "kv.transitionSteps" $)) -}}
{{- else if and $old.isStrict $new.isOpen -}}
{{- fail (printf "%s talks only to nodes with its cluster key. Nothing was changed. To remove the key, first upgrade with settings.peer-transition=true, and let all pods restart" $podName) -}}
{{- else if and $old.secret $new.secret -}}
{{- include "kv.checkSameKey" (dict "root" $ "pod" $podName "old" $old "new" $new) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end }}

{{/* Takes a pod or a pod template, and describes its peer port as JSON. */}}
{{- define "kv.peerSettings" -}}
{{- $env := dict -}}
{{- range .spec.containers -}}
{{- if eq .name "kv-node" }}{{ range .env }}{{ $_ := set $env .name (.value | default "") }}{{ end }}{{ end -}}
{{- end -}}
{{- $isProtected := or (hasKey $env "KV_CLUSTER_KEY_FILE") (hasKey $env "KV_PEER_CERT") -}}
{{- $isInTransition := has (get $env "KV_PEER_TRANSITION" | lower) (list "true" "t" "yes" "y" "on" "1") -}}
{{- $settings := dict "hasTls" (hasKey $env "KV_CLIENT_CERT") "isOpen" (not $isProtected) "isStrict" (and $isProtected (not $isInTransition)) -}}
{{- range .spec.volumes -}}
{{- if and (eq .name "cluster-key") (.secret).items -}}
{{- $_ := set $settings "secret" .secret.secretName -}}
{{- $_ := set $settings "entry" (first .secret.items).key -}}
{{- end -}}
{{- end -}}
{{- toJson $settings -}}
{{- end }}

{{/*
A node presents the first key of its file, and accepts both. A Secret of the user's that does not exist cannot be
compared, and another controller may be about to create it.
*/}}
{{- define "kv.checkSameKey" -}}
{{- $keys := dict -}}
{{- range $age, $pod := pick . "old" "new" -}}
{{- $file := lookup "v1" "Secret" $.root.Release.Namespace $pod.secret | dig "data" $pod.entry "" | b64dec | lower -}}
{{- $_ := set $keys $age (regexFindAll "[0-9a-f]{64}" (regexReplaceAll "#.*" $file "") -1) -}}
{{- end -}}
{{- if and (include "kv.generatesKey" .root) (not $keys.new) -}}
{{- fail (printf "%s has its cluster key from the Secret %s, but this upgrade would generate another key. Nothing was changed. Set clusterKey.existingSecret to a Secret with that key. If it is lost, see \"Cluster key\" in docs/kubernetes.md" .pod .old.secret) -}}
{{- else if and $keys.old $keys.new (not (and (has (first $keys.old) $keys.new) (has (first $keys.new) $keys.old))) -}}
{{- fail (printf "%s has its cluster key from the Secret %s, and would not talk to pods with the key in %s. Nothing was changed. Copy the key, and rotate it afterwards" .pod .old.secret .new.secret) -}}
{{- end -}}
{{- end }}
