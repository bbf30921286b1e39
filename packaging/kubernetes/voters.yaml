# Runs the three voters of strong mode, in the mesh of daemonset.yaml. Apply that manifest first: it
# creates the namespace, and shows how to create the Secret.
#
# Then have the voters store a Redis database, and keep locks in that one. Choose an unused number,
# because its present keys are no longer served. The agents restart, and then refuse FLUSHALL:
#   kubectl -n weft set env daemonset/weft WEFT_RESP_STRONG_DATABASES=1
#
# A service that embeds Weft joins with the cluster name "weft", the Secret's key and the seed
# weft-peers.weft.svc.cluster.local:7946. Its namespace needs the label weft-peer=true.
#
# A voter is ready only while the whole group is healthy. If one is down, all three pods are not
# ready, although the group still serves requests.
#
# A rolling update waits for each voter to catch up, but stops the first even if another is down.
# Change the pod template or restart the set only after this succeeds:
#   kubectl -n weft exec weft-voter-0 -- weft check --strong
#
# While a voter is down, a node drain evicts no voter, not even that one. Delete the failed pod:
#   kubectl -n weft delete pod weft-voter-N
#
# Do not change `replicas` without changing the group; see docs/operations/strong.md.
apiVersion: v1
kind: Service
metadata:
  name: weft-voters
  namespace: weft
  labels:
    app.kubernetes.io/name: weft-voter
spec:
  # Headless, and includes pods that are not ready: voters must find each other to become ready.
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: weft-voter
  ports:
    - name: mesh
      port: 7946
      targetPort: mesh
      protocol: UDP
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: weft-voter
  namespace: weft
  labels:
    app.kubernetes.io/name: weft-voter
spec:
  serviceName: weft-voters
  replicas: 3
  # The group forms only when all voters run, so the first pod cannot become ready alone.
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
  minReadySeconds: 5
  selector:
    matchLabels:
      app.kubernetes.io/name: weft-voter
  template:
    metadata:
      labels:
        app.kubernetes.io/name: weft-voter
    spec:
      automountServiceAccountToken: false
      # Service links could inject variables that start with WEFT_ and override settings.
      enableServiceLinks: false
      # After SIGTERM, a leader hands over to another voter before it exits.
      terminationGracePeriodSeconds: 15
      affinity:
        # Two voters on one node would make that node a single point of failure.
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: weft-voter
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: weft-voter
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        # Lets this group read the key and the token, and create the directory on the volume.
        fsGroup: 65532
        # Keeps the permissions of the voter's files when the volume is mounted again.
        fsGroupChangePolicy: OnRootMismatch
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
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: WEFT_NAME
              value: "$(POD_NAME)"
            - name: WEFT_VOTERS
              value: "weft-voter-0,weft-voter-1,weft-voter-2"
            # A subdirectory, because the root of a volume may contain lost+found.
            - name: WEFT_STRONG_DIR
              value: "/var/lib/weft/strong"
            - name: WEFT_CLUSTER
              value: "weft"
            # An IPv6 address needs brackets: "[$(POD_IP)]:7946".
            - name: WEFT_BIND
              value: "$(POD_IP):7946"
            - name: WEFT_SEED
              value: "weft-voters.weft.svc.cluster.local:7946,weft-peers.weft.svc.cluster.local:7946"
            # Keeps a pod that finds no peer from becoming ready.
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
            - name: WEFT_LOG_FORMAT
              value: "json"
          ports:
            - name: mesh
              containerPort: 7946
              protocol: UDP
            - name: http
              containerPort: 7980
              protocol: TCP
          # Liveness ignores the group: restarting a voter does not bring back a majority.
          startupProbe:
            httpGet:
              path: /livez
              port: http
            periodSeconds: 1
            failureThreshold: 120
          livenessProbe:
            httpGet:
              path: /livez
              port: http
            periodSeconds: 10
            timeoutSeconds: 3
            failureThreshold: 3
          readinessProbe:
            exec:
              command: ["weft", "check", "--strong", "--timeout", "3s"]
            periodSeconds: 5
            timeoutSeconds: 7
            failureThreshold: 1
          resources:
            requests:
              cpu: 250m
              memory: 256Mi
            limits:
              # The state takes up to 256 MiB, and a snapshot needs a second copy.
              memory: 1Gi
          volumeMounts:
            - name: secret
              mountPath: /etc/weft
              readOnly: true
            - name: data
              mountPath: /var/lib/weft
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
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: ["ReadWriteOnce"]
        resources:
          requests:
            storage: 2Gi
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: weft-voter
  namespace: weft
spec:
  # Do not set unhealthyPodEvictionPolicy: AlwaysAllow, which would evict the two working voters.
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: weft-voter
---
# Adds to the policy in daemonset.yaml, so that voters and agents can reach each other.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: weft-voter
  namespace: weft
spec:
  podSelector:
    matchExpressions:
      - { key: app.kubernetes.io/name, operator: In, values: [weft, weft-voter] }
  policyTypes: ["Ingress"]
  ingress:
    - from:
        - podSelector:
            matchExpressions:
              - { key: app.kubernetes.io/name, operator: In, values: [weft, weft-voter] }
        # Services that embed Weft. They also need the cluster key.
        - namespaceSelector:
            matchLabels:
              weft-peer: "true"
      ports:
        - port: mesh
          protocol: UDP
    # Change this selector to match your Prometheus.
    - from:
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: monitoring
      ports:
        - port: http
          protocol: TCP
