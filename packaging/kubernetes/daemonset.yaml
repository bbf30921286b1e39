# Runs one Weft agent on each node. A pod in a namespace with the label weft-client=true reaches
# its node's agent at redis://app:PASSWORD@weft-redis.weft:6380. In a partition, both sides accept
# writes. For locks that stay exclusive, add voters.yaml.
#
# Create a Secret with the cluster key, the admin interface's bearer token and the Redis users:
#   (umask 077; weft keys new > key; weft keys new > token)
#   (umask 077; echo "user app on >$(weft keys new) ~* &* +@all -@dangerous +info" > users)
#   kubectl create namespace weft
#   kubectl -n weft create secret generic weft --from-file=key --from-file=token --from-file=users
# Scraping /metrics requires `Authorization: Bearer TOKEN`; the kubelet's probes do not.
# The NetworkPolicy below blocks other clients if the network plugin enforces policies.
apiVersion: v1
kind: Namespace
metadata:
  name: weft
---
# A headless Service resolves to the pod addresses. It must include pods that are not ready,
# because peers use this name to find each other before they can become ready.
apiVersion: v1
kind: Service
metadata:
  name: weft-peers
  namespace: weft
  labels:
    app.kubernetes.io/name: weft
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: weft
  ports:
    - name: mesh
      port: 7946
      targetPort: mesh
      protocol: UDP
---
# Keeps Redis connections, which are not encrypted, on the client's node. While that node has no
# ready agent, as after a crash, attempts to connect get no answer, so give clients a connect timeout.
# Requires Kubernetes 1.26 or later.
apiVersion: v1
kind: Service
metadata:
  name: weft-redis
  namespace: weft
  labels:
    app.kubernetes.io/name: weft
spec:
  internalTrafficPolicy: Local
  selector:
    app.kubernetes.io/name: weft
  ports:
    - name: redis
      port: 6380
      targetPort: redis
      protocol: TCP
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: weft
  namespace: weft
  labels:
    app.kubernetes.io/name: weft
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: weft
  updateStrategy:
    type: RollingUpdate
    rollingUpdate:
      # A node's new agent is ready before its old one stops, so clients only have to reconnect.
      maxSurge: 1
      maxUnavailable: 0
  # Gives kube-proxy time to add the new agent.
  minReadySeconds: 2
  template:
    metadata:
      labels:
        app.kubernetes.io/name: weft
    spec:
      # Clients use only their own node's agent, so every node needs one, even if it is tainted or
      # full. The agent can therefore preempt other pods. A cluster that restricts this class, as
      # GKE does, needs a quota first; see docs/operations/deployment.md.
      priorityClassName: system-node-critical
      tolerations:
        - operator: Exists
      nodeSelector:
        kubernetes.io/os: linux
      automountServiceAccountToken: false
      # Service links could inject variables that start with WEFT_ and override settings.
      enableServiceLinks: false
      # The agent leaves the mesh within 9 s of SIGTERM; no preStop hook is needed.
      terminationGracePeriodSeconds: 10
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        # Lets this group read the Secret's files.
        fsGroup: 65532
        runAsGroup: 65532
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: weft
          # Push the image to your registry and name it here; see docs/operations/install.md.
          image: weft:0.2.0
          args: ["agent"]
          env:
            - name: POD_IP
              valueFrom:
                fieldRef:
                  fieldPath: status.podIP
            # Not the node's name, because a node has two agents during an update.
            - name: WEFT_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: WEFT_CLUSTER
              value: "weft"
            # An IPv6 address needs brackets: "[$(POD_IP)]:7946".
            - name: WEFT_BIND
              value: "$(POD_IP):7946"
            - name: WEFT_SEED
              value: "weft-peers.weft.svc.cluster.local:7946"
            # Keeps a pod that finds no peer from becoming ready. Set 1 on a single node.
            - name: WEFT_MIN_MEMBERS
              value: "2"
            - name: WEFT_KEY_FILE
              value: "/etc/weft/key"
            # The kubelet and Prometheus use the pod address, and `kubectl port-forward` uses
            # loopback. With IPv6, set "[::]:7980".
            - name: WEFT_HTTP
              value: "0.0.0.0:7980"
            - name: WEFT_HTTP_TOKEN_FILE
              value: "/etc/weft/token"
            - name: WEFT_RESP
              value: "$(POD_IP):6380"
            - name: WEFT_RESP_USERS
              value: "/etc/weft/users"
            # Keeps the data and the clients' buffers within the memory limit below.
            - name: WEFT_RESP_MAXMEMORY
              value: "128MiB"
            - name: WEFT_RESP_MAX_BUFFERS
              value: "128MiB"
            - name: WEFT_LOG_FORMAT
              value: "json"
          ports:
            - name: mesh
              containerPort: 7946
              protocol: UDP
            - name: http
              containerPort: 7980
              protocol: TCP
            - name: redis
              containerPort: 6380
              protocol: TCP
          startupProbe:
            httpGet:
              path: /livez
              port: http
            periodSeconds: 1
            failureThreshold: 30
          livenessProbe:
            httpGet:
              path: /livez
              port: http
            periodSeconds: 10
            timeoutSeconds: 3
            failureThreshold: 3
          readinessProbe:
            httpGet:
              path: /readyz
              port: http
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          resources:
            requests:
              cpu: 50m
              memory: 128Mi
            limits:
              memory: 1Gi
          volumeMounts:
            - name: secret
              mountPath: /etc/weft
              readOnly: true
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: ["ALL"]
      volumes:
        - name: secret
          secret:
            secretName: weft
            defaultMode: 0440
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: weft
  namespace: weft
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: weft
  policyTypes: ["Ingress"]
  ingress:
    - from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: weft
        # Services that embed Weft. They also need the cluster key.
        - namespaceSelector:
            matchLabels:
              weft-peer: "true"
      ports:
        - port: mesh
          protocol: UDP
    - from:
        - namespaceSelector:
            matchLabels:
              weft-client: "true"
      ports:
        - port: redis
          protocol: TCP
    # Policies always admit the kubelet's probes. Change this selector to match your Prometheus.
    - from:
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: monitoring
      ports:
        - port: http
          protocol: TCP
