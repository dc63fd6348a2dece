# Quoring on Kubernetes 1.28 or later, over TLS. First create the namespace and the Secret quoring-tls, as
# docs/operations/deployment.md shows.
apiVersion: v1
kind: ConfigMap
metadata: {name: quoring, namespace: quoring}
data:
  # The settings of a new cluster. Later, `quoring settings set` changes them.
  cluster.toml: |
    [cluster]
    name = "quoring"
    replication = 3
    shards = 1              # faster transactions; it splits by itself when it must
    replace_after = "10m"   # longer than a volume takes to move to another machine

    [[node]]                # the file must have one; only `quoring up` uses it
    port = 8080
---
# For clients.
apiVersion: v1
kind: Service
metadata: {name: quoring, namespace: quoring}
spec:
  selector: {app.kubernetes.io/name: quoring}
  ports: [{name: https, port: 8080}]
---
# For the nodes: one name with the addresses of all pods, and a stable name for each pod.
apiVersion: v1
kind: Service
metadata: {name: peers, namespace: quoring}
spec:
  clusterIP: None
  # No pod is ready before it has found the others.
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: quoring}
  ports: [{name: https, port: 8080}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: quoring, namespace: quoring}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: quoring}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: quoring, namespace: quoring}
spec:
  # There is no `replicas` here, or applying this file would undo `kubectl scale` and remove several pods at once.
  serviceName: peers
  # With OrderedReady, the first pod would wait forever for the second. Updates still restart one pod at a time.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app.kubernetes.io/name: quoring}
  template:
    metadata:
      labels: {app.kubernetes.io/name: quoring}
    spec:
      # The wait of preStop, and 30 s for --stop-delay and the stop itself.
      terminationGracePeriodSeconds: 630
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      # One pod for each machine. To try it on a single machine, delete this.
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app.kubernetes.io/name: quoring}
      containers:
        - name: quoring
          image: quoring:0.5.0
          args:
            - serve
            - --port=8080
            - --data-dir=/data/node
            - --config=/etc/quoring/config/cluster.toml
            - --listen=0.0.0.0
            - --advertise=$(POD).peers.quoring.svc.cluster.local:8080
            - --id=$(POD)
            - --peers=dns:peers.quoring.svc.cluster.local:8080
            # The number of coordinators. Do not change it when you add pods.
            - --bootstrap-expect=3
            - --ordinal=$(ORDINAL)
            # Time for the proxies to take the pod out of the Service.
            - --stop-delay=5s
            - --tls-cert=/etc/quoring/tls/node.pem
            - --tls-key=/etc/quoring/tls/node.key
            - --tls-ca=/etc/quoring/tls/ca.pem
          env:
            - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: ORDINAL, valueFrom: {fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}}}
            # The names of the Service. The certificate must have them, too.
            - {name: QUORING_ALLOWED_HOSTS, value: "quoring,quoring.quoring,quoring.quoring.svc,quoring.quoring.svc.cluster.local"}
            # For preStop and kubectl exec.
            - {name: QUORING_SERVER, value: "https://localhost:8080"}
            - {name: QUORING_CA, value: /etc/quoring/tls/ca.pem}
          ports: [{name: https, containerPort: 8080}]
          # Only readiness depends on other pods: a restart does not bring a majority back.
          startupProbe:
            httpGet: {path: /healthz, port: https, scheme: HTTPS}
            periodSeconds: 2
            failureThreshold: 300
            terminationGracePeriodSeconds: 15
          livenessProbe:
            httpGet: {path: /healthz, port: https, scheme: HTTPS}
            timeoutSeconds: 5
            failureThreshold: 6
            terminationGracePeriodSeconds: 15
          # An update restarts the next pod as soon as this probe passes.
          readinessProbe:
            httpGet: {path: "/readyz?check=caught-up", port: https, scheme: HTTPS}
            periodSeconds: 2
            timeoutSeconds: 2
          lifecycle:
            # An update ignores the disruption budget, and may begin while another pod is down.
            preStop:
              exec: {command: [quoring, health, --check=safe-to-stop, --wait=10m, --cancellable]}
          resources:
            # The node sizes its caches and buffers from the memory limit.
            requests: {cpu: 500m, memory: 2Gi}
            limits: {memory: 2Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: config, mountPath: /etc/quoring/config, readOnly: true}
            - {name: tls, mountPath: /etc/quoring/tls, readOnly: true}
      volumes:
        - {name: config, configMap: {name: quoring}}
        - {name: tls, secret: {secretName: quoring-tls, defaultMode: 0440}}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
