# Runs a Weft agent as a sidecar in each pod of an application. The application uses
# redis://127.0.0.1:6380, or http://127.0.0.1:7980 with `Authorization: Bearer TOKEN`. Other pods
# can reach the mesh port with the key, and the admin interface and its metrics with the token.
#
# The agents hold the only copies of the data. Two more run in pods of their own, so that the
# application can scale to one replica or none, and a new replica always finds the data.
#
# Replace `shop` and its image with your own. Create a Secret with the cluster key and the
# bearer token:
#   (umask 077; weft keys new > key; weft keys new > token)
#   kubectl create secret generic shop-weft --from-file=key --from-file=token
apiVersion: v1
kind: Service
metadata:
  name: shop-weft-peers
  labels:
    app.kubernetes.io/name: shop
spec:
  # Headless, and includes pods that are not ready: peers must find each other to become ready.
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: shop
  ports:
    - name: mesh
      port: 7946
      # Kubernetes 1.29 to 1.31 omit a pod from the Endpoints if this names a sidecar's port.
      targetPort: 7946
      protocol: UDP
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: shop
  labels:
    app.kubernetes.io/name: shop
spec:
  replicas: 3
  selector:
    matchLabels:
      app.kubernetes.io/name: shop
  template:
    metadata:
      labels:
        app.kubernetes.io/name: shop
        weft-mesh: shop
    spec:
      # Spreads the copies over the nodes, but does not keep a pod from being scheduled.
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    weft-mesh: shop
      # Service links could inject variables that start with WEFT_ and override settings.
      enableServiceLinks: false
      terminationGracePeriodSeconds: 30
      securityContext:
        # Lets this group read the key and the token.
        fsGroup: 65532
      initContainers:
        # An init container with restartPolicy: Always is a sidecar. It starts before the
        # application and stops after it, so the last invalidations are still sent.
        # Requires Kubernetes 1.29 or later.
        - name: weft
          # Push the image to your registry and name it here; see docs/operations/install.md.
          image: weft:0.2.0
          restartPolicy: Always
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
            - name: WEFT_CLUSTER
              value: "shop"
            # An IPv6 address needs brackets: "[$(POD_IP)]:7946".
            - name: WEFT_BIND
              value: "$(POD_IP):7946"
            # Short names resolve in the pod's own namespace.
            - name: WEFT_SEED
              value: "shop-weft-peers:7946,shop-weft-standalone:7946"
            # Keeps a pod that finds no peer from becoming ready with empty databases.
            - name: WEFT_MIN_MEMBERS
              value: "2"
            - name: WEFT_KEY_FILE
              value: "/etc/weft/key"
            # Prometheus uses the pod address. With IPv6, set "[::]:7980".
            - name: WEFT_HTTP
              value: "0.0.0.0:7980"
            - name: WEFT_HTTP_TOKEN_FILE
              value: "/etc/weft/token"
            # Only the pod's own containers can connect, so they need no password.
            - name: WEFT_RESP
              value: "127.0.0.1:6380"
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
            - name: weft-http
              containerPort: 7980
              protocol: TCP
          # The application starts after this probe, when the agent has copied the Redis data.
          startupProbe:
            exec:
              command: ["weft", "check", "--timeout", "1s"]
            periodSeconds: 1
            timeoutSeconds: 2
            failureThreshold: 120
          readinessProbe:
            exec:
              command: ["weft", "check", "--timeout", "1s"]
            periodSeconds: 5
            timeoutSeconds: 2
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
            runAsNonRoot: true
            runAsUser: 65532
            runAsGroup: 65532
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: ["ALL"]
            seccompProfile:
              type: RuntimeDefault
      containers:
        - name: shop
          image: registry.example/shop:1
          env:
            - name: REDIS_URL
              value: "redis://127.0.0.1:6380"
            - name: WEFT_AGENT
              value: "http://127.0.0.1:7980"
            - name: WEFT_HTTP_TOKEN_FILE
              value: "/etc/weft/token"
          volumeMounts:
            - name: token
              mountPath: /etc/weft
              readOnly: true
      volumes:
        - name: secret
          secret:
            secretName: shop-weft
            defaultMode: 0440
        # The application gets only the token, not the cluster key.
        - name: token
          secret:
            secretName: shop-weft
            defaultMode: 0440
            items:
              - key: token
                path: token
---
# A drain evicts one copy at a time. Kubernetes cannot evict a pod that has two budgets, so remove
# any other that selects the application.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: shop-weft
spec:
  maxUnavailable: 1
  # An application that fails its probes must not block a drain.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      weft-mesh: shop
---
apiVersion: v1
kind: Service
metadata:
  name: shop-weft-standalone
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: shop-weft-standalone
---
# Agents without an application. Keep their image and settings equal to the sidecar's.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: shop-weft-standalone
  labels:
    app.kubernetes.io/name: shop-weft-standalone
spec:
  # With no sidecars, one keeps the data while the other is replaced.
  replicas: 2
  selector:
    matchLabels:
      app.kubernetes.io/name: shop-weft-standalone
  template:
    metadata:
      labels:
        app.kubernetes.io/name: shop-weft-standalone
        weft-mesh: shop
    spec:
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    weft-mesh: shop
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        fsGroup: 65532
      containers:
        - name: weft
          image: weft:0.2.0
          args: ["agent"]
          env:
            - { name: POD_IP, valueFrom: { fieldRef: { fieldPath: status.podIP } } }
            - { name: WEFT_NAME, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
            - { name: WEFT_CLUSTER, value: "shop" }
            - { name: WEFT_BIND, value: "$(POD_IP):7946" }
            - { name: WEFT_SEED, value: "shop-weft-peers:7946,shop-weft-standalone:7946" }
            - { name: WEFT_MIN_MEMBERS, value: "2" }
            - { name: WEFT_KEY_FILE, value: "/etc/weft/key" }
            - { name: WEFT_HTTP, value: "0.0.0.0:7980" }
            - { name: WEFT_HTTP_TOKEN_FILE, value: "/etc/weft/token" }
            - { name: WEFT_RESP, value: "127.0.0.1:6380" }
            - { name: WEFT_RESP_MAXMEMORY, value: "128MiB" }
            - { name: WEFT_RESP_MAX_BUFFERS, value: "128MiB" }
            - { name: WEFT_LOG_FORMAT, value: "json" }
          ports:
            - { name: mesh, containerPort: 7946, protocol: UDP }
            - { name: weft-http, containerPort: 7980, protocol: TCP }
          readinessProbe:
            httpGet: { path: /readyz, port: weft-http }
            periodSeconds: 2
            timeoutSeconds: 2
          resources:
            requests: { cpu: 50m, memory: 128Mi }
            limits: { memory: 1Gi }
          volumeMounts:
            - { name: secret, mountPath: /etc/weft, readOnly: true }
          securityContext:
            runAsNonRoot: true
            runAsUser: 65532
            runAsGroup: 65532
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: ["ALL"] }
            seccompProfile: { type: RuntimeDefault }
      volumes:
        - name: secret
          secret: { secretName: shop-weft, defaultMode: 0440 }
