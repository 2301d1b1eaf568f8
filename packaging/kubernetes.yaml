# A cluster of three nodes. docs/operations/remote.md has the commands. Needs Kubernetes 1.28 or newer.
apiVersion: v1
kind: Service
metadata:
  name: snakepit
spec:
  clusterIP: None
  # Nodes must find each other before they are ready.
  publishNotReadyAddresses: true
  selector: {app: snakepit}
  ports:
    - {name: client, port: 7001}
    - {name: peer, port: 7101}
    - {name: http, port: 7201}
    - {name: web, port: 7301}
---
# Maintenance of the machines must leave a majority.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: snakepit
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: snakepit}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: snakepit
spec:
  serviceName: snakepit
  replicas: 3
  # The cluster gives each node its id, which can differ from the number of its pod.
  ordinals: {start: 1}
  # A node is ready only when most nodes run.
  podManagementPolicy: Parallel
  # With Parallel, a rolling update deletes the next pod even while another is down, which loses the quorum.
  updateStrategy: {type: OnDelete}
  selector:
    matchLabels: {app: snakepit}
  template:
    metadata:
      labels: {app: snakepit}
    spec:
      # Enough for pools with a drain_timeout_ms of up to five minutes. An idle node stops at once.
      terminationGracePeriodSeconds: 330
      # The user of the image. Its group may read the keys and write to the volume.
      securityContext:
        runAsNonRoot: true
        runAsUser: 1000
        fsGroup: 1000
        seccompProfile: {type: RuntimeDefault}
      # Nodes don't use the Kubernetes API, and tools could read the token.
      automountServiceAccountToken: false
      # Only a preference, so that a platform with fewer machines than pods can run them too.
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {app: snakepit}
      containers:
        - name: node
          image: localhost/snakepit:0.11.0
          imagePullPolicy: IfNotPresent
          args: [node]
          # With the pod's settings above, this meets the Pod Security level `restricted`.
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          # Enough for a node and a few small workers. Add what your tools need.
          resources:
            requests: {cpu: 250m, memory: 512Mi}
          env:
            - name: POD
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            # Connection strings contain these names, so they must also resolve in other namespaces.
            - {name: DOMAIN, value: "snakepit.$(NAMESPACE).svc"}
            # A node with an empty volume asks these nodes to add it.
            - name: SNAKEPIT_NODE__JOIN
              value: snakepit-1.$(DOMAIN):7001,snakepit-2.$(DOMAIN):7001,snakepit-3.$(DOMAIN):7001
            - {name: SNAKEPIT_NODE__CLUSTER_ID, value: kubernetes}
            - {name: SNAKEPIT_NODE__DATA_DIR, value: /var/lib/snakepit/data}
            - {name: SNAKEPIT_NODE__KEY, value: /run/secrets/snakepit/node.key}
            - {name: SNAKEPIT_AUDIT__SIGNING_KEY, value: /run/secrets/snakepit/signing.key}
            - {name: SNAKEPIT_AUDIT__CHECKPOINT_DIR, value: /var/lib/snakepit/checkpoints}
            - {name: SNAKEPIT_LISTEN__CLIENT, value: "0.0.0.0:7001"}
            - {name: SNAKEPIT_LISTEN__PEER, value: "0.0.0.0:7101"}
            - {name: SNAKEPIT_LISTEN__HTTP, value: "0.0.0.0:7201"}
            - {name: SNAKEPIT_LISTEN__WEB, value: "0.0.0.0:7301"}
            - {name: SNAKEPIT_ADVERTISE__CLIENT, value: "$(POD).$(DOMAIN):7001"}
            - {name: SNAKEPIT_ADVERTISE__PEER, value: "$(POD).$(DOMAIN):7101"}
            - {name: SNAKEPIT_ADVERTISE__HTTP, value: "$(POD).$(DOMAIN):7201"}
            # For commands in the pods.
            - {name: SNAKEPIT_ENDPOINTS, value: "$(SNAKEPIT_NODE__JOIN)"}
          # A node answers only when its stores are open. This gives it an hour.
          startupProbe:
            httpGet: {path: /livez, port: 7201}
            periodSeconds: 5
            failureThreshold: 720
          livenessProbe:
            httpGet: {path: /livez, port: 7201}
          # This leaves out pools: a node with broken tools still stores data, and must take the deploy that fixes them.
          readinessProbe:
            httpGet: {path: /readyz, port: 7201}
          volumeMounts:
            - {name: data, mountPath: /var/lib/snakepit}
            - {name: key, mountPath: /run/secrets/snakepit, readOnly: true}
      volumes:
        - name: key
          secret: {secretName: snakepit, defaultMode: 0440}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
