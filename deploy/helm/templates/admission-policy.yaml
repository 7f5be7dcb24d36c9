{{- $mode := dig "admissionPolicy" "auto" .Values.AsMap | toString }}
{{- if or (eq $mode "true") (and (eq $mode "auto") (include "quorate.isOffline" .)) }}
{{- $name := printf "%s.%s" (include "quorate.name" .) .Release.Namespace }}
# The StatefulSet controller ignores disruption budgets. This policy refuses its unsafe deletions, and it retries them.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $name }}
  labels:
    {{- include "quorate.labels" (list . "node") | nindent 4 }}
spec:
  paramKind: { apiVersion: apps/v1, kind: StatefulSet }
  matchConstraints:
    namespaceSelector:
      matchLabels: { kubernetes.io/metadata.name: {{ quote .Release.Namespace }} }
    objectSelector:
      matchLabels:
        {{- include "quorate.selector" (list . "node") | nindent 8 }}
    resourceRules:
      - { apiGroups: [""], apiVersions: [v1], operations: [DELETE], resources: [pods] }
  # The controller's user name depends on the distribution. kubectl and the garbage collector set a propagation policy.
  matchConditions:
    - name: by-the-controller
      expression: >-
        request.userInfo.username.endsWith(':statefulset-controller') ||
        !has(request.options.propagationPolicy) && !has(oldObject.metadata.deletionTimestamp) &&
        !oldObject.status.?conditions.orValue([]).exists(c, c.type == 'DisruptionTarget' && c.status == 'True')
  variables:
    - name: isSurplus
      expression: int(oldObject.metadata.labels['apps.kubernetes.io/pod-index']) >= params.spec.replicas
    - name: ready
      expression: oldObject.status.?conditions.orValue([]).filter(c, c.type == 'Ready')
    - name: isReady
      expression: variables.ready.exists(c, c.status == 'True')
    # A node that has left keeps running, and stops being ready.
    - name: hasLeft
      expression: >-
        !variables.isReady && oldObject.status.?containerStatuses.orValue([]).exists(s,
          s.name == 'quorate' && has(s.state.running) && variables.ready.exists(c,
            timestamp(c.lastTransitionTime) > timestamp(s.state.running.startedAt) + duration('2s')))
  validations:
    - expression: "!variables.isSurplus || variables.hasLeft || params.spec.replicas == 0"
      message: this pod stays until its node has left the ring; run the scale-down job, or restore `replicas`
    - expression: >-
        variables.isSurplus || !variables.isReady ||
        params.status.?observedGeneration.orValue(0) == params.metadata.generation &&
        params.status.?readyReplicas.orValue(0) >= params.spec.replicas
      message: this pod is not restarted until all others are ready
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $name }}
  labels:
    {{- include "quorate.labels" (list . "node") | nindent 4 }}
spec:
  policyName: {{ $name }}
  validationActions: [Deny]
  paramRef:
    name: {{ include "quorate.name" . }}
    namespace: {{ quote .Release.Namespace }}
    parameterNotFoundAction: Allow
---
# Once no binding has StatefulSets as parameters, the API server stops watching them until it restarts, and the policy of a
# later installation would do nothing (kubernetes/kubernetes#130887). This pair matches no request and outlives the release.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $name }}.keep
  annotations: { helm.sh/resource-policy: keep }
spec:
  paramKind: { apiVersion: apps/v1, kind: StatefulSet }
  failurePolicy: Ignore
  matchConstraints:
    resourceRules:
      - { apiGroups: [quorate.invalid], apiVersions: [v1], operations: [DELETE], resources: [none] }
  validations:
    - expression: "true"
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $name }}.keep
  annotations: { helm.sh/resource-policy: keep }
spec:
  policyName: {{ $name }}.keep
  validationActions: [Audit]
{{- end }}
